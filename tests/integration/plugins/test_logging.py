"""What an application logs reaches the server log, from the main process and from a worker."""

import gzip
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import httpx
import pytest

from nuntwist.client import Internal, Invalid, connect
from tests.support.browsers.domain import served
from tests.support.processes.command_line import url
from tests.support.processes.harness import LIMIT, Process, wait_until

FUNCTIONS = """
import logging
from nuntwist.app import App

app = App()
logging.basicConfig(level=logging.DEBUG)
assert logging.getLogger("shop").isEnabledFor(logging.DEBUG)
logging.basicConfig(filename="/absent/own.log", level="loud")
logging.getLogger("httpx").info("GET with a key")
logging.debug("a detail")
logging.getLogger("shop").info("opened", extra={"till": 7, "api_token": "sk"})
logging.getLogger("shop").warning("no stamps", exc_info=ValueError("sold out"))
"""


def test_each_process_logs_once_with_level_and_name(tmp_path: Path) -> None:
    folder = tmp_path / "app"
    (folder / "public").mkdir(parents=True)
    (folder / "rules.toml").touch()
    (folder / "functions.py").write_text(FUNCTIONS)
    (folder / ".env").touch()
    with Process(tmp_path, f"--app={folder}", "--workers=2") as node:
        wait_until(lambda: node.log.count("    ValueError: sold out\n") == 2, "both tracebacks")
        assert "info  shop: opened" in node.log
        assert "info  shop: worker 1: opened" in node.log
        assert "warn  shop: no stamps" in node.log
        assert node.log.count('opened till=7 api_token="<hidden>"\n') == 2
        assert "with a key" not in node.log
        assert node.log.count(".env is not read") == 1
        assert node.log.count("has ignored: filename, level.") == 2
        assert "a detail" not in node.log


FAILING = """
import logging, os, sentry_sdk
from nuntwist.app import App, Refused

sentry_sdk.init(os.environ["DSN"])
logging.getLogger().addHandler(logging.FileHandler(os.environ["OWN_LOG"]))
app = App()

@app.transaction
def start(context) -> None:
    context.schedule(plain)
    context.schedule(awaited)

@app.transaction
def refuse(context) -> None:
    raise Refused("No.")

@app.transaction
def transaction(context) -> None:
    raise ValueError("in transaction")

@app.job(attempts=1)
def plain(db):
    raise ValueError("in plain")

@app.job(attempts=1)
async def awaited(db):
    raise ValueError("in awaited")

@app.route("/route")
def route(db, request):
    raise ValueError("in route")
"""


def test_each_uncaught_exception_reaches_sentry_and_logging_once(tmp_path: Path) -> None:
    events: list[str] = []

    class Sentry(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            envelope = gzip.decompress(self.rfile.read(int(self.headers["content-length"])))
            if b'"exception":' in envelope:
                events.append(envelope.decode())
            self.send_response(200)
            self.end_headers()

    (tmp_path / "public").mkdir()
    (tmp_path / "rules.toml").touch()
    (tmp_path / "functions.py").write_text(FAILING)
    own_log = tmp_path / "own.log"
    with served(Sentry) as address:
        variables = {"DSN": f"http://key@{address}/1", "OWN_LOG": str(own_log)}
        with Process(tmp_path, f"--app={tmp_path}", variables=variables) as node:
            node.create("app")
            with connect(url(node), "app", token="tok", timeout=LIMIT) as db:
                with pytest.raises(Invalid):
                    db.call("refuse")
                with pytest.raises(Internal):
                    db.call("transaction")
                db.call("start")
            assert httpx.get(f"{url(node)}/route", timeout=LIMIT).status_code == 500
            wait_until(lambda: len(events) >= 4, "the events")
            assert node.stop() == 0
    assert len(events) == 4
    for name in ("transaction", "plain", "awaited", "route"):
        assert sum(f'"value":"in {name}"' in event for event in events) == 1
        assert own_log.read_text().count(f"ValueError: in {name}\n") == 1
        assert node.log.count(f'raise ValueError("in {name}")') == 1

"""Follows docs/guide/feature-flags.md, with Gunicorn and a node that is stopped and started."""

import json
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import psutil
import pytest

from nuntwist.client import Forbidden, connect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.documents import ROOT, block, blocks
from tests.support.processes.command_line import CREDENTIALS, nun_db, url
from tests.support.processes.harness import LIMIT, Process, wait_until
from tests.support.processes.programs import environment, python
from tests.support.processes.wire import create_with_rules

GUIDE = ROOT / "docs/guide/feature-flags.md"
READING = block(GUIDE, "python", "Read flags from memory")
THREAD = block(GUIDE, "python", "Follow the changes in a thread")
SHOP = block(GUIDE, "python", "Use the flags")
TASK = block(GUIDE, "python", "With asyncio")
TOKEN = "a+token/of=the-service"
DEFAULTS = {"max_items": 20, "new_checkout": False}
DJANGO = """
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path
import flags

def cart(request, user_id):
    new_checkout = flags.is_enabled("new_checkout", user_id)
    return JsonResponse({"max_items": flags.get("max_items", 20), "new_checkout": new_checkout})

urlpatterns = [path("cart/<user_id>", cart)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
app = get_wsgi_application()
"""
# With gevent, the parent's thread and its connection are greenlets, which a child inherits.
SERVICES = {
    "flask": (SHOP, []),
    "django": (DJANGO, []),
    "gevent": (f"from gevent import monkey; monkey.patch_all()\n{SHOP}", ["-k", "gevent"]),
}
FASTAPI = """
import time
from fastapi import FastAPI
from fastapi.testclient import TestClient
from nuntwist.client import connect
import flags

db = connect(flags.URL, "app", token="app-token")
with TestClient(FastAPI(lifespan=flags.lifespan)):
    for limit in (50, 60):
        db.set("flags/max_items", limit)
        while flags.get("max_items", 20) != limit:
            time.sleep(0.01)
"""


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Process]:
    """A node with the rules, the page and the user of the guide. It keeps its port at a restart."""
    public = tmp_path / "public"
    public.mkdir()
    (public / "index.html").write_text(block(GUIDE, "html", "Start a node"))
    with Process(tmp_path / "node", variables={"NUN_PUBLIC_DIR": str(public)}) as node:
        node.variables["NUN_HTTP_ADDR"] = "{}:{}".format(*node.address("HTTP"))
        create_with_rules(node, "app", block(GUIDE, "toml", "Start a node"))
        create_user(node, TOKEN)
        yield node


def run(node: Process, command: str) -> str:
    """Run a command of the guide that begins with ``nun-db``, and return its output."""
    ended = nun_db(*CREDENTIALS, *shlex.split(command)[1:], NUN_URL=url(node))
    assert ended.returncode == 0, ended
    return ended.stdout.strip()


def create_user(node: Process, token: str) -> None:
    for command in block(GUIDE, "sh", "Create a user for the service").splitlines()[1:]:
        command = command.replace("YOUR-TOKEN", "app-token").replace("$FLAGS_TOKEN", token)
        assert f"`{run(node, command)}`" in GUIDE.read_text()


class Service:
    """Gunicorn with ``--preload`` and one worker, so that each response is from a forked child."""

    def __init__(self, master: subprocess.Popen[bytes], port: int, log_path: Path) -> None:
        self._master = master
        self._port = port
        self._log_path = log_path

    @property
    def log(self) -> str:
        return self._log_path.read_text()

    def get(self, path: str = "/cart/ann") -> Any:
        with urlopen(f"http://127.0.0.1:{self._port}{path}", timeout=LIMIT) as response:
            return json.load(response)

    def wait_for(self, expected: object, path: str = "/cart/ann") -> None:
        wait_until(lambda: self.get(path) == expected, f"the response {expected}")

    def replace_worker(self) -> None:
        (worker,) = psutil.Process(self._master.pid).children()
        self._master.send_signal(signal.SIGHUP)

        def has_ended() -> bool:
            try:
                return worker.status() == psutil.STATUS_ZOMBIE
            except psutil.NoSuchProcess:
                return True

        wait_until(has_ended, "the end of the worker")


@contextmanager
def serving(folder: Path, node_url: str, kind: str = "flask") -> Iterator[Service]:
    code, options = SERVICES[kind]
    (folder / "flags.py").write_text(READING + THREAD)
    (folder / "shop.py").write_text(code)
    log_path = folder / "gunicorn.log"
    with socket.create_server(("127.0.0.1", 0)) as listener, log_path.open("w") as log:
        bind = ["--bind", f"fd://{listener.fileno()}"]
        master = subprocess.Popen(
            [sys.executable, "-m", "gunicorn", "--preload", *bind, *options, "shop:app"],
            cwd=folder,
            env=environment(FLAGS_URL=node_url, FLAGS_TOKEN=TOKEN, HOME=str(folder)),
            stderr=log,
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
        try:
            yield Service(master, listener.getsockname()[1], log_path)
            master.terminate()
            assert master.wait(LIMIT) == 0
            assert "Traceback" not in log_path.read_text()
        finally:
            print(log_path.read_text())
            if master.poll() is None:
                os.killpg(master.pid, signal.SIGKILL)
                master.wait()


@pytest.mark.browser
def test_the_service_and_the_page_follow_the_commands_of_the_guide(
    browser: Any, node: Process, tmp_path: Path
) -> None:
    steps = re.findall(r"^\$ (.*)\n(\{.*\})?", "".join(blocks(GUIDE, "console")), re.MULTILINE)
    with serving(tmp_path, url(node)) as service, browser.new_context() as context:
        page = context.new_page()
        page.goto(url(node))
        expect(page.locator("#banner")).to_have_text("Welcome")
        for command, output in steps:
            if command.startswith("curl"):
                service.wait_for(json.loads(output), command.partition(":8000")[2])
            else:
                run(node, command)
        expect(page.locator("#banner")).to_have_text("Free delivery today")
        run(node, """nun-db set -d app flags/max_items '"50"'""")
        service.wait_for(DEFAULTS)


@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", SERVICES)
def test_a_service_starts_before_the_node_and_survives_a_fork_and_an_outage(
    kind: str, node: Process, tmp_path: Path
) -> None:
    node_url = url(node)
    run(node, "nun-db set -d app flags/max_items 50")
    node.stop()
    with serving(tmp_path, node_url, kind) as service:
        assert service.get() == DEFAULTS
        node.start()
        service.wait_for(DEFAULTS | {"max_items": 50})

        service.replace_worker()
        run(node, "nun-db set -d app flags/max_items 60")
        service.wait_for(DEFAULTS | {"max_items": 60})

        warnings = service.log.count("no connection to")
        node.stop()
        wait_until(lambda: service.log.count("no connection to") > warnings, "the warning")
        assert service.get() == DEFAULTS | {"max_items": 60}
        node.start()
        run(node, "nun-db rm -d app flags/max_items")
        service.wait_for(DEFAULTS)


def test_a_wrong_token_is_logged_and_tried_again(node: Process, tmp_path: Path) -> None:
    run(node, "nun-db set -d app flags/max_items 50")
    create_user(node, "another-token")
    with serving(tmp_path, url(node)) as service:
        wait_until(lambda: "the flags are not current" in service.log, "the error")
        assert service.get() == DEFAULTS
        create_user(node, TOKEN)
        service.wait_for(DEFAULTS | {"max_items": 50})


def test_the_user_of_the_service_can_only_read_flags(node: Process) -> None:
    with connect(url(node), "app", user="service", token=TOKEN) as db:
        with pytest.raises(Forbidden):
            db.set("flags/max_items", 1)
        with pytest.raises(Forbidden):
            db.get("orders/1")


def test_the_permission_to_read_suffices(node: Process, tmp_path: Path) -> None:
    node.admin("use-db app app-token", "set-permissions service r flags/*")
    run(node, "nun-db set -d app flags/max_items 50")
    with serving(tmp_path, url(node)) as service:
        service.wait_for(DEFAULTS | {"max_items": 50})


def test_the_form_for_asyncio_follows_the_flags(node: Process, tmp_path: Path) -> None:
    (tmp_path / "flags.py").write_text(READING + TASK)
    python(tmp_path, "-c", FASTAPI, FLAGS_URL=url(node), FLAGS_TOKEN=TOKEN)


def test_a_rollout_reaches_its_share_and_keeps_its_users(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLAGS_URL", "")
    monkeypatch.setenv("FLAGS_TOKEN", "")
    flags: dict[str, Any] = {"__name__": "flags"}
    exec(READING, flags)

    def users(name: str, percentage: int) -> set[int]:
        flags["_values"] = {f"flags/{name}": percentage}
        return {user for user in range(10_000) if flags["is_enabled"](name, user)}

    shares = [users("checkout", percentage) for percentage in (0, 25, 50, 100)]
    assert [round(len(share), -2) for share in shares] == pytest.approx([0, 2500, 5000, 1e4], 0.05)
    assert shares[1] < shares[2]
    assert shares[1] != users("search", 25)

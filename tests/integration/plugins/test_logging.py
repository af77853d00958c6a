"""What an application logs reaches the server log, from the main process and from a worker."""

from __future__ import annotations

from pathlib import Path

from tests.support.processes.harness import Process, wait_until

FUNCTIONS = """
import logging
from nuntwist.app import App

app = App()
logging.basicConfig(level=logging.DEBUG)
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
    with Process(tmp_path, f"--app={folder}", "--workers=2") as node:
        wait_until(lambda: node.log.count("    ValueError: sold out\n") == 2, "both tracebacks")
        assert "info  shop: opened" in node.log
        assert "info  shop: worker 1: opened" in node.log
        assert "warn  shop: no stamps" in node.log
        assert node.log.count('opened till=7 api_token="<hidden>"\n') == 2
        assert "with a key" not in node.log
        assert "a detail" not in node.log

"""Follows the guides to twistd, plugins and embedding, with their commands unchanged."""

import re
import sys
import tomllib
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from tests.support.documents import ROOT, block, blocks
from tests.support.processes.terminals import ACTIVATE, run, running

pytestmark = pytest.mark.usefixtures("default_ports")

SAVED_FILE = re.compile(r"Save (?:this|it) as `(\S+)`:\n\n```\w+\n(.*?)^```", re.M | re.S)


def prepare(guide: str, folder: Path) -> Path:
    """Save the files of a guide, and return its path."""
    page = ROOT / "docs/guide" / guide
    (folder / ".venv").symlink_to(sys.prefix)
    for name, code in SAVED_FILE.findall(page.read_text()):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(code)
    return page


def serving(folder: Path, command: str, ready: str = "is ready") -> AbstractContextManager[None]:
    return running(folder, f"{ACTIVATE}exec env {command}", ready)


def assert_shows(output: str, documented: str) -> None:
    """Check that the output has each documented line, in which an ellipsis is a wildcard."""
    for line in documented.splitlines():
        assert re.search(re.escape(line).replace("…", ".+"), output), output


def test_the_guide_to_twistd(tmp_path: Path) -> None:
    guide = prepare("twistd.md", tmp_path)
    foreground = block(guide, "sh", "Run a node in the foreground")
    listening = block(guide, "text", "Run a node in the foreground")
    daemon, stop = blocks(guide, "sh", "Run it as a daemon")
    status = block(guide, "text", "Run it as a daemon")
    start_application, apply = blocks(guide, "sh", "Run an application")
    applied = block(guide, "text", "Run an application")
    start_tac = block(guide, "sh", "Run it from a .tac file")
    free_space = block(guide, "text", "Run it from a .tac file")
    with serving(tmp_path, foreground):
        assert (tmp_path / "dbs").is_dir()
    try:
        assert_shows(run(tmp_path, daemon), status)
    finally:
        run(tmp_path, stop)
    assert_shows((tmp_path / "node.log").read_text(), listening)
    try:
        assert_shows(run(tmp_path, start_application + apply), applied)
    finally:
        run(tmp_path, stop)
    with serving(tmp_path, start_tac, ready=free_space.partition("…")[2]):
        run(tmp_path, """nun-db call -d app roll '{"sides": 6}'""")

    tac = block(guide, "python", "Run it from a .tac file")
    own_observer = block(ROOT / "docs/guide/twistd.md", "python", "Use your own log observer")
    (tmp_path / "node.tac").write_text(tac.replace("\nmake_tac", f"\n{own_observer}make_tac"))
    try:
        run(tmp_path, "twistd --pidfile node.pid -y node.tac")
    finally:
        run(tmp_path, stop)
    assert_shows((tmp_path / "own.log").read_text(), listening)


def test_the_guide_to_plugins(tmp_path: Path) -> None:
    guide = prepare("plugins.md", tmp_path)
    start_tac = block(guide, "sh", "Load it from a .tac file")
    create, low_bid, outbid = blocks(guide, "sh", "Try it")
    refused, raised = blocks(guide, "text", "Try it")
    test = block(guide, "sh", "Test it")
    passed = block(guide, "text", "Test it")
    _install, start_installed, bid_again = blocks(guide, "sh", "Package it as a Twisted plugin")
    refused_again = block(guide, "text", "Package it as a Twisted plugin")
    with serving(tmp_path, start_tac):
        assert_shows(run(tmp_path, f"{create}! {low_bid}{outbid}"), refused + raised)
    # The listener's test is already saved, so this run has one test more than that of step 4.
    assert_shows(run(tmp_path, test), passed.replace("1 passed", "2 passed"))

    # A build is slow, so compare the package with the example that test_webhooks.py installs.
    package = tomllib.loads((tmp_path / "pyproject.toml").read_text())
    example = tomllib.loads((ROOT / "examples/webhooks/pyproject.toml").read_text())
    expected = example["tool"]["setuptools"] | {"py-modules": ["auction"]}
    assert package["tool"]["setuptools"] == expected
    with serving(tmp_path, f"PYTHONPATH=. {start_installed}"):
        assert_shows(run(tmp_path, bid_again, status=1), refused_again)


def test_the_guide_to_embedding(tmp_path: Path) -> None:
    guide = prepare("twistd.md", tmp_path)
    count_twice = block(guide, "sh", "Embed a node in a Python program")
    counted = block(guide, "text", "Embed a node in a Python program")
    start_tac, read_time = blocks(guide, "sh", "Keep it running beside your own service")
    assert run(tmp_path, count_twice) == counted
    with serving(tmp_path, start_tac):
        assert re.fullmatch(r'"\d\d:\d\d:\d\d"\n', run(tmp_path, read_time))

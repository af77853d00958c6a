"""Follows the guides to twistd, plugins and embedding, with their commands unchanged."""

from __future__ import annotations

import re
import sys
import tomllib
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from tests.support.documents import ROOT, blocks
from tests.support.processes.terminals import ACTIVATE, run, running

pytestmark = pytest.mark.usefixtures("default_ports")

SAVED_FILE = re.compile(r"Save (?:this|it) as `(\S+)`:\n\n```\w+\n(.*?)^```", re.M | re.S)


def prepare(guide: str, folder: Path) -> tuple[list[str], list[str]]:
    """Save the files of a guide, and return its commands and the outputs that it shows."""
    page = ROOT / "docs/guide" / guide
    (folder / ".venv").symlink_to(sys.prefix)
    for name, code in SAVED_FILE.findall(page.read_text()):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(code)
    return blocks(page, "sh"), blocks(page, "text")


def serving(folder: Path, command: str, ready: str = "is ready") -> AbstractContextManager[None]:
    return running(folder, f"{ACTIVATE}exec env {command}", ready)


def assert_shows(output: str, documented: str) -> None:
    """Check that the output has each documented line, in which an ellipsis is a wildcard."""
    for line in documented.splitlines():
        assert re.search(re.escape(line).replace("…", ".+"), output), output


def test_the_guide_to_twistd(tmp_path: Path) -> None:
    commands, (listening, status, applied, free_space) = prepare("twistd.md", tmp_path)
    foreground, daemon, stop, start_application, apply, start_tac = commands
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

    tac, own_observer = blocks(ROOT / "docs/guide/twistd.md", "python")
    (tmp_path / "node.tac").write_text(tac.replace("\nmake_tac", f"\n{own_observer}make_tac"))
    try:
        run(tmp_path, "twistd --pidfile node.pid -y node.tac")
    finally:
        run(tmp_path, stop)
    assert_shows((tmp_path / "own.log").read_text(), listening)


def test_the_guide_to_plugins(tmp_path: Path) -> None:
    commands, (refused, raised, passed, refused_again) = prepare("plugins.md", tmp_path)
    start_tac, create, low_bid, outbid, test, _install, start_installed, bid_again = commands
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
    (count_twice, start_tac, read_time), (counted,) = prepare("embed.md", tmp_path)
    assert run(tmp_path, count_twice) == counted
    with serving(tmp_path, start_tac):
        assert re.fullmatch(r'"\d\d:\d\d:\d\d"\n', run(tmp_path, read_time))

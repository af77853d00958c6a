"""The error messages and the calls that the manual's tables list exist in the code."""

import json
import re
from pathlib import Path
from typing import Any

import click
import pytest

from nuntwist import cli
from nuntwist.app import Context
from nuntwist.client import Database
from nuntwist.testing import MemoryNode
from tests.support.documents import ROOT
from twisted import scripts


def test_the_messages_on_the_troubleshooting_page_are_in_the_source() -> None:
    files = [*(ROOT / "nuntwist").rglob("*.py"), *Path(scripts.__file__).parent.glob("*.py")]
    source = "".join(path.read_text() for path in files)
    # Join the string literals that continue on the next line.
    source = re.sub(r"""["']\n +[bf]?["']""", "", source)
    page = (ROOT / "docs/troubleshooting.md").read_text()
    cells = re.findall(r"^\| (`.+?`) \|", page, re.MULTILINE)
    messages = [text for cell in cells for text in re.findall(r"`(.+?)`", cell)]
    assert len(messages) > 30
    missing = [
        text for text in messages if not re.search(re.escape(text).replace("…", ".+"), source)
    ]
    assert missing == []


def calls(client: str) -> set[str]:
    """Return the code spans in one client's column of the tables of calls."""
    lines = (ROOT / "docs/reference/calls.md").read_text().partition("\n## ")[2].splitlines()
    heading, *rows = (line.strip("| ").split(" | ") for line in lines if line.startswith("| "))
    cells = [row[heading.index(client)] for row in rows if row != heading]
    found = set(re.findall(r"`(.+?)`", " ".join(cells)))
    assert found
    return found


def rest_paths() -> dict[str, Any]:
    """Return the OpenAPI description of each path below a database."""
    _, body = MemoryNode().request(b"GET", path=b"/v1/openapi.json")
    paths = json.loads(body)["paths"]
    return {path.removeprefix("/v1/db/{db}/"): methods for path, methods in paths.items()}


@pytest.mark.parametrize(("client", "api"), [("Python", Database), ("`context`", Context)])
def test_the_python_calls_exist(client: str, api: type) -> None:
    assert calls(client) <= set(dir(api))


def test_the_javascript_calls_exist() -> None:
    declarations = (ROOT / "nuntwist/web/types/nuntwist.d.ts").read_text()
    assert calls("JavaScript") <= set(re.findall(r"^    (\w+)[<(]", declarations, re.MULTILINE))


def test_the_rest_requests_exist() -> None:
    paths = rest_paths()
    for request in calls("REST"):
        method, path = request.partition("?")[0].split()
        assert method.lower() in paths[path.replace("KEY", "{key}")], request


def test_the_rest_reference_has_every_posted_method() -> None:
    section = (ROOT / "docs/reference/json.md").read_text().partition("## REST API")[2]
    posted = {path for path, methods in rest_paths().items() if "post" in methods}
    assert posted <= set(re.findall(r"[`/](\w+)`", section))


def test_the_subcommands_and_their_options_exist() -> None:
    for line in calls("command line"):
        command: Any = cli.nun_db
        for word in line.split():
            if word.startswith("--"):
                assert any(word in option.opts for option in command.params), line
            else:
                command = command.get_command(click.Context(command), word)
                assert command is not None, line

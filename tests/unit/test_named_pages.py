"""Each page and heading of the manual that a message, an alert or a comment names exists."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from nuntwist.base.manual import manual
from tests.support.documents import ROOT, section

FOLDERS = ("nuntwist", "twisted", "tac", "deploy", "examples", "benchmarks")
NAMED_PAGE = re.compile(
    r'(?:"(?P<before>[^"]{3,60})" (?:in|of) \S*)?\bdocs/(?P<page>[\w/-]+\.md)'
    r'(?:, "(?P<after>[^"]{3,60})")?'
)
LINE_BREAK = re.compile(r"""'? *\\?\n\s*(?:#|//|\*)? *""")
"""What separates two words of a comment or of a shell's message that are on different lines."""


@cache
def texts() -> dict[Path, str]:
    """Return the files that name a page, apart from other pages."""
    paths = [*ROOT.iterdir(), *(path for name in FOLDERS for path in (ROOT / name).rglob("*"))]
    return {
        path: data.decode()
        for path in paths
        if path.suffix not in {".md", ".pyc", ".png"} and "node_modules" not in path.parts
        if path.is_file() and re.search(rb"[a-z/]{5}[\w/-]+\.md\b", data := path.read_bytes())
        if b"\0" not in data
    }


def python_nodes() -> Iterator[tuple[Path, ast.AST]]:
    for path, text in texts().items():
        if path.suffix == ".py" and path.is_relative_to(ROOT / "nuntwist"):
            yield from ((path, node) for node in ast.walk(ast.parse(text)))


def exists(page: str, heading: str | None = None) -> bool:
    path = ROOT / "docs" / page
    try:
        return bool(section(path, heading) if heading else path.read_text())
    except LookupError, FileNotFoundError:
        return False


def test_a_message_names_the_file_of_the_checkout() -> None:
    assert manual("operations/s3.md") == str(ROOT / "docs/operations/s3.md")
    assert manual("index.md", "Get started") == f'"Get started" in {ROOT}/docs/index.md'


def test_the_pages_and_headings_of_messages_exist() -> None:
    named = [
        tuple(map(ast.literal_eval, node.args))
        for _, node in python_nodes()
        if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "manual"
    ]
    assert len(named) > 25
    assert [arguments for arguments in named if not exists(*arguments)] == []


def test_no_message_names_a_page_by_its_path_in_the_checkout() -> None:
    nodes = list(python_nodes())
    docstrings = {node.value for _, node in nodes if isinstance(node, ast.Expr)}
    found = [
        f"{path}:{node.lineno}"
        for path, node in nodes
        if isinstance(node, ast.Constant) and node not in docstrings and "docs/" in str(node.value)
    ]
    assert found == []


def test_the_pages_and_headings_of_comments_alerts_and_scripts_exist() -> None:
    named = [
        (str(path.relative_to(ROOT)), found["page"], found["before"] or found["after"])
        for path, text in texts().items()
        for found in NAMED_PAGE.finditer(LINE_BREAK.sub(" ", text))
    ]
    with_heading = {Path(name).name for name, _, heading in named if heading}
    assert with_heading >= {"alerts.yml", "install", "requests.py", "wire.ts"}
    assert [place for place in named if not exists(*place[1:])] == []

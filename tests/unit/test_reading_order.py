"""A write runs the functions that docs/architecture.md lists, in the order of that list."""

import re
import sys
from pathlib import Path
from types import FrameType

import nuntwist
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.memory_nodes.rules import CHAT, Site

DOCUMENT = (Path(__file__).parents[2] / "docs/architecture.md").read_text()
PACKAGE = Path(nuntwist.__file__).parent
KEY = "messages/lobby/1"

Function = tuple[Path, str]


def documented_steps() -> list[list[Function]]:
    """Return the functions of each step. A step names a file, and then functions of that file."""
    section = DOCUMENT.partition("\n### Follow one write\n")[2].partition("\n#")[0]
    steps = []
    for text in re.findall(r"^\d+\. (.*(?:\n +.*)*)", section, re.MULTILINE):
        path, *names = re.findall(r"`([^`]+)`", text)
        assert names, f"this step names no function: {text}"
        steps.append([(PACKAGE / path, name) for name in names])
    assert steps
    return steps


def trace_write(writer: PageConnection, watcher: PageConnection) -> list[Function]:
    """Return the functions that are called from a write until its watcher has the change."""
    calls = []

    def record(frame: FrameType, event: str, argument: object) -> None:
        if event == "call":
            calls.append((Path(frame.f_code.co_filename), frame.f_code.co_qualname))

    # The first write of a session never takes a fast path.
    writer.call("set", key="messages/other/1", value={}, once=1)
    watcher.call("watch", patterns=["messages/lobby/*"])
    previous = sys.getprofile()
    sys.setprofile(record)
    try:
        response = writer.call("set", key=KEY, value={}, once=2)
    finally:
        sys.setprofile(previous)
    assert "version" in response
    assert [change["key"] for change in watcher.changes()] == [KEY]
    return calls


def assert_in_order(steps: list[list[Function]], calls: list[Function]) -> None:
    """Compare first calls, because saving the response runs some of the functions again."""
    expected = [function for step in steps for function in step]
    assert [function for function in dict.fromkeys(calls) if function in expected] == expected


def test_a_write_under_rules_runs_the_documented_functions_in_order() -> None:
    site = Site(CHAT)
    calls = trace_write(site.visitor("ann", session="tab"), site.visitor("bob"))
    assert_in_order(documented_steps(), calls)


def test_a_plain_write_skips_the_steps_that_the_document_says() -> None:
    node = MemoryNode()
    node.admin("create-db d t")
    writer = node.page()
    writer.call("login", database="d", token="t", session="tab")
    calls = trace_write(writer, node.page("d", "t"))
    ((first, last),) = re.findall(r"a plain `set` skips steps (\d+) to (\d+)", DOCUMENT)
    steps = documented_steps()
    skipped = steps[int(first) - 1 : int(last)]
    assert [step for step in steps if not set(step) <= set(calls)] == skipped
    assert_in_order([step for step in steps if step not in skipped], calls)

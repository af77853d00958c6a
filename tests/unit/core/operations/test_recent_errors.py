"""The latest errors of an application's functions, as the admin sees them."""

from typing import Any

import pytest
from twisted.logger import LogLevel, capturedLogs

from nuntwist.app import App, Context, JobDatabase, Refused
from nuntwist.core.operations.recent_errors import MAX_FRAMES, MAX_TEXT, SAVED_OF_FUNCTION
from nuntwist.testing import PASSWORD, USER, MemoryNode
from tests.support.memory_nodes.jobs import ask, new_app, schedule, start
from tests.support.memory_sets.memory_set import MemorySet


def failing_app() -> App:
    app = new_app()

    def descend(depth: int, text: str) -> None:
        if depth == 0:
            raise ValueError(text)
        descend(depth - 1, text)

    @app.transaction
    def crash(context: Context, text: str = "", depth: int = 0) -> None:
        descend(depth, text.replace("?", "\ud800"))

    @app.transaction
    def refuse(context: Context) -> None:
        raise Refused("No.")

    @app.job
    async def mail(db: JobDatabase, is_final: bool = False) -> None:
        await db.get("address")
        raise Refused("No address.") if is_final else OSError("no route")

    return app


def crash(node: MemoryNode, **args: Any) -> None:
    ask(node, "call", name="crash", args=args)


def errors(node: MemoryNode) -> list[dict[str, Any]]:
    return ask(node, "functions")["errors"]


def test_a_repeated_exception_is_counted_and_a_refusal_is_not_listed() -> None:
    node = start(failing_app())
    with capturedLogs() as events:
        crash(node, text="first")
    crash(node, text="second")
    crash(node, text=5)
    ask(node, "call", name="refuse", args={})
    (error,) = errors(node)
    assert (error["name"], error["kind"], error["count"]) == ("crash", "transaction", 2)
    assert error["message"] == "ValueError: second"
    assert error["traceback"].startswith(f'File "{__file__}"')
    assert error["traceback"].endswith("raise ValueError(text)")
    (logged,) = (event for event in events if "log_failure" in event)
    assert (logged["log_level"], logged["log_namespace"]) == (LogLevel.error, "nuntwist.app")
    node.admin("create-db other tok")
    assert node.page("other", PASSWORD, user=USER).call("functions")["errors"] == []


def test_the_errors_of_jobs_include_the_one_that_ends_a_job() -> None:
    node = start(failing_app())
    for is_final in (False, True):
        schedule(node, "mail", {"is_final": is_final})
        node.clock.advance(0.5)
    final, first = errors(node)
    assert (final["message"], first["message"]) == ("Refused: No address.", "OSError: no route")
    assert first["traceback"].startswith(f'File "{__file__}"')


def test_errors_are_limited_per_function_and_truncated(caplog: pytest.LogCaptureFixture) -> None:
    # A worker of pytest-xdist cannot send a captured log that contains a lone surrogate.
    caplog.set_level("CRITICAL", "nuntwist.app.errors")
    node = start(failing_app())
    schedule(node, "mail", {"is_final": True})
    node.clock.advance(1)
    for depth in (*range(SAVED_OF_FUNCTION + 2), 200):
        crash(node, text="?é" * 10_000, depth=depth)
    listed = errors(node)
    assert [error["name"] for error in listed] == ["crash"] * SAVED_OF_FUNCTION + ["mail"]
    assert len(listed[0]["message"].encode()) <= MAX_TEXT + len("...")
    assert listed[0]["traceback"].count('File "') == MAX_FRAMES


def test_a_secondary_fetches_the_errors_of_the_primary() -> None:
    nodes = MemorySet(plugins=lambda _: [failing_app()])
    nodes.run(5)
    primary = nodes.nodes[nodes.primary()]
    secondary = next(node for node in nodes.nodes.values() if node is not primary)
    primary.admin("create-db shop tok")
    nodes.run(2)
    page = secondary.page("shop", PASSWORD, user=USER)
    page.send('{"method": "call", "params": {"name": "crash", "args": {"text": "far"}}}')
    page.send('{"id": 1, "method": "function_errors"}')
    nodes.run(1)
    local = ask(secondary, "functions")
    assert (local["errors"], local["is_primary"]) == ([], False)
    (error,) = page.messages()[-1]["result"]["errors"]
    assert error["message"] == "ValueError: far"
    assert ask(primary, "functions")["is_primary"]

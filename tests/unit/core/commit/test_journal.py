"""An exception ends the process if, and only if, it may have interrupted a change of the data."""

from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

import pytest
from twisted.internet.defer import execute
from twisted.logger import capturedLogs

from nuntwist.core.operations.writes.writer import Writer
from nuntwist.core.pipeline.idempotency import IdempotencyTable
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.errors import LogFailed
from nuntwist.features.links.site import Site
from nuntwist.model.key_index import KeyIndex
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.testing import MemoryNode
from tests.support.memory_sets.forwarding_set import at, responses
from tests.support.memory_sets.memory_set import MemorySet
from tests.support.memory_sets.sites import World


def no_memory(*arguments: object) -> NoReturn:
    raise MemoryError


def ends_process(node: MemoryNode, owner: object, method: str, act: Callable[[], object]) -> bool:
    """Return whether the node asks to exit when a method raises MemoryError during ``act``."""
    errors: list[Exception] = []
    with pytest.MonkeyPatch.context() as patch, suppress(MemoryError):
        patch.setattr(node.core.journal, "_fatal", errors.append)
        patch.setattr(owner, method, no_memory)
        act()
    return bool(errors)


@pytest.mark.parametrize(
    ("owner", "method", "lines", "ends"),
    [
        (KeyIndex, "on_change", "set a 1", True),
        (KeyIndex, "on_change", "set a 1\nset b 1", True),
        (KeyIndex, "on_change", "increment a", True),
        (FileOplog, "append", "set a 1", True),
        (Writer, "authorise", "increment a", False),
    ],
)
def test_an_error_in_a_classic_write_ends_the_process_only_once_data_is_changing(
    owner: type, method: str, lines: str, ends: bool
) -> None:
    node = MemoryNode(FileOplog(MemoryFiles(), 1, execute))
    client = node.admin("create-db d t", "use-db d t")
    assert ends_process(node, owner, method, lambda: client.ask(lines)) == ends


@pytest.mark.parametrize(
    ("owner", "method", "once"),
    [(KeyIndex, "on_change", {}), (IdempotencyTable, "keep", {"once": 1})],
)
def test_an_error_while_a_json_write_changes_data_ends_the_process(
    owner: type, method: str, once: dict[str, int]
) -> None:
    node = MemoryNode()
    node.admin("create-db d tok")
    page = node.page("d", session="s")
    assert ends_process(node, owner, method, lambda: page.call("set", key="a", value=1, **once))


def test_an_error_while_a_key_expires_ends_the_process() -> None:
    node = MemoryNode()
    node.admin("create-db d tok")
    node.page("d").call("set", key="a", value=1, ttl_ms=1000)
    assert ends_process(node, StateMachine, "set_lifetime", lambda: node.clock.advance(2))


@pytest.mark.parametrize("is_primary", [True, False])
def test_an_error_while_a_node_applies_a_forwarded_write_ends_its_process(is_primary: bool) -> None:
    nodes = MemorySet()
    nodes.run(2.0)
    nodes.nodes[1].admin("create-db d t")
    nodes.run(0.2)
    client = at(nodes, 2)
    responses(nodes, client, "set first 1")
    node = nodes.nodes[1 if is_primary else 2]
    owner = IdempotencyTable if is_primary else node.core.catalogue.by_name[b"d"].key_index
    method = "keep" if is_primary else "on_change"
    assert ends_process(node, owner, method, lambda: responses(nodes, client, "set a 1"))


def test_an_error_while_a_link_merges_a_change_ends_the_process() -> None:
    world = World()
    main = world.site("main")
    ship = world.site("ship")
    ship.link(main)
    world.cut(ship)
    main.do("set a 1")
    assert ends_process(ship.node, Site, "_store_record", world.heal)


@pytest.mark.parametrize("method", ["_in_thread", "_write_waiting"])
def test_an_unexpected_error_in_a_flush_ends_the_process(
    method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    reasons: list[str] = []
    oplog = FileOplog(MemoryFiles(), 1, execute, fatal=reasons.append)
    oplog.open()
    monkeypatch.setattr(oplog, method, no_memory)
    with suppress(LogFailed):
        oplog.sync()
    assert reasons == ["MemoryError()"]


def test_a_forwarded_call_that_fails_before_changing_data_affects_no_other_call(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    nodes = MemorySet()
    nodes.run(2.0)
    nodes.nodes[1].admin("create-db d t")
    nodes.run(0.2)
    client = at(nodes, 2)
    errors: list[Exception] = []
    monkeypatch.setattr(nodes.nodes[1].node.core.journal, "_fatal", errors.append)
    monkeypatch.setattr(Writer, "check_size", lambda _, value: value == b"big" and no_memory())
    with capturedLogs() as events:
        received = responses(nodes, client, "increment a\nset b big\nincrement a")
    assert not errors
    assert received == "ok \nerror internal error: see the log of the node \nok \n"
    assert sum("log_failure" in event for event in events) == 1
    assert responses(nodes, client, "get a") == "value 2\nok \n"

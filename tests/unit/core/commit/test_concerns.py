"""Read and write concerns of calls that span several requests.

``pipeline/test_declarations.py`` covers the calls that consist of one request.
"""

import json

import pytest

from nuntwist.errors import ErrorKind
from nuntwist.testing import PASSWORD, USER, MemoryNode
from tests.support.inputs.examples import Example
from tests.support.memory_sets.all_roles import PRIMARY, AllRoles, Asker
from tests.support.memory_sets.engine_set import SET

ADMIN = f"auth {USER} {PASSWORD}"


def formed(role: str) -> AllRoles:
    """Return a replica set with the default write concern ``primary`` and the database ``d``."""
    nodes = AllRoles("primary", role)
    nodes.admin(PRIMARY, "create-db d tok", "use-db d tok", "set k 1")
    nodes.until(nodes.is_equal)
    return nodes


def asked(nodes: AllRoles, text: str, *first: str) -> Asker:
    asker = nodes.asker(Example("", text), "d", *first)
    nodes.run(0.1)
    asker.ask()
    nodes.run(0.1)
    return asker


@pytest.mark.parametrize("role", ["primary", "secondary"])
def test_a_repeated_write_waits_for_the_majority_that_the_first_one_lacked(role: str) -> None:
    nodes = formed(role)
    page = nodes.page()
    page.call("login", database="d", token="tok", session="s" * 32)
    page.call("command", text="write-concern majority 100")
    assert asked(nodes, "set other 1", "use-db d tok").read()
    nodes.hold_commits(everywhere=True)
    for again in (False, True):
        params = {"key": "n", "once": 1, "again": again}
        page.send(json.dumps({"id": 0, "method": "increment", "params": params}))
        nodes.run(1.5)
        assert [message["error"]["data"]["kind"] for message in page.messages()] == [
            "outcome_unknown"
        ]


def test_a_restore_through_a_worker_has_the_write_concern_of_its_session() -> None:
    source = MemoryNode().admin("create-db e tok")
    number = source.ask("backup-begin e").split()[1]
    piece = source.ask(f"backup-read {number}").split()[1]
    nodes = formed("worker-of-primary")
    begun = asked(nodes, "restore-begin new", ADMIN)
    begun.read()
    number = begun.text.split()[1]
    asked(nodes, f"restore-write {number} {piece}", ADMIN)
    commit = nodes.asker(Example("", f"restore-commit {number}"), "d", ADMIN)
    commit.prepare(["write-concern majority"])
    nodes.run(0.1)
    nodes.hold_commits(everywhere=True)
    commit.ask()
    nodes.run(0.5)
    assert not commit.read()
    nodes.release_commits()
    nodes.until(commit.read)
    assert commit.text.startswith("restored 1 ")


def test_a_linearizable_watch_of_a_closed_session_subscribes_to_nothing() -> None:
    nodes = formed("reader")
    page = nodes.page()
    page.call("login", database="d", token="tok")
    page.call("command", text="read-concern linearizable")
    assert page.call("watch", patterns=["k*"]) is None
    page.close()
    nodes.run(0.1)
    assert not nodes.asked.core.catalogue.by_name[b"d"].watchers


def test_a_linearizable_login_of_a_closed_session_selects_nothing() -> None:
    nodes = formed("reader")
    database = nodes.asked.core.catalogue.by_name[b"d"]
    page = nodes.page()
    page.call("command", text="read-concern linearizable")
    assert page.call("login", database="d", token="tok") is None
    page.close()
    nodes.run(0.1)
    assert not database.sessions


def test_a_read_without_a_login_appends_nothing_to_an_engine() -> None:
    nodes = AllRoles("engine", "reader")
    assert nodes.engine is not None
    log = nodes.engine.log(SET)
    before = log.last
    assert before > 0
    assert asked(nodes, "get k", "read-concern linearizable").read()
    assert log.last == before


def test_a_read_that_a_full_sync_interrupts_is_unavailable_and_has_no_unknown_outcome() -> None:
    node = MemoryNode().node
    kinds: list[ErrorKind] = []
    waiting = node.core.pipeline.batches.concerns.when_committed(100)
    waiting.addErrback(lambda failure: kinds.append(failure.value.error.kind))
    node.core.journal.reset(0, 0)
    assert kinds == [ErrorKind.UNAVAILABLE]

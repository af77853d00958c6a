"""Every operation does what it declares, for each node role, node state, and read or write concern.

The requests come from the registry (:mod:`tests.support.inputs.examples`), so a new operation needs
no test here. They are made in both dialects, all at once, each on a connection of its own. Whether
a request should succeed is determined by running it on a single node.

A node in the state *behind* reaches its primary, but does not learn which entries are committed.
Its keys, users and databases then contain the word ``stale``, which the primary has replaced
everywhere.
"""

from collections.abc import Callable, Iterable
from functools import cache
from typing import Final

import pytest

from nuntwist.base.log_entry import LogEntry
from nuntwist.core.protocol.calls.call import DeclaredOperation, Needs
from nuntwist.errors import INTERNAL, NO_PRIMARY, NOT_CAUGHT_UP
from nuntwist.model.access.rules.parser import stored_form
from nuntwist.model.database import RULES_KEY, SERVER_PREFIXES
from nuntwist.model.file_records import FileRecord, record_key
from nuntwist.server.node import Node
from nuntwist.testing import PASSWORD, USER, MemoryNode
from tests.support.cases import CAMPAIGN
from tests.support.inputs.examples import DATABASE, KEY, TOKEN, Example, examples_of
from tests.support.inputs.examples import USER as ANN
from tests.support.memory_nodes.plugins import APPS, Commands
from tests.support.memory_sets.all_roles import KINDS, PRIMARY, ROLES, AllRoles, Asker

REGISTRY: Final = MemoryNode(plugins=[Commands()]).node.core.registry
EXAMPLES: Final = examples_of(REGISTRY)
ADMIN: Final = (f"auth {USER} {PASSWORD}", f"use-db {DATABASE} {PASSWORD}")
LINEARIZABLE: Final = "read-concern linearizable"
MAJORITY: Final = "write-concern majority"
LIMIT: Final = 12.0
"""The seconds within which every request must end. A linearizable read waits twice for 5 s."""
OLD: Final = ("create-db stale t", "create-user stale t", "set k/stale 1", f'set {KEY} "stale"')
NEW: Final = ("drop-db stale", "drop-user stale", "remove k/stale", f'set {KEY} "fresh"')
UNCONFIRMED: Final = (NO_PRIMARY.message.decode(), "has not caught up")

pytestmark = pytest.mark.many_cases


def in_each_role(usual: str = "majority", without: str = "") -> pytest.MarkDecorator:
    """Run a test for each role in one kind of replica set, and for two roles on an engine.

    A campaign (the long test run) tries each role in each kind.
    """
    cases = [(kind, role) for kind in (KINDS if CAMPAIGN else [usual]) for role in ROLES]
    cases += [] if CAMPAIGN else [("engine", "primary"), ("engine", "worker-of-secondary")]
    return pytest.mark.parametrize(("kind", "role"), [case for case in cases if case[1] != without])


def declared(example: Example) -> DeclaredOperation:
    return REGISTRY.operations[example.operation]


def where(holds: Callable[[DeclaredOperation], object]) -> list[Example]:
    return [one for one in EXAMPLES if holds(declared(one))]


WRITES: Final = where(lambda one: one.writes)
READS: Final = where(lambda one: one.reads and not one.writes)
OTHERS: Final = where(lambda one: not (one.reads or one.writes))


def contents(name: str) -> list[str]:
    """Return the commands that create a database in which most examples succeed."""
    created = [f"create-db {name} {TOKEN}", f"use-db {name} {PASSWORD}"]
    return [*created, f"set {KEY} []", f"create-user {ANN} {TOKEN}"]


def prepare_files(primary: Node, name: str, operation: str) -> None:
    """Add the rules that an upload needs, or the file that a URL needs."""
    database = primary.core.catalogue.by_name[name.encode()]
    if operation == "upload":
        primary.core.writer.write_unchecked(
            database, RULES_KEY, stored_form(f'keys."{KEY}".file = {{}}')
        )
    elif operation == "file_url":
        file_id = "0" * 32
        record = FileRecord("photo", size=1, type="image/png", name="a", created=0)
        primary.core.writer.write_unchecked(database, record_key(file_id), record.encode())
        primary.core.writer.write_unchecked(
            database, b"photo", b'{"file":{"id":"%b"}}' % file_id.encode()
        )


@cache
def alone(example: Example) -> tuple[bool | None, bool]:
    """Return whether a single node refuses the request, and whether it writes to the log."""
    node = MemoryNode(plugins=[Commands(), *APPS])
    node.admin(*contents("d"))
    prepare_files(node.node, "d", example.operation)
    asker = Asker(node, example, "d")
    asker.prepare(ADMIN)
    before = node.core.journal.index
    asker.ask()
    node.clock.advance(LIMIT)
    assert asker.read()
    return asker.is_refused, node.core.journal.index > before


def concerns_of(kind: str) -> list[tuple[str, ...]]:
    """Return the commands that choose each concern. An engine has no concern ``primary``."""
    return [(), (LINEARIZABLE,), (MAJORITY,), *[("write-concern primary",)] * (kind != "engine")]


def formed(kind: str, role: str, *commands: str) -> AllRoles:
    nodes = AllRoles(kind, role)
    nodes.admin(PRIMARY, *contents("d"), *commands)
    prepare_files(nodes.nodes[PRIMARY].node, "d", "file_url")
    nodes.run(0.1)
    nodes.until(nodes.is_equal)
    return nodes


def ask(nodes: AllRoles, askers: Iterable[Asker], seconds: float = 0.0) -> None:
    """Wait ``seconds`` for the logins to finish, and then send the requests."""
    nodes.run(seconds)
    for asker in askers:
        asker.ask()


def finish(nodes: AllRoles, askers: list[Asker]) -> None:
    """Wait for all responses, and assert that no request hangs or causes an internal error."""
    end = nodes.clock.seconds() + LIMIT
    while waiting := [asker for asker in askers if asker.is_refused is None and not asker.read()]:
        assert nodes.clock.seconds() < end, waiting
        nodes.run(0.05)
    assert [asker for asker in askers if INTERNAL.message.decode() in asker.text] == []


def unlike_alone(askers: Iterable[Asker]) -> list[Asker]:
    return [asker for asker in askers if asker.is_refused != alone(asker.example)[0]]


def saying(askers: Iterable[Asker], *texts: str) -> list[Asker]:
    return [asker for asker in askers if any(text in asker.text for text in texts)]


def data_of(nodes: AllRoles) -> set[tuple[int, LogEntry]]:
    """Return the entries of all nodes, without the records that nodes keep for themselves."""
    return {
        (node.place, entry)
        for node in nodes.running()
        for database in node.core.catalogue.by_name.values()
        if database is not node.core.catalogue.admin
        for shard in database.shards
        for key, entry in shard.items()
        if not key.startswith((*SERVER_PREFIXES, b"$connections"))
    }


def test_each_operation_has_an_example_and_those_of_keys_succeed() -> None:
    assert {one.operation for one in EXAMPLES} == set(REGISTRY.operations)
    succeeding = {one.operation for one in EXAMPLES if not alone(one)[0]}
    of_keys = {one.operation for one in where(lambda one: one.needs is Needs.DATABASE)}
    assert of_keys - succeeding == {"link_frame"}


def test_only_writes_change_data() -> None:
    assert [one for one in EXAMPLES if alone(one)[1] and not declared(one).writes] == []
    assert [one for one in EXAMPLES if alone(one)[1] and declared(one).only_reports] == []


@in_each_role()
def test_a_request_without_the_declared_login_or_right_is_refused(kind: str, role: str) -> None:
    nodes = formed(kind, role, f"set-permissions {ANN} rwixl other/*")
    needy = where(lambda one: one.needs is not Needs.NOTHING)
    askers = [nodes.asker(one, "d", LINEARIZABLE) for one in needy]
    for_admins = where(lambda one: one.needs & Needs.ADMIN)
    askers += [nodes.asker(for_admin, "d", f"use-db d {TOKEN}") for for_admin in for_admins]
    with_right = where(lambda one: one.right is not None)
    askers += [nodes.asker(one, "d", f"use-db d {ANN} {TOKEN}", LINEARIZABLE) for one in with_right]
    before = data_of(nodes)
    ask(nodes, askers, 0.1)
    finish(nodes, askers)
    assert [asker for asker in askers if not asker.is_refused] == []
    assert data_of(nodes) == before


@in_each_role()
def test_an_up_to_date_node_reads_like_a_single_node(kind: str, role: str) -> None:
    nodes = formed(kind, role)
    askers = [nodes.asker(one, "d", *ADMIN, *its) for one in READS for its in concerns_of(kind)]
    before = data_of(nodes)
    ask(nodes, askers, 0.1)
    finish(nodes, askers)
    assert unlike_alone(askers) == []
    assert data_of(nodes) == before


@in_each_role(without="primary")
def test_a_node_that_is_behind_gives_nothing_stale_to_linearizable_reads(
    kind: str, role: str
) -> None:
    nodes = formed(kind, role, *OLD)
    local = [nodes.asker(one, "d", *ADMIN) for one in READS]
    reads = [nodes.asker(one, "d", *ADMIN, LINEARIZABLE) for one in READS]
    others = [nodes.asker(one, "d", *ADMIN, LINEARIZABLE) for one in OTHERS]
    nodes.run(0.1)
    nodes.hold_commits()
    nodes.admin(PRIMARY, f"use-db d {PASSWORD}", *NEW)
    ask(nodes, [*local, *reads])
    finish(nodes, local)
    assert {"get", "keys", "query", "watch_json", "read_call", "watch_call"} <= {
        one.example.operation for one in saying(local, "stale")
    }
    nodes.run(0.5)
    # A worker relays some calls to its main process, which is up to date if it is the primary.
    is_relayed = {
        name for name, one in nodes.asked.core.registry.operations.items() if not one.reads
    }
    fresh = is_relayed if role == "worker-of-primary" else ()
    assert [read for read in reads if read.read() and read.example.operation not in fresh] == []
    nodes.release_commits()
    finish(nodes, reads)
    assert unlike_alone(reads) == saying(reads, "stale") == []
    # Operations that declare no reads must not reveal stale state either.
    nodes.admin(PRIMARY, f"use-db d {PASSWORD}", *OLD)
    nodes.until(nodes.is_equal)
    nodes.hold_commits()
    nodes.admin(PRIMARY, f"use-db d {PASSWORD}", *NEW)
    ask(nodes, others)
    finish(nodes, others)
    assert saying(others, "stale") == []


def writers(nodes: AllRoles, *concerns: str) -> list[Asker]:
    """Prepare each write, in a database of its own."""
    names = [f"d{number}" for number in range(len(WRITES))]
    nodes.admin(PRIMARY, *(command for name in names for command in contents(name)))
    pairs = list(zip(WRITES, names, strict=True))
    for example, name in pairs:
        prepare_files(nodes.nodes[PRIMARY].node, name, example.operation)
    nodes.until(nodes.is_equal)
    askers = [nodes.asker(one, name, *ADMIN, *concerns) for one, name in pairs]
    nodes.run(0.1)
    return askers


def check_writes(nodes: AllRoles, askers: list[Asker]) -> None:
    """Assert that each write has the same outcome as on a single node."""
    finish(nodes, askers)
    assert unlike_alone(askers) == []


@in_each_role()
@pytest.mark.parametrize("has_concerns", [False, True])
def test_an_up_to_date_node_writes_like_a_single_node(
    kind: str, role: str, has_concerns: bool
) -> None:
    nodes = AllRoles(kind, role)
    concerns = (LINEARIZABLE, *concerns_of(kind)[-1]) if has_concerns else ()
    askers = writers(nodes, *concerns)
    ask(nodes, askers)
    check_writes(nodes, askers)


@in_each_role("primary")
def test_a_write_with_the_concern_majority_waits_for_its_commit(kind: str, role: str) -> None:
    nodes = AllRoles(kind, role)
    askers = writers(nodes, MAJORITY)
    nodes.hold_commits(everywhere=True)
    ask(nodes, askers)
    nodes.run(0.5)
    assert [
        asker
        for asker in askers
        if alone(asker.example)[1] and asker.read() and not asker.is_refused
    ] == []
    nodes.release_commits()
    check_writes(nodes, askers)


@in_each_role()
@pytest.mark.parametrize("state", ["cut off", "starting"])
def test_a_node_without_a_primary_refuses_writes_and_linearizable_reads(
    kind: str, role: str, state: str
) -> None:
    nodes = formed(kind, role)
    if state == "starting":
        nodes.restart_alone()
    else:
        nodes.cut_off()
    before = data_of(nodes)
    local: list[Asker] = []
    refused: list[Asker] = []
    for concern in concerns_of(kind):
        reads = [nodes.asker(one, "d", *ADMIN, *concern) for one in READS]
        (refused if LINEARIZABLE in concern else local).extend(reads)
        refused += [nodes.asker(one, "d", *ADMIN, *concern) for one in WRITES]
    others = [nodes.asker(one, "d", *ADMIN, LINEARIZABLE) for one in OTHERS]
    ask(nodes, [*local, *refused, *others], 0.1)
    finish(nodes, [*local, *refused, *others])
    assert [one for one in refused if not one.is_refused] == []
    assert saying(refused, "outcome unknown") == []
    assert data_of(nodes) == before
    if state == "starting":
        # A starting node serves admin operations, but refuses those that need only a database.
        # Logins check the node's state themselves, so they are left out.
        unready = [one for one in local if declared(one.example).needs is Needs.DATABASE]
        local = [one for one in local if declared(one.example).needs & Needs.ADMIN]
    else:
        unready = [one for one in local if one.example.operation in ("watch_json", "watch_call")]
        local = [one for one in local if one not in unready]
    reason = NOT_CAUGHT_UP.message.decode()
    if state == "cut off" and kind != "engine":
        reason = "a majority of the replica set is missing"
    assert saying(unready, reason) == unready
    assert unlike_alone(local) == []
    # An operator can inspect and manage the node, whatever the read concern.
    harmless = [one for one in others if declared(one.example).needs is not Needs.DATABASE]
    assert saying(unlike_alone(harmless), *UNCONFIRMED) == []

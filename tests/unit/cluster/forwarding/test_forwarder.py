"""A secondary forwards writes to the primary, and acknowledges them once it has applied them."""

import random
from base64 import b64encode

import pytest

from nuntwist.base.limits import Limits
from nuntwist.model.access.tokens.login_throttle import LoginThrottle
from nuntwist.testing import Connection, LineConnection, MemoryNode, client_frame
from tests.support.cases import seeds
from tests.support.memory_nodes.backups import archive_of
from tests.support.memory_nodes.held_threads import Threads
from tests.support.memory_nodes.restarts import state
from tests.support.memory_sets.forwarding_set import (
    NO_DATABASE,
    at,
    formed,
    forwarder,
    responses,
    rest,
)
from tests.support.memory_sets.memory_set import MemorySet


@pytest.fixture
def three() -> MemorySet:
    """Return a replica set with the database ``d``. Node 1 is the primary."""
    return formed()


# -- what a client sees ----------------------------------------------------------------------------


def test_every_node_accepts_writes_and_its_clients_read_their_own_writes(three: MemorySet) -> None:
    for me in three.ids:
        client = at(three, me)
        client.received()
        client.send(f"set k {me}\nget k\nincrement n {me}\nget n\nremove k\nget-safe k")
        sums = sum(range(1, me + 1))
        three.run(0.1)
        assert client.received() == (
            f"ok \nvalue {me}\nok \nok \nvalue {sums}\nok \nok \nvalue-version 1 <Empty>\nok \n"
        )
    assert state(three.nodes[2]) == state(three.nodes[3]) == state(three.nodes[1])


def test_a_forwarded_write_is_acknowledged_only_when_it_is_visible_on_the_secondary(
    three: MemorySet,
) -> None:
    client, reader = at(three, 2), at(three, 2)
    client.send("set k 1")
    seen = []
    for _ in range(40):
        three.run(three.delay / 4)
        seen.append((reader.ask("get k"), client.received()))
    first = next(place for place, (_, response) in enumerate(seen) if response)
    assert seen[first] == ("value 1\nok \n", "ok \n")
    # Four network delays are needed: the request, the append, its acknowledgement, and the commit
    # notice.
    assert first < 18


def test_a_read_waits_for_earlier_writes_of_its_own_connection_only(three: MemorySet) -> None:
    client, other = at(three, 2), at(three, 2)
    client.send("get a\nset k 1\nget k\nset k 2\nget k")
    assert client.received() == "value <Empty>\nok \n"
    assert other.ask("get k") == "value <Empty>\nok \n"
    three.run(4.5 * three.delay)
    assert client.received() == "ok \nvalue 1\nok \n"
    three.run(4.5 * three.delay)
    assert client.received() == "ok \nvalue 2\nok \n"


def test_pipelined_writes_are_forwarded_in_one_request(three: MemorySet) -> None:
    client = at(three, 2)
    client.send("\n".join(f"set k{number} {number}" for number in range(256)))
    assert forwarder(three, 2).pending == 256
    three.run(4.5 * three.delay)
    assert client.received() == "ok \n" * 256
    assert forwarder(three, 2).pending == 0
    # One log record holds the 256 writes and one entry with their results.
    log = three.nodes[1].oplog
    assert max(len(ops) for ops in log.read(0)) == 257


WORDS = [
    "set k{n} {n}",
    "set k{n} {n}",
    "get k{n}",
    "increment k{n} 2",
    "increment c",
    "remove k{n}",
    "set-safe k{n} {n} x",
    "get-safe k{n}",
    "keys k*",
    "nonsense",
    "set",
    "watch k{n}",
    "unwatch k{n}",
    "create-user u{n} t",
    "set-permissions u{n} rw k*",
    "use-db d t",
    "get c",
    "use-db d wrong",
    "set $$s{n} v",
    "get $$s{n}",
    "remove $$s{n}",
    "ping",
    "increment $$s{n}",
    "create-db e{n} t",
    # Unwatch first, because dropping a watched database closes the connection.
    "use-db e{n} t\nunwatch-all\ndrop-db e{n}",
    "use-db e{n} t",
    "set $connections 1",
    "auth nun nun-pwd",
    "rp 1 set k{n} r",
    "replicate d k{n} -1 v",
    "replicate-increment d c 3",
    "rp 1 get k{n}",
    "rp 1 create-db e{n} t",
    "replicate-remove d k{n}",
    "use-db d u{n} t",
    "set k{n} a;b;",
]


def parted(text: str) -> tuple[list[str], list[str]]:
    """Split the output of a connection into event lines and response lines."""
    lines = text.split("\n")
    events = [line for line in lines if line.startswith(("changed", "removed "))]
    return events, [line for line in lines if line not in events]


@pytest.mark.parametrize("seed", seeds(8))
def test_random_commands_get_the_same_output_on_a_secondary_as_on_a_node_alone(seed: int) -> None:
    rng = random.Random(seed)
    nodes, alone = formed(), MemoryNode()
    alone.admin("create-db d t")
    for node in (alone, *nodes.nodes.values()):
        # Disable the login throttle, because the lone node and the replica set have different
        # clocks.
        vars(node.core.login_throttle).update(vars(LoginThrottle(0, node.clock)))
    here, there = at(nodes, 2), alone.tcp()
    there.ask("use-db d t")
    received, expected = "", ""
    for _ in range(25):
        words = rng.choices(WORDS, k=rng.randrange(1, 12))
        text = "\n".join(word.format(n=rng.randrange(4)) for word in words)
        here.send(text)
        there.send(text)
        nodes.run(rng.choice([0.0, 0.001, 0.005, 0.2]))
        received += here.received()
        expected += there.received()
    received += rest(nodes, here)
    # Compare events and responses separately: on a secondary, the events of a request precede the
    # responses to all of its writes.
    assert parted(received) == parted(expected)
    assert state(nodes.nodes[2]) == state(nodes.nodes[3]) == state(nodes.nodes[1])
    mine = {name: keys for name, keys in state(nodes.nodes[2]).items() if name != b"$admin"}
    other = {name: keys for name, keys in state(alone).items() if name != b"$admin"}
    secrets = {name: dict.fromkeys(keys) for name, keys in mine.items()}
    assert secrets == {name: dict.fromkeys(keys) for name, keys in other.items()}


# -- refused writes --------------------------------------------------------------------------------


def test_a_forwarded_write_is_authorized_by_the_current_permissions_on_the_primary(
    three: MemorySet,
) -> None:
    admin = three.nodes[1].admin("use-db d t", "create-user ann pwd")
    admin.send("set-permissions ann rw a*")
    three.run(0.1)
    ann = at(three, 2, "use-db d ann pwd")
    assert responses(three, ann, "set a1 x") == "ok \n"
    denied = "permission denied\nerror permission denied\n \n"
    assert responses(three, ann, "set b1 x") == denied
    # The secondary receives the writes before it learns of these permission changes.
    admin.send("set-permissions ann rw a*,b*")
    assert responses(three, ann, "set b1 x") == "ok \n"
    admin.send("set-permissions ann r a*")
    assert responses(three, ann, "set a2 x\nincrement a1") == denied * 2
    three.run(0.1)
    assert responses(three, ann, "set a2 x") == denied


def test_a_forwarded_write_to_a_dropped_database_does_not_reach_its_replacement(
    three: MemorySet,
) -> None:
    client, nobody = at(three, 2), three.nodes[2].tcp()
    three.nodes[1].admin("drop-db d", "create-db d other")
    assert responses(three, client, "set k 1") == NO_DATABASE
    three.run(0.1)
    assert client.ask("set k 1") == NO_DATABASE
    assert nobody.ask("set k 1") == NO_DATABASE
    assert b"k" not in state(three.nodes[1])[b"d"]


def test_the_errors_of_the_primary_are_returned_to_the_client_of_a_secondary(
    three: MemorySet,
) -> None:
    client = at(three, 2)
    assert responses(three, client, "set k x\nincrement k\nset-safe k 0 y\nset-safe k 0 z") == (
        "ok \nerror Key is not numeric \nok \nerror Invalid version! \n"
    )
    index = three.nodes[1].oplog.last.index
    # A refused write changes nothing, so it adds no log entry.
    assert responses(three, client, "increment k") == "error Key is not numeric \n"
    assert three.nodes[1].oplog.last.index == index


def test_a_forwarded_write_gets_a_storage_error_if_the_disk_of_the_primary_is_full(
    three: MemorySet, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Disable the hand-over, or another node would become primary and accept the writes.
    monkeypatch.setattr(three.members[1].hand_over, "check_log", lambda: None)
    client = three.nodes[2].admin("use-db d t")
    three.disks[1].room = 0
    # This write still fits into the space that the log has reserved.
    assert responses(three, client, "set k 0") == "ok \n"
    before = state(three.nodes[2])
    full = "error storage unavailable: No space left on device \n"
    assert responses(three, client, "set k 1\nincrement k x\nremove k\nincrement n\nget n") == (
        f"{full}error invalid number: x \n{full}{full}value <Empty>\nok \n"
    )
    for command in ("create-user ann t", "create-db e t", "rp 1 set k 1"):
        assert responses(three, client, command) == full
    assert state(three.nodes[2]) == state(three.nodes[1]) == before
    three.disks[1].room = None
    three.run(1.0)
    assert responses(three, client, "increment n\ncreate-user ann t\nget n") == (
        "ok \nok \nvalue 1\nok \n"
    )
    assert state(three.nodes[2]) == state(three.nodes[1])


def begin_restore(nodes: MemorySet, client: LineConnection) -> None:
    archive = archive_of("new", [("$$token", "t", 0), ("k", "v", 0)])
    assert responses(nodes, client, "restore-begin new") == "restore 1\nok \n"
    assert responses(nodes, client, f"restore-write 1 {b64encode(archive).decode()}") == "ok \n"


def test_each_step_of_a_restore_may_reach_another_node(three: MemorySet) -> None:
    begin_restore(three, three.nodes[2].admin())
    assert responses(three, three.nodes[3].admin(), "restore-commit 1") == "restored 1 2\nok \n"
    assert three.nodes[3].node.core.catalogue.by_name[b"new"].value(b"k") == b"v"


def test_a_secondary_cancels_a_restore_on_the_primary(three: MemorySet) -> None:
    begin_restore(three, three.nodes[2].admin())
    assert responses(three, three.nodes[3].admin(), "restore-drop 1") == "ok \n"
    assert three.nodes[1].node.core.catalogue.staged() == []


def test_an_election_aborts_a_restore_even_if_the_same_node_wins(three: MemorySet) -> None:
    client = three.nodes[2].admin()
    begin_restore(three, client)
    for me in three.ids:
        three.isolate(me)
    three.run(5.0)
    three.heal()
    three.run(5.0)
    assert three.primary() == 1
    assert responses(three, client, "restore-commit 1") == "error no such restore \n"
    assert b"new" not in three.nodes[1].node.core.catalogue.by_name
    assert state(three.nodes[2]) == state(three.nodes[1])


def test_a_command_inside_rp_that_does_not_write_is_not_forwarded(three: MemorySet) -> None:
    client = three.nodes[2].admin("use-db d t")
    assert client.ask("rp 1 rp 1 set k 1") == "error rp cannot carry rp \n"
    assert client.ask("rp 1 get k") == "value <Empty>\nok \n"
    # A login inside rp is not forwarded, because it must change the session on this node.
    assert client.ask("rp 1 use-db d t") == "ok \n"


def test_the_conflict_of_a_forwarded_write_reaches_an_arbiter_on_the_primary(
    three: MemorySet,
) -> None:
    three.nodes[1].admin("create-db c t arbiter")
    three.run(0.1)
    client = at(three, 2, "use-db c t")
    arbiter = at(three, 1, "use-db c t")
    arbiter.ask("arbiter")
    response = responses(three, client, "set k 1\nset-safe k 0 2\nset-safe k 0 3")
    assert response.startswith("ok \nok \nerror $$conflitct unresolved $conflicts_k_")
    resolve = arbiter.received().split("\n")[0].split(" ")
    assert resolve[0] == "resolve"
    words = [resolve[1], "c", "k", resolve[3], "settled"]
    assert responses(three, client, f"resolve {' '.join(words)}\nget k") == (
        "ok \nvalue settled\nok \n"
    )


# -- concurrent clients ----------------------------------------------------------------------------


def test_each_client_gets_its_own_responses_when_writes_are_forwarded_together(
    three: MemorySet,
) -> None:
    three.nodes[1].admin("create-db e t", "use-db d t", "create-user ann pwd")
    three.run(0.1)
    clients = [
        three.nodes[2].admin("use-db d t"),
        at(three, 2),
        at(three, 2, "use-db e t"),
        at(three, 2, "use-db d ann pwd"),
        at(three, 2),
    ]
    clients[0].send("set under way")
    for number, client in enumerate(clients[1:]):
        client.send(f"set n {number}\nincrement n\nincrement n x\nset m {number}\nget n")
    before = three.nodes[1].oplog.last.index
    three.run(0.1)
    received = [client.received() for client in clients]
    fine = "ok \nok \nerror invalid number: x \nok \nvalue {} \nok \n".replace("} ", "}")
    denied = "permission denied\nerror permission denied\n \n"
    assert received[0] == "ok \n"
    assert received[2] == fine.format(2)
    assert received[3].startswith(denied * 2)
    assert received[4] == fine.format(4)
    assert before < three.nodes[1].oplog.last.index
    assert state(three.nodes[2]) == state(three.nodes[1])


def test_a_connection_is_paused_at_its_limit_of_pending_writes(three: MemorySet) -> None:
    client = at(three, 2)
    for me in three.ids:
        three.isolate(me)
    text = "\n".join(f"increment n\nset k{number} x" for number in range(1_000))
    client.send(text)
    assert forwarder(three, 2).pending == Limits().forwards
    assert client.transport.producerState == "paused"
    received = ""
    for _ in range(8):
        three.run(1.0)
        assert forwarder(three, 2).pending <= Limits().forwards
        received += client.received()
    received += rest(three, client)
    assert received.count("\n") == 2_000
    assert client.transport.producerState == "producing"


def test_pending_writes_are_also_limited_in_bytes_but_one_large_write_is_allowed(
    three: MemorySet,
) -> None:
    client, other = at(three, 2), at(three, 2)
    client.send("\n".join(f"set k{number} {'x' * 80_000}" for number in range(8)))
    assert forwarder(three, 2).pending == 3
    assert other.ask(f"set k {'y' * 1_000_000}") == ""
    assert forwarder(three, 2).pending == 4
    three.run(1.0)
    assert client.received() + rest(three, client) == "ok \n" * 8
    assert other.received() == "ok \n"
    assert state(three.nodes[2]) == state(three.nodes[1])


def test_clients_queue_when_the_node_reaches_its_limit_of_pending_writes() -> None:
    three = formed(MemorySet(limits=Limits(all_forwards=10)))
    clients = [at(three, 2) for _ in range(8)]
    for number, client in enumerate(clients):
        client.send("\n".join(f"set k{number} {place}" for place in range(4)) + f"\nget k{number}")
        assert forwarder(three, 2).pending <= 10
    clients[6].close()
    three.run(0.2)
    for number, client in enumerate(clients):
        if number != 6:
            assert client.received() == "ok \n" * 4 + "value 3\nok \n"
    assert forwarder(three, 2).pending == 0
    assert not forwarder(three, 2)._without_room


def test_commands_that_hash_a_secret_do_not_delay_other_writes(three: MemorySet) -> None:
    threads = Threads()
    threads.hold = True
    three.nodes[1].node.core.secrets._in_thread = threads
    admins = [three.nodes[2].admin("use-db d t") for _ in range(6)]
    for number, admin in enumerate(admins):
        admin.send(f"create-db e{number} t\nset k{number} 1")
    client = at(three, 2)
    assert responses(three, client, "set k 1") == "ok \n"
    assert len(threads._saved) == 6
    while threads.busy:
        threads.run_one()
        three.run(0.05)
    assert [admin.received() for admin in admins] == ["create-db success\nok \nok \n"] * 6


def test_forwarded_writes_complete_after_their_client_disconnects(three: MemorySet) -> None:
    client, ended = at(three, 2), at(three, 2)
    client.send("increment n\nget n\nincrement n")
    ended.send("increment m\nget m")
    client.close()
    ended.protocol.readConnectionLost()
    three.run(0.1)
    assert ended.received() == "ok \nvalue 1\nok \n"
    assert ended.closed
    assert forwarder(three, 2).pending == 0
    assert at(three, 2).ask("get n") == "value 1\nok \n"


def test_the_writes_of_a_websocket_client_are_forwarded(three: MemorySet) -> None:
    frames = three.nodes[2].ws()
    frames.send("use-db d t; set k 1; get k")
    three.run(0.1)
    assert frames.received() == ["ok \n", "ok \n", "value 1\n", "ok \n"]


@pytest.mark.many_cases
def test_all_commands_of_a_long_websocket_message_or_http_body_are_forwarded(
    three: MemorySet,
) -> None:
    """The node processes such long input in several parts."""
    commands, count = b"use-db d t" + b";increment n" * 3_000 + b";get n", 3_000
    frames, http = three.nodes[2].ws(), Connection(three.nodes[2], three.nodes[2].site)
    frames.deliver(client_frame(commands) + client_frame(b"ping"))
    three.run(3.0)
    expected = ["ok \n"] * (count + 1) + [f"value {count}\n", "ok \n", "pong\n", "ok \n"]
    assert frames.received() == expected
    head = b"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n" % len(commands)
    http.deliver(head + commands + head + commands)
    three.run(6.0)
    responses = http.taken()
    assert responses.count(b"empty") == 2 * (count + 1)
    assert b"value 6000\n" in responses
    assert responses.endswith(b"value 9000\n")


def test_an_http_request_gets_its_response_after_all_its_forwarded_writes(three: MemorySet) -> None:
    http = Connection(three.nodes[2], three.nodes[2].site)
    body = b"use-db d t; set k 1; get k; increment n; set-safe k 0 2; set-safe k 0 3"
    http.deliver(b"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
    assert http.taken() == b""
    three.run(0.1)
    response = http.taken().partition(b"\r\n\r\n")[2]
    assert response == b"empty;empty;value 1\n;empty;empty;Invalid version!"


def test_a_conflicting_write_gets_the_same_response_on_every_node(three: MemorySet) -> None:
    three.nodes[1].admin("create-db c t arbiter")
    three.run(0.1)
    watcher = at(three, 2, "use-db c t")
    for me in three.ids:
        watcher.send(f"set k{me} a\nwatch k{me}")
        three.run(0.1)
        watcher.received()
        # The client registers as an arbiter immediately before its own conflicting write.
        body = b"use-db c t; arbiter; set-safe k%d -5 x" % me
        http = Connection(three.nodes[me], three.nodes[me].site)
        http.deliver(
            b"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)
        )
        three.run(0.5)
        response = http.taken().partition(b"\r\n\r\n")[2]
        assert response.startswith(b"empty;empty;$$conflitct unresolved $conflicts_k%d_" % me)
        # Watchers are notified only when the conflict is resolved.
        assert watcher.received() == ""
        number = response.rpartition(b"_")[2].decode()
        assert watcher.ask(f"resolve {number} c k{me} 0 b") == ""
        three.run(0.1)
        assert watcher.received() == f"changed k{me} b\nchanged-version k{me} 1 b\nok \n"

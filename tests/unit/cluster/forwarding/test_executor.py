"""The primary runs each forwarded request once, however often the request is sent."""

import binascii
import inspect
from pathlib import Path
from unittest.mock import ANY

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from nuntwist.cluster.forwarding.executor import NOT_KNOWN
from nuntwist.cluster.forwarding.forwarder import NOT_SAVED
from nuntwist.cluster.forwarding.requests import ClientIdentity, Forward, Outcome, RequestCipher
from nuntwist.core.pipeline import idempotency, response_expiry
from nuntwist.core.protocol.calls.requests import Numbering, Transaction, Write
from nuntwist.core.protocol.calls.results import WriteResult, Written
from nuntwist.core.sessions.audit import Audit
from nuntwist.core.sessions.session import Session
from nuntwist.errors import NO_DATABASE, Error, ErrorKind
from nuntwist.model.access.policy import Principal
from nuntwist.server.logger import AuditFile
from nuntwist.storage.archive_format import ArchiveReader
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.held_threads import Threads
from tests.support.memory_nodes.restarts import killed, snapshot, start, state
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.forwarding_set import (
    at,
    encoded,
    executor_of,
    formed,
    forwarder,
    responses,
)
from tests.support.memory_sets.memory_set import MemorySet, Pipe

CREATED = None
OK = Written(ANY)


@pytest.fixture
def three() -> MemorySet:
    """Return a replica set with the database ``d``. Node 1 is the primary."""
    return formed()


class Primary:
    """A primary that runs the forwarded requests of one session.

    :param on: an existing node, or the files from which to start one.
    """

    def __init__(self, on: SimulatedFiles | MemoryNode, session: int = 0) -> None:
        self.node = on if isinstance(on, MemoryNode) else start(on)
        self.executor = executor_of(self.node)
        self.session = session or self.open()

    def open(self) -> int:
        """Open a forwarding session, and return its id."""
        opened: list[int] = []
        self.executor.run("x", Forward(0, 0, 0, 0, ()), lambda session, *_: opened.append(session))
        return opened[0]

    def saved(self, session: int) -> idempotency.SavedResponses | None:
        """Return the results that the primary has saved for a session."""
        node = self.node.node
        return node.core.pipeline.idempotency.find(node.core.catalogue.admin, session)

    def run(self, request: int, *texts: bytes, lowest: int = 1) -> tuple[WriteResult, ...] | None:
        """Run classic commands as one request, and return the results, or None if it is pending."""
        return self.send(request, *map(encoded, texts), lowest=lowest)

    def send(self, request: int, *calls: bytes, lowest: int = 1) -> tuple[WriteResult, ...] | None:
        """Run a request of encoded calls."""
        database = self.node.core.catalogue.by_name.get(b"d")
        identity = ClientIdentity(
            None if database is None else database.number, Principal(admin=True)
        )
        items = tuple((identity, call) for call in calls)
        answered: list[tuple[int, tuple[WriteResult, ...]]] = []
        self.executor.run(
            "x",
            Forward(0, self.session, request, lowest, items),
            lambda session, index, replies, _: answered.append((session, replies)),
        )
        self.node.settle()
        if not answered:
            return None
        assert answered[0][0] in (0, self.session)
        return answered[0][1] if answered[0][0] else ()


@pytest.mark.parametrize("with_snapshot", [False, True])
def test_a_request_runs_once_even_after_a_restart(with_snapshot: bool) -> None:
    files = SimulatedFiles()
    first = Primary(files)
    assert first.run(1, b"create-db d t") == (CREATED,)
    texts = (b"increment n", b"increment $connections", b"set-safe n 9 1", b"set-safe n 1 1")
    replies = first.run(2, *texts)
    assert replies is not None
    assert [reply.text if isinstance(reply, Error) else type(reply) for reply in replies] == [
        Written,
        "$connections cannot be changed",
        Written,
        "Invalid version!",
    ]
    if with_snapshot:
        snapshot(first.node)
    again = Primary(killed(files), first.session)
    last = again.node.oplog.last.index
    assert again.run(1, b"create-db d t") == (CREATED,)
    assert again.run(2, *texts) == replies
    assert again.node.oplog.last.index == last
    assert again.run(3, b"increment n") == (Written(None),)
    assert state(again.node)[b"d"][b"n"][0] == b"2"


def test_saved_results_are_dropped_when_the_secondary_has_received_them() -> None:
    primary = Primary(SimulatedFiles())
    primary.run(1, b"create-db d t")
    for number in range(2, 9):
        assert primary.run(number, b"increment n", lowest=number - 1) == (Written(ANY, ANY),)
    saved = primary.saved(primary.session)
    assert saved is not None
    assert (saved.lowest, saved.responses.keys()) == (7, {7, 8})
    # The secondary already has the result of request 3, so this late duplicate is ignored.
    assert primary.run(3, b"increment n") is None
    assert state(primary.node)[b"d"][b"n"][0] == b"7"


def test_a_request_that_changes_nothing_is_not_logged() -> None:
    primary = Primary(SimulatedFiles())
    primary.node.settle()
    last = primary.node.oplog.last.index
    assert primary.run(1, b"set k v") == (NO_DATABASE,)
    assert primary.run(2, b"get k", b"create-user ann t", b"use-db d t", b"auth a b") == (
        *[NOT_KNOWN] * 4,
    )
    assert primary.node.oplog.last.index == last


SET = Write("classic", "set", b"k", b"v")
FOREIGN = {
    "no call": b"\xc1",
    "operation": msgpack.encode(["plugin append", [b"k", b"v", b"json"]]),
    "operation not text": b"\x92\xa1\xff\x90",
    "no argument": msgpack.encode(["write", []]),
    "more arguments": msgpack.encode(["write", [SET, 1]]),
    "type": msgpack.encode(["publish", [1, b"1"]]),
    "kind": msgpack.encode(["write", [replace(SET, kind="append")]]),
    "kind in a transaction": msgpack.encode(
        ["transaction", [Transaction([SET, replace(SET, key=b"l", kind="append")])]]
    ),
    "source": msgpack.encode(["write", [replace(SET, source="node", key=b"$$session_1")]]),
    "key not text": msgpack.encode(["write", [replace(SET, source="json", key=b"\xff")]]),
    "name not text": msgpack.encode(["create_db", [b"\xff", b"t", b"none"]]),
    "numbered and waits": msgpack.encode(["drop_db", [b"d"], Numbering(1)]),
    "words": msgpack.encode(["drop_db", [b"d"], None, None, "drop-db", []]),
}


@pytest.mark.parametrize("name", FOREIGN)
def test_a_call_that_this_node_does_not_know_is_refused_and_changes_nothing(name: str) -> None:
    primary = Primary(SimulatedFiles())
    primary.run(1, b"create-db d t")
    last = primary.node.oplog.last.index
    assert primary.send(2, FOREIGN[name]) == (NOT_KNOWN,)
    assert primary.node.oplog.last.index == last
    assert primary.send(3, FOREIGN[name], msgpack.encode(["write", [SET]])) == (NOT_KNOWN, OK)


@pytest.mark.parametrize("value", [b"", b'"', b"{", b"\xff"])
def test_a_value_that_is_not_json_is_refused(value: bytes) -> None:
    primary = Primary(SimulatedFiles())
    primary.run(1, b"create-db d t")
    results = primary.send(2, msgpack.encode(["write", [Write("json", "set", b"k", value)]]))
    assert results == (Error(ErrorKind.INVALID, ANY),)


def test_every_operation_that_is_forwarded_has_arguments_that_can_be_checked() -> None:
    for operation in MemoryNode().node.core.registry.operations.values():
        if operation.writes:
            for parameter in inspect.signature(operation.run, eval_str=True).parameters.values():
                assert parameter.annotation in (
                    Session,
                    bytes,
                    bytes | None,
                    int,
                    Write,
                    Transaction,
                )


def test_the_primary_audits_what_only_an_admin_may_forward(
    three: MemorySet, tmp_path: Path
) -> None:
    client, node = three.nodes[2].admin("use-db d t"), three.nodes[1].node
    file = AuditFile(str(tmp_path / "audit"), three.clock, node)
    node.core.pipeline.dispatcher.audit = Audit(
        node.core.catalogue, node.core.registry.operations, node
    )
    received = responses(three, client, "rp 1 set k v")
    file.close()
    assert received == "ok \n"
    assert "set k ***: ok" in (tmp_path / "audit").read_text()


def test_the_least_recently_used_session_is_evicted_at_the_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("nuntwist.core.pipeline.response_eviction.MAX_SESSIONS", 3)
    primary = Primary(SimulatedFiles())
    primary.run(1, b"create-db d t")
    others = [primary.open() for _ in range(2)]
    assert primary.run(2, b"set k 1") == (OK,)
    primary.open()
    find = primary.saved
    assert [find(one) is None for one in (primary.session, *others)] == [False, True, False]
    primary.session = others[0]
    assert primary.run(1, b"set k 2") == ()


def test_a_request_whose_results_have_expired_gets_an_error_for_each_call() -> None:
    primary = Primary(SimulatedFiles())
    primary.run(1, b"create-db d t")
    assert primary.run(2, b"set a 1", b"set b 1") == (OK, OK)
    primary.node.clock.advance(response_expiry.KEEP_SECONDS + response_expiry.CHECK_SECONDS)
    primary.node.settle()
    assert primary.run(2, b"set a 1", b"set b 1") == (idempotency.UNKNOWN,) * 2
    assert primary.run(3, b"set a 2") == (OK,)


def test_a_node_whose_session_is_gone_opens_another(three: MemorySet) -> None:
    client = at(three, 2)
    assert responses(three, client, "set k 1") == "ok \n"
    forwarder(three, 2)._session = 1
    assert responses(three, client, "set k 2") == f"error {NOT_SAVED.text} \n"
    assert responses(three, client, "set k 3\nget k") == "ok \nvalue 3\nok \n"


def test_a_command_that_is_repeated_while_it_hashes_a_secret_runs_once() -> None:
    primary, threads = Primary(SimulatedFiles()), Threads()
    primary.node.core.secrets._in_thread = threads
    threads.hold = True
    for _ in range(2):
        assert primary.run(1, b"create-db e t") is None
    assert len(threads._saved) == 1
    threads.run_one()
    primary.node.settle()
    assert primary.run(1, b"create-db e t") == (CREATED,)


def test_a_hash_that_was_started_in_an_earlier_epoch_does_not_complete_the_command() -> None:
    primary, threads = Primary(SimulatedFiles()), Threads()
    primary.node.core.secrets._in_thread = threads
    threads.hold = True
    assert primary.run(1, b"create-db e t") is None
    primary.executor.stop()
    # The same node is elected again at once, and receives the request again.
    assert primary.run(1, b"create-db e t") is None
    threads.run_one()
    assert b"e" not in state(primary.node)
    threads.run_one()
    assert b"e" in state(primary.node)
    assert primary.run(1, b"create-db e t") == (CREATED,)


def test_clients_can_neither_list_nor_write_the_keys_of_forwarding_sessions(
    three: MemorySet,
) -> None:
    responses(three, at(three, 2), "set k 1")
    admin = three.nodes[2].admin("use-db $admin nun-pwd")
    (key, *_) = [key for key in state(three.nodes[3])[b"$admin"] if b"session" in key]
    assert "session" not in admin.ask("keys")
    saved = "error the server alone writes keys that begin with $$session_ \n"
    name = key.decode()
    for command in (f"set {name} 1", f"remove {name}", f"increment {name}"):
        assert responses(three, admin, command) == saved
    assert responses(three, admin, f"rp 1 replicate $admin {name} -1 x") == saved
    assert responses(three, three.nodes[2].admin("use-db d t"), f"set {name} 1") == saved


def test_a_backup_omits_forwarding_sessions_and_a_restore_keeps_the_current_ones() -> None:
    primary = Primary(SimulatedFiles())
    primary.run(1, b"create-db d t")
    admin = primary.node.admin("use-db $admin nun-pwd", "set note x")
    data = b""
    number = admin.ask("backup-begin $admin|d").split()[1]
    while (piece := admin.ask(f"backup-read {number}")).startswith("backup-data"):
        data += binascii.a2b_base64(piece.split()[1])
    assert b"$$session" not in b"".join(
        op.key
        for block in ArchiveReader("backup").feed(data)
        if isinstance(block, list)
        for op in block
    )
    number = admin.ask("restore-begin force $admin|d").split()[1]
    admin.send(f"restore-write {number} {binascii.b2a_base64(data, newline=False).decode()}")
    admin.send(f"restore-commit {number}")
    assert "ok" in admin.received()
    assert primary.run(1, b"create-db d t") == (CREATED,)


def test_a_response_from_another_epoch_node_or_request_is_ignored(three: MemorySet) -> None:
    client = at(three, 2)
    client.send("increment n")
    number, session = three.members[2].voter.election.number, forwarder(three, 2)._session
    ((request, _),) = forwarder(three, 2)._requests.items()
    handle = three.members[2].peers.handlers[Outcome]
    handle(1, Outcome(number - 1, session, request, 0, (Written(None),)))
    handle(3, Outcome(number, session, request, 0, (Written(None),)))
    handle(1, Outcome(number, session, request + 1, 0, (Written(None),)))
    three.run(0.0)
    assert client.received() == ""
    assert responses(three, client, "get n") == "ok \nvalue 1\nok \n"


def test_the_eviction_order_of_sessions_survives_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nuntwist.core.pipeline.response_eviction.MAX_SESSIONS", 20)
    monkeypatch.setattr("nuntwist.core.pipeline.response_eviction.AT_ONCE", 1)
    files = SimulatedFiles()
    first = Primary(files)
    opened = [first.open() for _ in range(20)]
    snapshot(first.node)
    files.restart()
    second = Primary(files, opened[-1])
    for _ in range(10):
        second.open()
    assert [one for one in opened if second.saved(one)] == opened[10:]


def test_a_session_that_cannot_be_opened_is_opened_with_the_next_write() -> None:
    nodes = MemorySet(fixed=1)
    nodes.run(2.0)
    nodes.nodes[1].admin("create-db d t")
    nodes.run(0.1)
    nodes.disks[1].room = 0
    nodes.nodes[1].admin("use-db d t", "set last 1")
    client = at(nodes, 2)
    assert "No space left on device" in responses(nodes, client, "set k 1")
    nodes.disks[1].room = None
    nodes.run(2.0)
    assert responses(nodes, client, "set k 1") == "ok \n"


@pytest.mark.parametrize(
    "command",
    [
        "create-db e {}",
        "create-user ann {}",
        "set-token keep {}",
        "set $$user_ann {}",
        "rp 1 create-db e {}",
        "set-signing-keys keep {}",
    ],
)
def test_no_secret_is_forwarded_in_clear_text(
    three: MemorySet, command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write(self: Pipe, data: bytes) -> None:
        sent.append(data)
        original(self, data)

    sent: list[bytes] = []
    original, secret = Pipe.write, "a-long-secret-" * 3
    monkeypatch.setattr(Pipe, "write", write)
    client = three.nodes[2].admin("use-db d t")
    received = responses(three, client, f"set a 1\n{command.format(secret)}\nset b 2")
    assert received.count("ok \n") == 3, received
    assert secret.encode() not in b"".join(sent)


def test_an_encrypted_request_can_be_decrypted_only_with_the_same_key() -> None:
    identity = ClientIdentity(None, Principal(admin=True))
    request = Forward(1, 2, 3, 3, ((identity, encoded(b"create-db d t")),))
    encrypted = RequestCipher(b"one").encrypt(request)
    assert RequestCipher(b"one").decrypt(encrypted) == request
    assert RequestCipher(b"other").decrypt(encrypted) is None

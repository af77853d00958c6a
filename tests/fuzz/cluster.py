"""Fuzz targets for messages from other nodes, and for a node's stored replica set state."""

import io
import json
import random

from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

from nuntwist.cluster.bully.membership.members import MAX_MEMBERS, decode_members
from nuntwist.cluster.forwarding.requests import ClientIdentity, Outcome
from nuntwist.cluster.hard_state import FILE_NAME, NodeIdentity
from nuntwist.cluster.peers.connection import PeerProtocol
from nuntwist.cluster.peers.frames import FrameError, FrameReader, PeerMessage, encode
from nuntwist.cluster.peers.handshake import Handshake, Peer
from nuntwist.core.protocol.calls.results import WriteResult
from nuntwist.core.sessions.audit import Audit
from nuntwist.errors import CorruptData, StartError
from nuntwist.model.access.policy import Principal
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.oplog import record
from nuntwist.testing import HeapClock, MemoryNode, MemoryTransport
from tests.fuzz import repairs
from tests.fuzz.target import nothing_fails, tried, ways_to_cut
from tests.support.memory_sets.forwarding_set import executor_of, run

KEY = b"k" * 32
U64 = 1 << 64


def frames(data: bytes) -> None:
    """Check that frames from another node parse the same however they are split into chunks, and
    that valid frames are unchanged after being encoded and parsed again."""
    results = []
    for pieces in ways_to_cut(data):
        reader, found, damaged = FrameReader(), list[PeerMessage](), False
        for piece in pieces:
            messages = tried(FrameError, reader.feed, piece)
            if messages is None:
                damaged = True
                break
            found += messages
        results.append((list(map(encode, found)), damaged))
    # A chunk with a corrupt frame yields no messages, not even the valid ones before that frame. So
    # for corrupt input, the messages from a single chunk need only be a prefix of those from tiny
    # chunks.
    if not data:
        return
    whole, bytewise, cut = results
    assert whole[1] == bytewise[1] == cut[1]
    assert bytewise[0][: len(whole[0])] == whole[0]
    if not whole[1]:
        assert whole == bytewise == cut
        again = FrameReader().feed(b"".join(whole[0]))
        assert list(map(encode, again)) == whole[0]


class _Seen:
    def __init__(self) -> None:
        self.notifications: list[object] = []

    def connected(self, connection: PeerProtocol) -> None:
        self.notifications.append(connection.peer)

    def received(self, connection: PeerProtocol, message: PeerMessage) -> None:
        self.notifications.append(encode(message))

    def disconnected(self, connection: PeerProtocol) -> None:
        self.notifications.append("gone")


def _side(accepts: bool) -> Handshake:
    me, rng = Peer(2, "b:2") if accepts else Peer(1, "a:1"), random.Random(accepts)
    return Handshake(me, KEY, rng, not accepts)


def link(data: bytes) -> None:
    """Feed the input to both the connecting and the accepting side of a new peer connection."""
    for accepts in (False, True):
        results = []
        for pieces in ways_to_cut(data):
            with nothing_fails():
                seen, clock, transport = _Seen(), HeapClock(), MemoryTransport()
                ignore = (lambda connection, why: None), (lambda connection: None)
                protocol = PeerProtocol(_side(accepts), seen, clock, 0.1, 0.5, *ignore)  # type: ignore[arg-type]
                protocol.makeConnection(transport)
                for piece in pieces:
                    protocol.dataReceived(piece)
                clock.advance(100)
                protocol.connectionLost(Failure(ConnectionDone()))
                assert not clock.getDelayedCalls()
            results.append(
                [
                    notification
                    for notification in seen.notifications
                    if not isinstance(notification, bytes)
                ]
            )
            peers = [
                notification
                for notification in seen.notifications
                if isinstance(notification, Peer)
            ]
            assert len(peers) <= 1
            assert all(len(peer.address) <= 255 and peer.address.isascii() for peer in peers)
        assert all(result == results[0] for result in results)


def link_repair(data: bytes, lengths: bool) -> bytes:
    """Repair the checksums of the frames that follow the last line of the handshake."""
    start = max(data.find(b"\nproof "), data.find(b"\nwelcome "))
    if start < 0:
        return data
    end = data.find(b"\n", start + 1) + 1
    return data[:end] + repairs.peer_frames(data[end:], lengths)


def handshake_lines() -> tuple[bytes, bytes]:
    """Return the valid handshake bytes received by the connecting and by the accepting side."""
    connecting, accepting = _side(False), _side(True)
    output, answered = [connecting.opening], []
    while output[-1]:
        answered.append(accepting.receive(output[-1][:-1]))
        if not answered[-1]:
            break
        output.append(connecting.receive(answered[-1][:-1]))
    assert accepting.peer
    assert connecting.peer
    return b"".join(answered), b"".join(output)


def forwarded(data: bytes) -> None:
    """Run the input on a primary as a request that a secondary has forwarded.

    The request must yield exactly one result, and the keys must stay readable.
    """
    for is_admin in (False, True):
        with nothing_fails():
            node = MemoryNode()
            reader = node.admin("create-db d t arbiter", "use-db d t", 'set k {"a":1}', "watch k")
            page = node.page("d", "t")
            page.call("watch", patterns=["*"])
            database, dispatcher = node.core.catalogue.by_name[b"d"], node.core.pipeline.dispatcher
            dispatcher.audit = Audit(node.core.catalogue, dispatcher.operations)
            who = ClientIdentity(database.number, Principal(admin=is_admin), b"name", b"name@1")
            results: list[WriteResult] = []
            run(executor_of(node), [(who, data)], results)
            node.settle()
            assert len(results) == 1
            FrameReader().feed(encode(Outcome(1, 1, 1, 1, tuple(results))))
            for code, text in page.received_frames():
                assert code != 1 or json.loads(text)
            reader.ask("get k\nkeys")


def records(data: bytes) -> None:
    """Check that replicated log records are either reported as corrupt or round-trip."""
    found = tried(CorruptData, record.split, data, "a test")
    if found is None:
        return
    assert b"".join(one.data for one in found) == data
    for one in found:
        ((head, _, _),) = record.records(io.BytesIO(one.data), "a test", len(one.data))
        again = record.split(record.encode(one.epoch, head.node, one.entries), "a test")
        assert [ops.entries for ops in again] == [one.entries]


def members(data: bytes) -> None:
    """Check that any input decodes to a valid, possibly empty, replica set membership."""
    found = decode_members(data)
    assert 0 <= found.set_id < U64
    assert len(found.members) <= MAX_MEMBERS
    for node, address in found.members.items():
        assert 0 < node < U64
        assert isinstance(address, str)
        address.encode()
    assert decode_members(found.encode()) == found


def identity(data: bytes) -> None:
    """Load the input as the node's identity file.

    Either loading fails with an error that names the file, or the identity can be saved and
    reloaded.
    """
    files = MemoryFiles()
    files.contents[FILE_NAME] = bytearray(data)
    try:
        found = NodeIdentity(files, random.Random(1))
    except StartError as error:
        assert FILE_NAME in str(error)
        return
    standing = found.hard_state
    for one in (found.node_id, *found.epoch, standing.formed, standing.left, standing.reached):
        assert 0 <= one < U64
    assert found.node_id
    found.save(boot="another", clean=not standing.clean)
    again = NodeIdentity(files, random.Random(2))
    assert (again.node_id, again.epoch, again.hard_state) == (
        found.node_id,
        found.epoch,
        found.hard_state,
    )

"""Builds the parts of a node that take part in a replica set.

A node has them if it was configured with other members, or has been in a set before:

- the member (:mod:`nuntwist.cluster.member`): elections, replication, membership;
- the connections between nodes (:mod:`nuntwist.net.peer_connections`);
- the status that commands show (:mod:`nuntwist.cluster.status`).
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Protocol
from twisted.logger import Logger

from nuntwist.cluster.election.hard_state import Identity
from nuntwist.cluster.election.kinds import find_election
from nuntwist.cluster.election.states import Timing
from nuntwist.cluster.forwarding.service import ForwardingService
from nuntwist.cluster.full_sync.exchange import StateSwap
from nuntwist.cluster.full_sync.service import FullSync
from nuntwist.cluster.hand_over import LogFailover, hand_over
from nuntwist.cluster.member import Member
from nuntwist.cluster.membership.discovery import Discovery
from nuntwist.cluster.membership.members import SetOptions
from nuntwist.cluster.replication.arbiters import ArbitersOfSet
from nuntwist.cluster.replication.primary_role import PrimaryRole
from nuntwist.cluster.replication.read_index import ReadIndex
from nuntwist.cluster.replication.replica import Replica
from nuntwist.cluster.replication.secondary_role import SecondaryRole
from nuntwist.cluster.replication.state_check import CHECK_SECONDS, StateCheck
from nuntwist.cluster.status import ClusterStatus
from nuntwist.cluster.transport.handshake import Self, peer_key
from nuntwist.cluster.waiting_messages import WaitingMessages
from nuntwist.config import NodeConfig
from nuntwist.errors import StartError
from nuntwist.files import Files
from nuntwist.language.parser import TIMEOUT_MS, Concern
from nuntwist.net.peer_connections import PeerConnections, peer_endpoint
from nuntwist.server.node import Node
from nuntwist.sessions.login_throttle import LoginThrottle

CONNECT_SECONDS = 2
"""The timeout of a connection attempt."""
BOOT_ID = "/proc/sys/kernel/random/boot_id"
"""Linux has another id in this file after each boot."""


@dataclass(frozen=True, slots=True)
class World:
    """The environment of a member, which simulations replace.

    :ivar chance: for nonces, delays and ids.
    :ivar endpoint: gives the endpoint for connections to an address.
    :ivar boot: the id of the current boot of the machine.
    :ivar key: made from the secret of the set.
    :ivar check_every: seconds between two comparisons of the state.
    """

    chance: random.Random
    endpoint: Callable[[str], Any]
    boot: str
    key: bytes
    check_every: float = CHECK_SECONDS


def real_world(config: NodeConfig, reactor: Any) -> World:
    """The environment of a real process."""
    return World(
        random.SystemRandom(),
        lambda address: peer_endpoint(reactor, address, CONNECT_SECONDS),
        _boot_id(),
        peer_key(config.peer_secret),
    )


def replica_of(node: Node) -> Replica:
    """The log and the state of a node, as its set sees them."""
    return Replica(
        *(node.pipeline, node.state, node.catalogue, node.foreign_stamps),
        *(node.info, node.lead),
    )


class ClusterServices:
    """The parts of one node. Their order is the one in which they are told of events: a full sync
    of an earlier epoch ends before the next role begins, and a node stops being primary before it
    follows another.

    :param files: of the data directory.
    :param concern: the write concern of the node; its events follow it.
    :param key: made from the secret of the set.
    :param check_every: seconds between two checks of the state.
    """

    def __init__(
        self,
        member: Member,
        node: Node,
        files: Files,
        concern: Concern,
        key: bytes,
        check_every: float = CHECK_SECONDS,
    ) -> None:
        Discovery(member)
        self.read_index = ReadIndex(member)
        exchange = StateSwap(node.catalogue, node.pipeline, node.foreign_stamps, node.access)
        self.full_sync = FullSync(
            *(member, node.pipeline, node.catalogue, exchange, node.snapshots, files)
        )
        PrimaryRole(member, self.full_sync.sender.offer)
        SecondaryRole(member, self.full_sync)
        LogFailover(member)
        WaitingMessages(member)
        self.comparing = StateCheck(member, node.state, node.pipeline, node.catalogue, check_every)
        self.full_sync.sender.on_sent = self.comparing.forget
        self.forwards = ForwardingService(member, node.pipeline, node.catalogue, key)
        self.arbiters = ArbitersOfSet(member, node.arbitration)
        member.on_in_sync = self._turned
        concerns, journal = node.pipeline.concerns, node.pipeline.journal
        concerns.default = concern
        concerns.read_index = self.read_index.read_index
        if concern.majority:
            journal.majority = True

    def _turned(self, primary: int | None) -> None:
        self.forwards.turned(primary)
        self.arbiters.follow(primary)

    def stop(self) -> None:
        """The node stops."""
        self.read_index.primary_changed()
        self.comparing.stop()
        self.full_sync.stop()
        self.forwards.stop()


class Replicas:
    """The part of a node that is a member of a replica set.

    :param config: of the node.
    :param node: the recovered node.
    :param files: the data directory.
    :param world: the environment; None for that of a real process.
    :ivar comparing: compares the checksum of the state with the other members.
    """

    _log = Logger()

    def __init__(
        self,
        config: NodeConfig,
        node: Node,
        identity: Identity,
        files: Files,
        reactor: Any,
        world: World | None = None,
        following: Replica | None = None,
    ) -> None:
        following = following or replica_of(node)
        world = world or real_world(config, reactor)
        address = node.info.address
        self._node = node
        self._identity = identity
        self._bootstrap = [other for other in config.replicate_addresses if other != address]
        self._asked: set[str] = set()
        _record_start(config, identity, world)
        self.member = _member(config, node, following, identity, reactor, world)
        concern = Concern(config.write_concern == "majority", TIMEOUT_MS)
        self._serving = ClusterServices(
            self.member, node, files, concern, world.key, world.check_every
        )
        self.comparing = self._serving.comparing
        self._connections = _connections(config, self.member, node, reactor, world)
        self.member.on_addresses = self._reach
        self.member.unlinked_peer = self._connections.unlinked_peer
        node.replica_set = ClusterStatus(
            self.member,
            node.oplog,
            self._bootstrap,
            self._ask,
            self._name_of,
            self._serving.full_sync,
            self._serving.comparing,
            self._connections.is_listed,
        )

    def _name_of(self, number: int) -> str:
        database = self._node.catalogue.by_id.get(number)
        return f"number {number}" if database is None else database.name.decode()

    # -- life cycle --------------------------------------------------------------------------

    def start(self) -> None:
        """Take part in the set; before the node listens."""
        self.member.start()

    def connect(self) -> None:
        """Connect to the other members; when the node listens."""
        self._reach()

    def accept_peer(self) -> Protocol | None:
        """The protocol for a connection from another node; None when this node stops."""
        return self._connections.accept()

    def _ask(self, address: str) -> None:
        self._asked.add(address)
        self._reach()

    def _reach(self) -> None:
        member = self.member
        members = {*member.membership.members.values(), *member.learners.values()}
        wanted = {*self._bootstrap, *self._asked, *members} - {member.terms.address}
        self._connections.set_addresses(() if member.withdrawn else sorted(wanted))

    def hand_over(self) -> Deferred[None]:
        """If this node is primary, let another member become primary.

        :return: fires with None when this node may stop.
        """
        return hand_over(self.member)

    def stop(self) -> Deferred[Any]:
        """Leave elections and replication, and close all connections to other nodes.

        :return: fires with None when they are closed.
        """
        self._serving.stop()
        self.member.stop()
        return self._connections.stop()

    def record_stopped(self) -> None:
        """Record that the node was stopped in order, after the log was closed."""
        try:
            self.member.log_integrity.save_durable_index()
            self._identity.note(clean=True)
        except OSError as error:
            self._log.warn(
                "the orderly stop could not be recorded in the data directory: {error}",
                error=str(error),
            )


def make_replicas(
    config: NodeConfig, node: Node, identity: Identity, files: Files, reactor: Any
) -> Replicas | None:
    """Make the parts for a replica set; None for a node alone."""
    following = replica_of(node)
    if not config.replicate_addresses and following.members is None:
        following.be_alone()
        return None
    return Replicas(config, node, identity, files, reactor, following=following)


def _member(
    config: NodeConfig,
    node: Node,
    following: Replica,
    identity: Identity,
    reactor: Any,
    world: World,
) -> Member:
    address = node.info.address
    told_of = {*config.replicate_addresses, address}
    return Member(
        identity,
        following,
        node.oplog,
        reactor,
        Timing(config.election_timeout_ms / 1000.0),
        world.chance,
        node.info.process_id,
        SetOptions(address, len(told_of), config.election_quorum, config.fixed_primary or None),
        find_election("fixed" if config.fixed_primary else config.election),
    )


def _connections(
    config: NodeConfig, member: Member, node: Node, reactor: Any, world: World
) -> PeerConnections:
    timing = member.timing
    return PeerConnections(
        lambda: Self(member.me, member.set_id, member.terms.address, member.run),
        *(world.key, member, member.links, world.endpoint, reactor, world.chance),
        *(timing.beat, 2 * timing.suspicion),
        LoginThrottle(node.limits.failed_logins, reactor.seconds),
    )


def _record_start(config: NodeConfig, identity: Identity, world: World) -> None:
    try:
        identity.note_start(world.boot, config.durability == "disk")
    except OSError as error:
        raise StartError(
            f"The data directory {config.dbs_dir} cannot be written: {error.strerror}."
        ) from None


def _boot_id() -> str:
    """The id of the current boot of the machine; empty if the system has none."""
    try:
        with open(BOOT_ID, encoding="ascii") as file:
            return file.read().strip()
    except OSError:
        return ""

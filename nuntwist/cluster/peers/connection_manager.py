"""The connections between this node and the others of its replica set.

Every node connects to all others, and accepts their connections on its TCP port
(:mod:`nuntwist.net.tcp`). Of two connections between the same nodes the member closes one
(:mod:`nuntwist.cluster.bully.member`). So that it is not made again, an address is left alone while
its node is linked, whichever side has made that connection.

When a stable link is lost, the node reconnects at once, because detecting the loss has taken time
already. Otherwise it retries with exponential backoff and jitter. The duration of an unanswered
attempt counts towards the delay. So behind a firewall that drops all packets, the attempts follow
each other without a pause, and the end of a partition is noticed quickly.

Any client can begin the handshake of a node, so the number of open ones is limited. Wrong secrets
are throttled by address as wrong logins are (:mod:`nuntwist.access.tokens.login_throttle`), but
separately: without ``NUN_CLUSTER_SECRET`` the secret is the password of the administrator.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from twisted.internet import error
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import clientFromString
from twisted.internet.interfaces import IDelayedCall, IStreamClientEndpoint
from twisted.internet.protocol import Factory
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.access.tokens.login_throttle import LoginThrottle
from nuntwist.base.addresses import client_endpoint, in_short, peer_name
from nuntwist.base.clock import IClock
from nuntwist.cluster.peers.connection import (
    CLOSED,
    SILENT,
    TOO_MANY_FAILURES,
    PeerHandler,
    PeerProtocol,
)
from nuntwist.cluster.peers.handshake import (
    ITSELF,
    NOT_THE_SAME_SECRET,
    SAME_SECRET,
    Handshake,
    Peer,
)
from nuntwist.cluster.peers.table import ConnectionTable
from nuntwist.errors import reason_of
from nuntwist.net.connection_limits import LogThrottle
from nuntwist.net.tls import ENDPOINT_ERRORS, VERIFY_FAILED, error_text

_logger = Logger()

FIRST_DELAY: Final = 0.1
"""Seconds until a failed connection is tried again, the first time."""
GROWTH: Final = 1.5
LONGEST_DELAY: Final = 2.0
"""The longest delay: a node that is back may go unnoticed for this time."""
LONGEST_REFUSED: Final = 10.0
"""The longest delay if one of the two nodes refuses the other."""
LASTING_SECONDS: Final = 1.0
"""A link that has lasted this many seconds is reconnected without a delay."""
CHECK_SECONDS: Final = 0.1
"""How often it is checked which addresses have to be connected to."""
MAX_HANDSHAKES: Final = 64
"""Handshakes that other nodes may have begun at once."""
MOST_REASONS: Final = 8
"""Reasons that are logged for one address, until its node is reached."""
REMEDIES: Final = {
    SILENT: "check whether that process hangs",
    "the connection was refused": "check that the node runs and listens there",
    **dict.fromkeys(("timeout", "timed out"), "check the machine and the firewalls"),
    "DNS lookup failed": "check the name",
    NOT_THE_SAME_SECRET: SAME_SECRET,
    TOO_MANY_FAILURES: SAME_SECRET,
    "is spoken here": "stop all nodes, and start them with compatible versions of nuntwist",
    "no line of the handshake": "check that it is the TCP port of a node in a replica set",
    **dict.fromkeys(
        ("links need a certificate", "unknown ca", "unsupported certificate"),
        "give the address as tls:host:port:certificate=FILE:privateKey=FILE, with a certificate of"
        " this node for clients (clientAuth) that an authority in NUN_PEER_CA has signed",
    ),
    "certificate expired": "the certificate of this node has expired: replace it",
    VERIFY_FAILED: (
        "the certificate of the other node has expired, or this node does not trust its authority"
        " (trustRoots= in the address)"
    ),
    "wrong version number": "that port may not speak TLS: leave out tls: in the address",
}
"""What an operator can do, by a part of the reason."""


def remedy_for(reason: str) -> str:
    """What an operator can do about a missing link; empty if that is not known."""
    return next((f": {remedy}" for part, remedy in REMEDIES.items() if part in reason), "")


def peer_endpoint(reactor: Any, address: str, seconds: int) -> IStreamClientEndpoint:
    """The endpoint that connects to the address of a node.

    It has the certificates that the files of the address hold now.

    :param address: see :func:`nuntwist.base.addresses.client_endpoint`.
    :param seconds: how long an attempt may take.
    :raise ValueError: if the address is invalid, or its certificates cannot be used.
    """
    try:
        endpoint: IStreamClientEndpoint
        endpoint = clientFromString(reactor, client_endpoint(address, seconds))
    except ENDPOINT_ERRORS as reason:
        raise ValueError(reason_of(reason) or "trustRoots is no directory") from None
    return endpoint


@dataclass(slots=True, eq=False)
class _Address:
    """An address to connect to.

    :ivar node: the id of the node that answered there last.
    :ivar attempt: fires when the connection is made; None when none is being made.
    :ivar connection: the connection; None if there is none.
    :ivar why_not_connected: why there is no link, while the address accepts connections; only a
        failed attempt to connect shows that it accepts none.
    :ivar refusal: why one of the two nodes has refused the other in the last attempt.
    :ivar logged: the reasons that were logged since the node was reached last.
    """

    name: str
    node: int | None = None
    attempt: Deferred[Any] | None = None
    connection: PeerProtocol | None = None
    why_not_connected: str | None = None
    refusal: str | None = None
    logged: set[str] = field(default_factory=set)
    failures: int = 0
    tried_at: float = 0.0
    established_at: float | None = None
    next_at: float = 0.0

    @property
    def is_own(self) -> bool:
        return self.refusal is not None and self.refusal.endswith(ITSELF)


def _log_refused(count: int, peer: str, why: str) -> None:
    _logger.warn(
        "refused the connection of the node {peer}: {why}{remedy}{more}",
        peer=peer,
        why=why,
        remedy=remedy_for(why),
        more=f" ({count - 1} more since the last such line)" if count > 1 else "",
    )


@dataclass(eq=False)
class ConnectionManager:
    """All connections to other nodes.

    :ivar me: describes this node for the handshake.
    :ivar key: see :func:`nuntwist.cluster.peers.handshake.peer_key`.
    :ivar handler: is told of links and their messages.
    :ivar connections: the nodes that are linked.
    :ivar endpoint_for: gives an IStreamClientEndpoint for an address, or raises ValueError.
    :ivar chance: random numbers for nonces and delays; a real node takes them from the system.
    :ivar beat: as for :class:`~nuntwist.cluster.peers.connection.PeerProtocol`; so are ``silence``
        and ``secrets``.
    """

    me: Peer
    key: bytes
    handler: PeerHandler
    connections: ConnectionTable
    endpoint_for: Callable[[str], IStreamClientEndpoint]
    clock: IClock
    chance: random.Random
    beat: float
    silence: float
    secrets: LoginThrottle | None = None
    _addresses: dict[str, _Address] = field(default_factory=dict)
    _open: dict[PeerProtocol, None] = field(default_factory=dict)
    _handshakes: dict[PeerProtocol, None] = field(default_factory=dict)
    _next_check: IDelayedCall | None = None
    _stopped: list[Deferred[None]] = field(default_factory=list)
    _is_stopped: bool = False

    def __post_init__(self) -> None:
        self._throttle = LogThrottle(self.clock, _log_refused)

    def _make(
        self,
        connecting: bool,
        settled: Callable[[PeerProtocol, str | None], object],
        gone: Callable[[PeerProtocol], object],
    ) -> PeerProtocol:
        connection = PeerProtocol(
            Handshake(self.me, self.key, self.chance, connecting),
            self.handler,
            self.clock,
            self.beat,
            self.silence,
            settled,
            gone,
            self.secrets,
        )
        self._open[connection] = None
        return connection

    def stop(self) -> Deferred[None]:
        """Accept no more connections, make none, and close all.

        :return: fires with None when they are gone.
        """
        stopped: Deferred[None] = Deferred()
        self._stopped.append(stopped)
        self.set_addresses(())
        self._is_stopped = True
        if self._next_check is not None:
            self._next_check.cancel()
            self._next_check = None
        for connection in tuple(self._open):
            connection.close()
        self._fire_if_stopped()
        return stopped

    def _fire_if_stopped(self) -> None:
        if not self._open:
            stopped, self._stopped = self._stopped, []
            for one in stopped:
                one.callback(None)

    # -- connections that other nodes make ---------------------------------------------------

    def accept(self) -> PeerProtocol | None:
        """Make the protocol for the connection of another node; None once it is stopped."""
        if self._is_stopped:
            return None
        if len(self._handshakes) >= MAX_HANDSHAKES:
            next(iter(self._handshakes)).drop("too many handshakes have begun")
        connection = self._make(False, self._accepted, self._gone)
        self._handshakes[connection] = None
        return connection

    def _accepted(self, connection: PeerProtocol, why: str | None) -> None:
        del self._handshakes[connection]
        if why is not None and not why.startswith(CLOSED) and connection.refusal != ITSELF:
            # Throttle these lines, because any client can cause them.
            self._throttle.add(peer_name(connection.transport), why)

    def _gone(self, connection: PeerProtocol) -> None:
        del self._open[connection]
        self._fire_if_stopped()

    # -- connections that this node makes ----------------------------------------------------

    def set_addresses(self, addresses: Collection[str]) -> None:
        if self._is_stopped:
            return
        for name in self._addresses.keys() - set(addresses):
            address = self._addresses.pop(name)
            if address.attempt is not None:
                address.attempt.cancel()
            if address.connection is not None:
                address.connection.close()
        for name in addresses:
            self._addresses.setdefault(name, _Address(name))
        if self._next_check is None:
            self._check()

    def is_listed(self, name: str) -> bool:
        """Whether an address was found to be another one of a node that is linked, or of this node
        itself."""
        address = self._addresses.get(name)
        return address is not None and (address.is_own or self._is_connected(address))

    def is_refused(self, name: str) -> bool:
        """Whether another node runs at an address, and one of the two has refused the last
        connection."""
        address = self._addresses.get(name)
        return address is not None and address.refusal is not None and not address.is_own

    def unconnected_peer(self) -> str | None:
        """An address that accepts connections although there is no link with its node.

        :return: a sentence for the log that names one such address and the reason; None if there
            is no such address.
        """
        for name, address in sorted(self._addresses.items()):
            why = address.why_not_connected
            if why is not None and not address.is_own and not self._is_connected(address):
                return f"{in_short(name)} ({why}{remedy_for(why)})"
        return None

    def _is_connected(self, address: _Address) -> bool:
        if address.node is None:
            address.node = self.connections.at(address.name)
        return address.node is not None and address.node in self.connections

    def _check(self) -> None:
        """Connect to the addresses that have no link, and are due."""
        self._next_check = self.clock.callLater(CHECK_SECONDS, self._check)
        now = self.clock.seconds()
        for address in tuple(self._addresses.values()):
            if self._is_connected(address):
                address.failures, address.next_at = 0, now
                self._reached(address)
            elif now >= address.next_at and address.attempt is None and address.connection is None:
                self._connect(address)

    def _connect(self, address: _Address) -> None:
        address.tried_at = self.clock.seconds()
        factory: Any = Factory()
        factory.noisy = False
        factory.buildProtocol = partial(self._build, address)
        try:
            endpoint = self.endpoint_for(address.name)
        except ValueError as reason:
            # Addresses also come from other nodes, and a wrong one must not stop the others.
            self._failed(address, str(reason))
            return
        attempt: Deferred[Any] = endpoint.connect(factory)
        address.attempt = attempt
        attempt.addBoth(self._attempted, address)

    def _build(self, address: _Address, _: object) -> PeerProtocol:
        settled, lost = partial(self._settled, address), partial(self._lost, address)
        address.connection = connection = self._make(True, settled, lost)
        if address.why_not_connected is None:
            address.why_not_connected = SILENT
        if self._is_connected(address):
            # The other node was faster, perhaps by seconds. Of two links one is closed, and that
            # might be the one in use.
            self.clock.callLater(0, connection.close)
        return connection

    def _attempted(self, reason: PeerProtocol | Failure, address: _Address) -> None:
        address.attempt = None
        if not isinstance(reason, Failure):
            return
        address.refusal = None
        if address.why_not_connected != SILENT or not reason.check(error.TimeoutError):
            # A process that hangs accepts connections only until its queue of them is full.
            address.why_not_connected = None
        if reason.check(error.ConnectionRefusedError):
            self._failed(address, "the connection was refused")
        else:
            self._failed(address, error_text(reason))

    def _settled(self, address: _Address, connection: PeerProtocol, why: str | None) -> None:
        address.refusal = connection.refusal
        if connection.peer is not None:
            address.node, address.established_at = connection.peer.node, self.clock.seconds()
            address.why_not_connected = "the connection was closed"
            self._reached(address)
        else:
            address.why_not_connected = why if connection.accepted else None
            self._failed(address, why or "")

    def _lost(self, address: _Address, connection: PeerProtocol) -> None:
        address.connection, established_at, address.established_at = (
            None,
            address.established_at,
            None,
        )
        if established_at is not None:
            if self.clock.seconds() - established_at < LASTING_SECONDS:
                self._delay(address)
            else:
                address.failures, address.next_at = 0, 0.0
        self._gone(connection)

    def _failed(self, address: _Address, why: str) -> None:
        """There is no link; log why, once."""
        self._delay(address)
        is_expected = self._is_connected(address) or address.name not in self._addresses
        if is_expected or why in address.logged or len(address.logged) >= MOST_REASONS:
            return
        address.logged.add(why)
        if address.is_own:
            _logger.info("{address} is this node's own address", address=in_short(address.name))
            return
        _logger.warn(
            "the node at {address} cannot be reached, and this node keeps trying: {why}{remedy}",
            address=in_short(address.name),
            why=why.rstrip("."),
            remedy=remedy_for(why),
        )

    def _delay(self, address: _Address) -> None:
        """Schedule the next attempt, with jitter because the other node may try at the same
        time."""
        longest = LONGEST_DELAY if address.refusal is None else LONGEST_REFUSED
        # The exponent has a limit, or the float would overflow.
        delay = min(longest, FIRST_DELAY * GROWTH ** min(address.failures, 32))
        address.failures += 1
        jitter = self.chance.uniform(0.5, 1.0)
        earliest = self.clock.seconds() + FIRST_DELAY * jitter
        address.next_at = max(address.tried_at + delay * jitter, earliest)

    def _reached(self, address: _Address) -> None:
        if address.logged:
            _logger.info("the node at {address} is reached again", address=in_short(address.name))
        address.logged.clear()

"""The other nodes of the set, and the connections to them.

There is one connection to each. Both ends of two connections apply the same rules, so they close
the same one:

- If two processes have the same node id, the one that was started first stays. The data directory
  was copied then; or the node was restarted, and the connection of its last process is not closed
  yet. That one soon times out, and the next attempt succeeds.
- If the two nodes have connected to each other, the connection made by the node with the lower id
  stays.
- If one node has made both, the later one stays: that node knows that the first is dead.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Set
from typing import Any, Final, Protocol

from twisted.logger import Logger

from nuntwist.addresses import in_short
from nuntwist.cluster.membership.members import Hello, Membership, SetOptions
from nuntwist.cluster.replication.sender import Progress
from nuntwist.cluster.transport.handshake import Peer

COPY_SECONDS: Final = 5.0
"""A process that is refused for this many seconds is a copy, not a restarted node."""


class Link(Protocol):
    """A connection to another node.

    :ivar heard: when the last data came, in seconds of the clock.
    """

    peer: Peer | None
    connecting: bool
    heard: float

    def send(self, message: Any) -> None:
        """Send a message; it is dropped if the connection is closed."""

    def close(self) -> None:
        """Close the connection."""


class LinkTable(dict[int, Link]):
    """The connections, by the id of the other node.

    :param me: the id of this node.
    :param seconds: monotonic time, in seconds.
    """

    _log = Logger()

    def __init__(self, me: int, seconds: Callable[[], float]) -> None:
        super().__init__()
        self._me = me
        self._seconds = seconds
        # The last refused process of each node id, and since when it is refused.
        self._refused: dict[int, tuple[int, float]] = {}

    def stays(self, node: int, link: Link) -> bool:
        """Whether the existing connection to a node remains, and a new one must be closed."""
        before = self.get(node)
        if before is None or before.peer is None or link.peer is None:
            return False
        if before.peer.run != link.peer.run:
            is_first = before.peer.run < link.peer.run
            if is_first:
                self.refuse(link.peer, before.peer.address, COPY_SECONDS)
            return is_first
        return before.connecting != link.connecting and before.connecting == (self._me < node)

    def refuse(self, copy: Peer, first: str, seconds: float = 0.0) -> None:
        """Log once that a process uses the id of another one.

        :param first: the address of the process that had the id first.
        :param seconds: how long the process must have been refused.
        """
        now = self._seconds()
        run, since = self._refused.get(copy.node, (0, now))
        since = since if run == copy.run else now
        is_due = now >= since + seconds
        self._refused[copy.node] = copy.run, float("inf") if is_due else since
        if is_due:
            self._log.error(
                "node id {node:016x} is in use by {first}, and {second} uses it, too: its data"
                " directory is a copy, so it is refused. Stop the node at {second}, move its data"
                " directory away and start it again; then it joins as a new member",
                node=copy.node,
                first=in_short(first),
                second=in_short(copy.address),
            )

    def node_of(self, link: Link) -> int | None:
        """The node at the other end of a connection; None if the connection was replaced."""
        return next((node for node, held in self.items() if held is link), None)

    def at(self, address: str) -> int | None:
        """The id of the node that announces an address; None if there is none."""
        for node, link in self.items():
            if link.peer is not None and link.peer.address == address:
                return node
        return None


class Peers:
    """The set as one node knows it.

    :param me: the id of this node.
    :param options: the settings of the operator.
    :param clock: IReactorTime.
    :param membership: the members; its ``set_id`` is 0 while there is no set.
    :param on_in_sync: called when ``in_sync_with`` has changed.
    :ivar is_logged: whether the log has that list. A node that joins a set, or creates one, has
        not logged it yet.
    :ivar links: the connections, by node id.
    :ivar hellos: the last ``Hello`` of each connected node, which may be of another set.
    :ivar progress: what this node, as the primary, knows of each secondary.
    :ivar handlers: functions that take the sender and a message, by the class of the message.
    :ivar number: the current epoch, as the election has reported it.
    :ivar primary: the id of its primary; None if there is none.
    :ivar in_sync_with: the primary whose log this node's log continues; its own id if it is the
        primary and takes writes, else None.
    :ivar failed: why this node takes part no longer; None while it does.
    """

    def __init__(
        self,
        me: int,
        options: SetOptions,
        clock: Any,
        membership: Membership,
        on_in_sync: Callable[[], None],
    ) -> None:
        self.me = me
        self.options = options
        self.clock = clock
        self.is_alone = options.is_alone
        self.membership = membership.joined(me, options.address) if self.is_alone else membership
        self.is_logged = True
        self.links = LinkTable(me, clock.seconds)
        self.hellos: dict[int, Hello] = {}
        self.progress: defaultdict[int, Progress] = defaultdict(Progress)
        self.handlers: dict[type, Callable[[int, Any], None]] = {}
        self.number = 0
        self.primary: int | None = None
        self.in_sync_with: int | None = None
        self.failed: str | None = None
        self._on_in_sync = on_in_sync

    @property
    def set_id(self) -> int:
        """The set this node belongs to, or wants to join; 0 for none."""
        return self.membership.set_id

    @property
    def members(self) -> Set[int]:
        """The ids of all members; this node may not be one."""
        return self.membership.members.keys()

    @property
    def is_member(self) -> bool:
        """Whether this node is a member of its set, by its own log."""
        return self.is_logged and self.me in self.membership.members

    @property
    def connected(self) -> set[int]:
        """The ids of the connected nodes of the set."""
        set_id = self.membership.set_id
        return {node for node, hello in self.hellos.items() if hello.set_id == set_id != 0}

    @property
    def learners(self) -> dict[int, str]:
        """The addresses of the nodes that this primary is about to add, by id."""
        return {node: self.address_of(node) for node, one in self.progress.items() if one.learns}

    def send(self, node: int, message: Any) -> None:
        """Send a message to a node; it is dropped if there is no connection."""
        link = self.links.get(node)
        if link is not None:
            link.send(message)

    def address_of(self, node: int) -> str:
        """The address of a node; its id if the address is not known."""
        if node == self.me:
            return self.options.address
        link = self.links.get(node)
        if link is not None and link.peer is not None:
            return link.peer.address
        return self.membership.members.get(node) or f"{node:016x}"

    def names(self, *nodes: int) -> str:
        """The addresses of nodes, for the log."""
        return ", ".join(sorted(in_short(self.address_of(node)) for node in nodes)) or "none"

    def set_in_sync_with(self, node: int | None) -> None:
        """Set ``in_sync_with``, and report a change."""
        if node != self.in_sync_with:
            self.in_sync_with = node
            self._on_in_sync()

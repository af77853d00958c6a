"""Tracks the named sessions of a node, and removes their ephemeral keys after they disconnect.

The *owner* of an ephemeral key is a client plus a node address. If the owner stays disconnected for
the grace period, its node asks the primary to remove the keys. A client that reconnects in time, to
any node, *renews* the keys, which changes only the node in their owner. The primary also removes
the keys of owners on nodes that it cannot reach. A node without a primary therefore closes the
connections that own ephemeral keys, so that those clients reconnect and renew their keys.

A client does not know all that happens to its keys, so its node tells it when keys still need a
renewal, such as those of a function, and which keys a write has removed or replaced.

The periodic check examines each owner on this node. For other nodes it checks only whether they are
reachable, so its cost does not depend on how many clients the other nodes have.

Clients choose their session names, so different users, or clients of different databases, can have
the same name. The id of an owner is therefore ``NAME.IDENTITY@NODE``, so that none of them can
close the connection of another, learn its keys, or remove or prolong them.
"""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from itertools import chain, islice
from typing import Final, override

from twisted.internet.interfaces import IDelayedCall

from nuntwist.base.clock import cancel_timer
from nuntwist.base.lifecycle import NodePart
from nuntwist.base.log_entry import REMOVE, LogEntry
from nuntwist.core.operations.common import selected
from nuntwist.core.operations.key_expiry import Expiry
from nuntwist.core.operations.local_session import LocalSession
from nuntwist.core.pipeline.pipeline import Pipeline
from nuntwist.core.protocol.calls.call import Call, Needs, operation
from nuntwist.core.protocol.calls.requests import MAX_WRITES, session_name
from nuntwist.core.protocol.calls.results import Disowned, RenewalNeeded, Written
from nuntwist.core.sessions.session import Session
from nuntwist.errors import CommandError
from nuntwist.model.access.policy import Action, Principal
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import LIFETIME_PREFIX, StoredDatabase
from nuntwist.model.lifetimes import client_of

NODE_SECONDS: Final = 10.0
"""The seconds, in addition to the grace period, after which the primary removes the ephemeral keys
of the clients of an unreachable node."""
CROWD_SECONDS: Final = 120.0
"""Extra seconds before ephemeral keys are removed while many clients wait for their handshake,
because the owner of the keys may be among them."""
BACK_OFF_SECONDS: Final = 15.0
"""Extra seconds for the owners that are disconnected during a restart or a failover. Their attempts
to connect have failed, so their clients may wait this long before the next one."""
SWEEP_SECONDS: Final = 1.0
NO_PRIMARY: Final = b"this node has no primary, so it cannot keep ephemeral keys"
OTHER_CONNECTION: Final = b"the session has another connection"
SLICE: Final = 2_000
END_COST: Final = 400
"""The cost of removing the ephemeral keys of one session, in units of examining one session. The
periodic check lets other work run after ``SLICE`` such units."""


def _identity_digest(session: Session) -> bytes:
    """Return a digest of a session's database and user. Renewing a token does not change it."""
    principal = session.identity.principal
    fields = (selected(session).name, principal.admin, principal.is_visitor, principal.user)
    return sha256(repr(fields).encode()).hexdigest()[:16].encode()


def _keys_elsewhere(database: StoredDatabase, owner: bytes) -> Iterator[bytes]:
    """Yield the ephemeral keys that the client of an owner id has left at other nodes."""
    lifetimes = database.lifetimes
    for node in lifetimes.by_node:
        earlier = b"%b@%b" % (client_of(owner), node)
        if earlier != owner:
            yield from lifetimes.by_owner.get(earlier, ())


def _may_learn(session: Session, key: bytes) -> bool:
    """Whether a client may be told the name of one of its ephemeral keys. That of a function's key
    can be a secret."""
    policy = session.identity.policy
    try:
        return policy.allows(Action.READ, key) or policy.allows(Action.WRITE, key)
    except CommandError:
        # The rules need the key index, which is still being built.
        return False


def _advance(steps: Iterator[None]) -> bool:
    """Run the next step of some work; return False if the work has ended."""
    try:
        next(steps)
    except StopIteration:
        return False
    return True


@dataclass(eq=False, repr=False)
class Presence(NodePart):
    """Tracks which sessions are connected, and removes the ephemeral keys of those that are gone.

    :param address: the address of this node.
    :param reachable: returns the addresses of the nodes that this primary can reach; None if this
        node is not the primary.
    :param has_primary: returns whether this node is the primary or is connected to the primary.
    """

    _pipeline: Pipeline
    _catalogue: Catalogue
    _expiry: Expiry
    _address: bytes
    _reachable: Callable[[], set[bytes] | None]
    _has_primary: Callable[[], bool]

    def __post_init__(self) -> None:
        self._grace = self._pipeline.limits.presence_grace
        self._without_primary_since: float | None = None
        # Until when the clients that the last restart or failover has disconnected may back off.
        self._awaited_until = -math.inf
        # When this node last became the primary, and its last log index before that.
        self._elected_at = -math.inf
        self._elected_index = 0
        # When its commits were last seen to be stalled.
        self._stalled_at = -math.inf
        # The connected sessions, by the owner id that is stored with their ephemeral keys.
        self._connected: dict[bytes, Session] = {}
        # The ephemeral keys that the present connection of a session has written.
        self._written: dict[Session, set[bytes]] = {}
        # When each session of this node that owns ephemeral keys was found to be disconnected, by
        # owner id. Its keys are removed after a grace period from this time, which
        # `_await_absent_owners` moves into the future.
        self._absent_since: dict[bytes, float] = {}
        # For each unreachable node whose clients own ephemeral keys, when this primary first failed
        # to reach it.
        self._unreachable_since: dict[bytes, float] = {}
        self._timer: IDelayedCall | None = None
        self._has_stopped = False
        self._pipeline.session_manager.closed_listeners.append(self._left)
        self._pipeline.journal.add_reset_listener(self.start)
        self._pipeline.state.entry_listeners.of_keys.append((LIFETIME_PREFIX, self._watch_owners))
        self._pipeline.state.entry_listeners.of_keys.append((LIFETIME_PREFIX, self._on_lifetime))
        self._pipeline.state.entry_listeners.of_epochs.append(self._await_absent_owners)

    @override
    def start(self) -> None:
        self._await_absent_owners()
        self._watch_all_owners()

    @override
    def become_primary(self) -> None:
        self._elected_at = self._pipeline.scheduler.seconds()
        self._elected_index = self._pipeline.journal.index
        self.start()

    def _await_absent_owners(self) -> None:
        """Give the disconnected owners time to return from a restart or a failover."""
        self._awaited_until = self._pipeline.scheduler.seconds() + BACK_OFF_SECONDS
        self._absent_since = dict.fromkeys(self._absent_since, self._awaited_until)

    def _watch_all_owners(self) -> None:
        """Start the periodic check for disconnected owners of ephemeral keys. It repeats every
        ``SWEEP_SECONDS`` while such keys exist."""
        for database in self._catalogue.by_id.values():
            self._watch_owners(database)

    def _watch_owners(self, database: StoredDatabase, *_: object) -> None:
        if database.lifetimes.by_owner:
            self._schedule_sweep()

    def _schedule_sweep(self) -> None:
        if self._timer is None and not self._has_stopped:
            self._timer = self._pipeline.scheduler.call_later(SWEEP_SECONDS, self._sweep)

    def _session_of(self, database: StoredDatabase, owner: bytes) -> Session | None:
        """Return the session with which the client of an owner id uses a database on this node."""
        session = self._connected.get(b"%b@%b" % (client_of(owner), self._address))
        return session if session and session.identity.database is database else None

    def _on_lifetime(self, database: StoredDatabase, entry: LogEntry) -> None:
        """Tell the clients of this node what a log entry has done to their ephemeral keys."""
        key = entry.key.removeprefix(LIFETIME_PREFIX)
        send_notice = self._pipeline.batches.send_notice
        former_owner = database.lifetimes.former_owner
        loser = self._session_of(database, former_owner) if former_owner else None
        if loser is not None and _may_learn(loser, key):
            send_notice(loser, Disowned(key), entry.index)
        lifetime = database.lifetimes.by_key.get(key)
        if lifetime is None or not lifetime.owner:
            return
        session = self._session_of(database, lifetime.owner)
        if session is None:
            return
        if lifetime.node == self._address:
            written = self._written.setdefault(session, set())
            written.add(key)
            owned = database.lifetimes.by_owner[lifetime.owner]
            if len(written) > 2 * len(owned):
                # Forget the removed keys. The amortised cost for each write is constant.
                written.intersection_update(owned)
        elif key in self._written.get(session, ()):
            # Either the client has left this connection, or a write of an earlier connection has
            # arrived late. In the second case the other node would remove the key as abandoned, so
            # the client must reconnect and renew it.
            del self._written[session]
            # Closing commits the batch, which must not happen in the middle of a transaction.
            finish = partial(self._pipeline.session_manager.finish, session, OTHER_CONNECTION)
            self._pipeline.scheduler.call_later(0, finish)
        else:
            send_notice(session, RenewalNeeded(), entry.index)

    @override
    def stop(self) -> None:
        """Stop the periodic check. If this node stays down, the primary removes the ephemeral keys
        of its sessions."""
        self._has_stopped = True
        cancel_timer(self._timer)

    def name(self, session: Session, secret: bytes) -> None:
        """Name a session, and close an earlier connection with the same name, database and user.

        :param secret: the secret session name from the login; empty for none.
        """
        name = session_name(secret)
        owner = session.identity.owner
        was_connected = self._connected.get(owner) is session
        if was_connected:
            self._release(owner)
        # A connection that logs in again with the same session name keeps its owner id, and so its
        # ephemeral keys, even if it selects another database.
        if not was_connected or name != session.identity.name:
            digest = _identity_digest(session) if name else b""
            owner = b"%b.%b@%b" % (name, digest, self._address)
        session.identity.set_name(name, owner)
        if not name:
            return
        before = self._connected.get(owner)
        self._connected[owner] = session
        self._absent_since.pop(owner, None)
        if before is not None:
            # Drop the old connection's queued writes; the client resends them on the new one.
            before.input.clear()
            self._pipeline.session_manager.finish(before, OTHER_CONNECTION)
        if any(_keys_elsewhere(selected(session), owner)):
            self._pipeline.batches.send_notice(session, RenewalNeeded())

    def _release(self, owner: bytes) -> list[StoredDatabase]:
        """Record that an owner of ephemeral keys has disconnected, and return the databases in
        which it has such keys."""
        del self._connected[owner]
        with_keys = self._databases_of(owner)
        if with_keys:
            self._absent_since[owner] = self._pipeline.scheduler.seconds()
        return with_keys

    def _databases_of(self, owner: bytes) -> list[StoredDatabase]:
        databases = self._catalogue.by_id.values()
        return [database for database in databases if owner in database.lifetimes.by_owner]

    def _left(self, session: Session) -> None:
        """Handle a closed session: start the grace period after which its ephemeral keys are
        removed. If the client has closed the session deliberately, remove them at once."""
        self._written.pop(session, None)
        owner = session.identity.owner
        if self._connected.get(owner) is not session:
            return
        for database in self._release(owner):
            if session.status.has_left:
                self._end(database, owner)

    def _sweep(self) -> None:
        def again(outcome: object) -> object:
            self._timer = None
            self._watch_all_owners()
            if self._absent_since or self._unreachable_since:
                # Even if no ephemeral keys are left, one more check is needed to clear
                # `_absent_since` and `_unreachable_since`.
                self._schedule_sweep()
            return outcome

        self._pipeline.scheduler.work(self._check_owners()).addBoth(again)

    def _check_owners(self) -> Iterator[None]:
        """Remove the ephemeral keys of sessions that have been disconnected for the whole grace
        period. This yields regularly, because thousands may have disconnected at once."""
        steps = chain(
            self._close_owners_without_primary(self._pipeline.scheduler.seconds()),
            self._find_absent_owners(),
            self._end_absent_owners(),
            self._end_lost_nodes(),
        )
        while not self._has_stopped and _advance(steps):
            yield None

    def _own_owners(self) -> list[bytes]:
        """Return the ids of this node's sessions that own ephemeral keys, once for each database in
        which they have any."""
        owners: list[bytes] = []
        for database in self._catalogue.by_id.values():
            owners.extend(database.lifetimes.by_node.get(self._address, ()))
        return owners

    def _find_absent_owners(self) -> Iterator[None]:
        """Start the grace period for owners of ephemeral keys that are not connected, but whose
        disconnection was never recorded. Their keys came from a snapshot, or from a write that was
        applied after they left."""
        owners = self._own_owners()
        for start in range(0, len(owners), SLICE):
            if start:
                yield None
            since = max(self._pipeline.scheduler.seconds(), self._awaited_until)
            for owner in owners[start : start + SLICE]:
                if owner not in self._connected:
                    self._absent_since.setdefault(owner, since)

    def _end_absent_owners(self) -> Iterator[None]:
        """Remove the ephemeral keys of this node's disconnected sessions once their grace period is
        over, and stop tracking the sessions that have no such keys left."""
        scheduler = self._pipeline.scheduler
        now = scheduler.seconds()
        node_state = self._pipeline.node_state
        if node_state.commits_stalled:
            self._stalled_at = now
        if node_state.commits_stalled or node_state.is_starting or not self._has_primary():
            self._await_absent_owners()
        # While clients wait in this node's handshake queue, the owner of the keys may be one of
        # them, so extend the grace period.
        grace = self._grace + CROWD_SECONDS * scheduler.keeps_clients_waiting
        work = 0
        for owner in tuple(self._absent_since):
            if work >= SLICE:
                work = 0
                yield None
            work += 1 + len(self._catalogue.by_id)
            since = self._absent_since.get(owner)
            if since is None:
                continue
            databases = self._databases_of(owner)
            if not databases:
                del self._absent_since[owner]
            elif now - since >= grace:
                for database in databases:
                    work += END_COST
                    self._end(database, owner)

    def _end_lost_nodes(self) -> Iterator[None]:
        """On the primary, remove the ephemeral keys of the clients of nodes that have been
        unreachable for too long."""
        now = self._pipeline.scheduler.seconds()
        reachable = self._reachable()
        if reachable is None:
            self._unreachable_since = {}
            return
        unreachable = [
            (database, node)
            for database in self._catalogue.by_id.values()
            for node in database.lifetimes.by_node
            if node != self._address and node not in reachable
        ]
        earlier = self._unreachable_since
        self._unreachable_since = {node: earlier.get(node, now) for _, node in unreachable}
        for database, node in unreachable:
            if now - self._unreachable_since[node] >= self._grace + NODE_SECONDS:
                yield from self._end_node(database, node)

    def _end_node(self, database: StoredDatabase, node: bytes) -> Iterator[None]:
        """Remove the ephemeral keys of an unreachable node's clients, a batch at a time. Stop early
        if the node becomes reachable or the database is dropped."""
        slices = self._expiry.end_node(database, node)
        is_done = False
        while not is_done and self._catalogue.by_id.get(database.number) is database:
            reachable = self._reachable()
            if reachable is None or node in reachable:
                return
            is_done = not _advance(slices)
            yield None

    def _close_owners_without_primary(self, now: float) -> Iterator[None]:
        """If this node has had no primary for ``NODE_SECONDS``, disconnect the owners of ephemeral
        keys, because a primary elsewhere will soon remove those keys. A paused session stays,
        because its client renews the keys when the pause ends."""
        if self._has_primary():
            self._without_primary_since = None
        elif self._without_primary_since is None:
            self._without_primary_since = now
        elif now >= self._without_primary_since + NODE_SECONDS:
            self._without_primary_since = None
            for owner in self._own_owners():
                session = self._connected.get(owner)
                if session is None:
                    continue
                if not (self._pipeline.node_state.clients_paused and session.identity.can_pause):
                    self._pipeline.session_manager.finish(session, NO_PRIMARY)
                    yield None

    def _end(self, database: StoredDatabase, owner: bytes) -> None:
        """Ask the primary to remove the ephemeral keys of the session with the given owner id."""
        local = LocalSession(self._pipeline, "this node")
        # Set the database directly instead of through a login, so that this internal session is not
        # counted in ``$connections``.
        local.session.identity.authenticate(Principal(admin=True))
        local.session.identity.select(database)
        local.send(Call("end_owner", (owner, self._pipeline.journal.index), "end-session"))
        self._pipeline.session_manager.finish(local.session)

    @operation(Needs.ADMIN | Needs.DATABASE, writes=True)
    def end_owner(self, session: Session, owner: bytes, index: int) -> None:
        """Remove the ephemeral keys of a session that has ended. Only nodes call this.

        :param index: the last log index that the session's node had applied when the session ended.
        """
        # A request that was made before a failover or during a stall could overtake the renewal of
        # a client that is back. Its node repeats the request.
        recently = self._pipeline.scheduler.seconds() - self._grace
        is_before_failover = self._elected_at > recently and index <= self._elected_index
        if not (is_before_failover or self._stalled_at > recently):
            self._expiry.end_owner(selected(session), owner, index)

    @operation(Needs.DATABASE, writes=True)
    def renew(self, session: Session) -> Written:
        """Move up to ``MAX_WRITES`` ephemeral keys of a session to its present node. This changes
        no data, so it needs no right and counts towards no rate.

        :return: a result with one value: whether more keys are left.
        """
        database = selected(session)
        owner = session.identity.owner
        for key in list(islice(_keys_elsewhere(database, owner), MAX_WRITES)):
            entry = database.find(key)
            lifetime = database.lifetimes.of(entry)
            if entry is None or lifetime is None:
                # The key has been overwritten, so only its outdated lifetime is left.
                self._pipeline.state.change(database, REMOVE, LIFETIME_PREFIX + key)
            else:
                self._pipeline.state.set_lifetime(database, entry, lifetime.expires, owner)
        return Written(None, (str(any(_keys_elsewhere(database, owner))).lower(),))

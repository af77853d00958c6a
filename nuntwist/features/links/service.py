"""Runs all links of a node while it is primary, both outgoing and incoming ones.

Each database stores its link configuration in hidden keys. :meth:`Links.review` reconciles the
running links with them after each admin command and once a second; a node without linked databases
has no timer. The review also starts background cleanup of expired conflicting values, redundant
per-key version vectors, old tombstones, and the hidden keys of unlinked databases.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice
from typing import Final, override

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
lazy from prometheus_client.core import Metric

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.base.lifecycle import FeaturePart
from nuntwist.base.log_entry import IN_RESOLUTION, REMOVE, stamp_milliseconds
from nuntwist.base.metrics import Counters
from nuntwist.core.pipeline.batches import Batches
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.core.protocol.calls.results import NamedEvent
from nuntwist.core.sessions.session import Session
from nuntwist.errors import LINKED_FILES, SORTING, CommandError, ErrorKind
from nuntwist.features.links.dialer import Dial, Dialer
from nuntwist.features.links.exchange import Exchange, LinkParts, agreed_lineage_id, check_room
from nuntwist.features.links.messages import LinkEnded, SiteHello, decode, malformed, parse_frame
from nuntwist.features.links.metrics import link_metrics
from nuntwist.features.links.results import LinkReport, LinksReport
from nuntwist.features.links.site import SHARED, Site, is_empty, record_of
from nuntwist.features.links.status import LinkStatus
from nuntwist.features.links.tombstones import TombstoneLimit, drop_old_tombstones
from nuntwist.model.access.policy import Action
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import StoredDatabase
from nuntwist.model.link_state import LAG_PREFIX, LINEAGE_KEY, LINK_PREFIX, PEER_PREFIX
from nuntwist.model.versions import version_of

REVIEW_SECONDS: Final = 1.0
STORED_LAG_SECONDS: Final = 1.0
"""While a link is connected, its lag is written to the database only if it exceeds this value, so
that a healthy link adds no log entries."""
HORIZON_CHECK_SECONDS: Final = 3_600.0
"""The interval between searches for tombstones that are old enough to be deleted."""
AT_ONCE: Final = 200
"""The number of keys that background cleanup handles per reactor iteration."""
REPLACED: Final = (
    "the site has connected again; if this repeats, it has two links to the same site, or two nodes"
    " run on copies of one data directory"
)
STOPPING: Final = "the node is stopping"
NO_RIGHT: Final = "a link needs a user with the right s on all keys: set-permissions USER s *"


@dataclass(eq=False)
class _Linked:
    """The run-time state of one linked database.

    :ivar dialers: the outgoing links, by their URLs.
    :ivar callers: the status of each incoming link, by the id of the other site.
    :ivar horizon_due: the monotonic time of the next search for old tombstones.
    """

    site: Site
    tombstones: TombstoneLimit
    dialers: dict[str, Dialer] = field(default_factory=dict)
    callers: dict[str, LinkStatus] = field(default_factory=dict)
    horizon_due: float = 0.0

    @property
    def outgoing(self) -> list[LinkStatus]:
        """The status of each link that this site dials."""
        return [dialer.status for dialer in self.dialers.values()]

    @property
    def incoming(self) -> list[LinkStatus]:
        """The status of each link with which another site has logged in here."""
        return [caller for caller in self.callers.values() if caller.user]


@dataclass(eq=False)
class Links(FeaturePart):
    """The links of a node.

    :param unseal: decrypts the stored token of an outgoing link.
    """

    parts: LinkParts
    catalogue: Catalogue
    state: StateMachine
    batches: Batches
    counters: Counters
    dial: Dial
    unseal: Callable[[bytes], Deferred[bytes | None]]
    clock: IClock
    _linked: dict[StoredDatabase, _Linked] = field(default_factory=dict)
    _exchanges: dict[Session, Exchange] = field(default_factory=dict)
    _busy: set[StoredDatabase] = field(default_factory=set)
    _timer: IDelayedCall | None = None
    _has_stopped: bool = False
    _suspended: str | None = None
    _original_sites: frozenset[str] = frozenset()

    def restrict(self, suspended: str | None, original_sites: frozenset[str]) -> None:
        """Keep a copied node from using the links of its original, from the next review on.

        :param suspended: why no link may connect; None if links may.
        :param original_sites: the databases with these site ids are unlinked.
        """
        self._suspended = suspended and f"links are suspended: {suspended}"
        self._original_sites = original_sites

    @override
    def become_primary(self) -> None:
        """Start the links. Call this when the node becomes primary, before it logs anything."""
        self.parts.sites.become_primary()
        self.review()

    @override
    def stop(self) -> None:
        """Close all links, because the node is shutting down."""
        self._has_stopped = True
        for exchange in tuple(self._exchanges.values()):
            exchange.end(LinkEnded(STOPPING))
        self.review()

    def review(self) -> None:
        """Start and stop links so that they match the stored configuration, and check timeouts."""
        cancel_timer(self._timer)
        leads = self.parts.node_state.is_primary and not self._has_stopped
        wanted = {
            database: None
            for database in self.catalogue.by_name.values()
            if database.links and leads
        }
        for database, linked in tuple(self._linked.items()):
            if database not in wanted or not self.parts.sites.is_current(linked.site):
                self._close(database)
        dialers = (dialer for linked in self._linked.values() for dialer in linked.dialers.values())
        for exchange in [*self._exchanges.values(), *(dialer.exchange for dialer in dialers)]:
            if exchange is not None:
                exchange.check()
        if self.parts.node_state.accepts_writes:
            for database in wanted:
                self._serve(database)
        if wanted:
            self._timer = self.parts.scheduler.call_later(REVIEW_SECONDS, self.review)

    def _close(self, database: StoredDatabase) -> None:
        for dialer in self._linked.pop(database).dialers.values():
            dialer.stop()

    def _serve(self, database: StoredDatabase) -> None:
        site = self.parts.sites.of(database)
        if site is not None and site.links.site in self._original_sites:
            self._unlink(site)
            site = None
        if site is None:
            self._work(database, self._remove_link_state(database))
            return
        if database not in self._linked:
            self._linked[database] = _Linked(site, TombstoneLimit(site, self.counters))
        linked = self._linked[database]
        links = site.links
        for name, dialer in tuple(linked.dialers.items()):
            if links.dials.get(name) != dialer.stored:
                linked.dialers.pop(name).stop()
        for name, stored in links.dials.items():
            if name not in linked.dialers and not self._suspended:
                user, _, sealed = stored.partition(b" ")
                status = self._status(database, name, user.decode())
                token = self.unseal(sealed)
                linked.dialers[name] = Dialer(
                    parts=self.parts,
                    dial=self.dial,
                    site=site,
                    status=status,
                    stored=stored,
                    token=token,
                )
        for name in sorted(links.peers.keys() - linked.callers.keys()):
            linked.callers[name] = self._status(database, name, site.peer(name).user)
        if not self._suspended:
            self._store_lags(linked)
        now = self.parts.scheduler.seconds()
        for status in (*linked.callers.values(), *linked.outgoing):
            status.interrupted.review(now, status.is_connected)
        if links.due and links.due[0][0] <= self.clock.wall() * 1e3:
            self._work(database, site.expire_due(self.clock.wall()))
        if database in self._busy:
            return
        if now >= linked.horizon_due:
            linked.horizon_due = now + HORIZON_CHECK_SECONDS
            sweep = drop_old_tombstones(site, self.clock.wall())
            self._work(database, chain(self._store_deadlines(site), sweep))
        elif linked.tombstones.is_due:
            self._work(database, linked.tombstones.enforce())
        elif site.has_stale_contexts and (links.contexts or links.context_only):
            site.has_stale_contexts = False
            self._work(database, site.drop_contexts())

    def _status(self, database: StoredDatabase, name: str, user: str) -> LinkStatus:
        since = database.links.lags.get(name) if database.links else None
        status = LinkStatus(database.name.decode(), name, self.clock, self.counters, since)
        status.user = user
        return status

    def _store_lags(self, linked: _Linked) -> None:
        """Store the time since which each link has lagged, so that the lag survives a failover."""
        site = linked.site
        statuses = linked.outgoing + linked.incoming
        for status in statuses:
            status.on_lag = partial(self._store_lag, site, status)
            status.on_lag()
        for name in sorted(site.links.lags.keys() - {status.name for status in statuses}):
            site.store(LAG_PREFIX + name.encode(), None)

    def _store_lag(self, site: Site, status: LinkStatus) -> None:
        since = status.behind_since
        key = LAG_PREFIX + status.name.encode()
        is_healthy = status.is_connected and status.lag < STORED_LAG_SECONDS
        stored = None if since is None or is_healthy else b"%d" % max(0, round(since * 1e3))
        if stored != site.database.value(key):
            site.store(key, stored)

    # -- background work -------------------------------------------------------------------------

    def _work(self, database: StoredDatabase, steps: Iterator[None]) -> None:
        """Run background work in small steps, unless other work is already running for the
        database. If the log refuses writes, the work is abandoned, and a later call of
        :meth:`review` starts it again."""
        journal = self.parts.journal
        linked = self._linked.get(database)

        def may_go_on() -> bool:
            is_there = self.catalogue.by_id.get(database.number) is database
            is_same = linked is None or self.parts.sites.is_current(linked.site)
            return is_there and is_same and journal.epoch == epoch and not self._has_stopped

        def slices() -> Iterator[None]:
            try:
                while may_go_on() and self.parts.node_state.accepts_writes:
                    if len(list(islice(steps, AT_ONCE))) < AT_ONCE:
                        return
                    yield None
                if linked is not None:
                    linked.site.has_stale_contexts = True
            finally:
                self._busy.remove(database)

        if database not in self._busy:
            epoch = journal.epoch
            self._busy.add(database)
            self.parts.scheduler.work(slices())

    def _store_deadlines(self, site: Site) -> Iterator[None]:
        """Store the expiry times of the values that lost a conflict, because release 1.0.0 did not
        store them. Yields after each key."""
        for key in tuple(site.links.conflicts):
            site.store_deadline(key, record_of(site.database, key).entries)
            yield None

    def _remove_link_state(self, database: StoredDatabase) -> Iterator[None]:
        """Remove the hidden link keys of a database that was unlinked. Yields after each key."""
        for key in tuple(database.conflicts):
            # Remove the conflict keys through which arbiters see concurrent values of other sites.
            # Skip a key that is locked for arbitration, because its conflict keys come from writes
            # at this site.
            if version_of(database.find(key)) != IN_RESOLUTION:
                for offer in tuple(database.conflicts.get(key, ())):
                    self.state.change(database, REMOVE, offer)
            yield None
        for shard in database.shards:
            for entry in tuple(shard.values()):
                if entry.value is not None and entry.key.startswith(LINK_PREFIX):
                    self.state.change(database, REMOVE, entry.key)
                # Check before yielding: the database may be linked again during the pause, and the
                # new link keys must not be removed.
                if database.links is None:
                    return
                yield None

    # -- joining and leaving ---------------------------------------------------------------------

    def site_or_hello(self, database: StoredDatabase) -> tuple[Site | None, SiteHello]:
        """Return the replication state of a database (None if it is not linked yet), and the
        ``hello`` message with which its handshake begins.

        :raise CommandError: if the database cannot be linked now.
        """
        sites = self.parts.sites
        limit = self.parts.limit
        if (error := self.parts.node_state.write_error) is not None:
            raise CommandError(error)
        if self._has_stopped:
            raise CommandError(STOPPING.encode(), ErrorKind.UNAVAILABLE)
        if self._suspended:
            raise CommandError(self._suspended.encode(), ErrorKind.UNAVAILABLE)
        if (site := sites.of(database)) is not None:
            return site, SiteHello(
                site.links.site, site.links.lineage_id, site.links.is_open, limit
            )
        if database is self.catalogue.admin:
            raise CommandError(b"$admin cannot be linked")
        if (rules := rules_of(database)) is not None and rules.has_files:
            raise CommandError(LINKED_FILES)
        if database.links is not None:
            text = b"the database is still removing its old links: try again soon"
            raise CommandError(text, ErrorKind.UNAVAILABLE)
        if self.parts.indexes.when_sorted(database) is not None:
            raise CommandError(SORTING)
        return None, SiteHello(sites.new_id(), sites.new_id(), is_empty(database), limit)

    def forget_caller(self, site: Site, name: str) -> None:
        """Forget how far another site's log was merged, and close its incoming connection, if any.

        :raise CommandError: if the node refuses writes.
        """
        site.store(PEER_PREFIX + name.encode(), None)
        for exchange in tuple(self._exchanges.values()):
            if exchange.site is site and exchange.status.name == name:
                exchange.end(LinkEnded("an admin has removed the link", is_refusal=True))
        if site.database in self._linked:
            self._linked[site.database].callers.pop(name, None)

    def leave(self, site: Site) -> None:
        """Unlink a database from all sites. Its hidden link keys are removed in the background.

        :raise CommandError: if the node refuses writes.
        """
        self._unlink(site)
        self.review()

    def _unlink(self, site: Site) -> None:
        site.store(LINEAGE_KEY, None)
        self.parts.sites.forget(site.database.number)

    # -- sites that dial in ----------------------------------------------------------------------

    def receive(self, session: Session, database: StoredDatabase, text: str) -> None:
        """Handle a frame of an incoming link. The first frame of a session starts the replication.

        :raise CommandError: if the session lacks the right to link, or the link is refused.
        """
        exchange = self._exchanges.get(session)
        if not _may_link(session):
            raise CommandError(NO_RIGHT.encode(), ErrorKind.FORBIDDEN)
        if exchange is not None:
            exchange.received(text)
            return
        try:
            self._accept(session, database, text)
        except LinkEnded as error:
            self.counters.link_failures += 1
            kind = ErrorKind.CONFLICT if error.is_refusal else ErrorKind.UNAVAILABLE
            raise CommandError(str(error).encode(), kind) from None

    def _accept(self, session: Session, database: StoredDatabase, text: str) -> None:
        site, mine = self.site_or_hello(database)
        word, payload = parse_frame(text)
        if word in ("start", "begin", "piece", "end", "ack", "refused"):
            raise LinkEnded("the exchange has ended")
        if word != "hello":
            raise malformed("it is not a frame of the link protocol")
        theirs = decode(payload, SiteHello)
        lineage_id = agreed_lineage_id(mine, theirs)
        site = site or self.parts.sites.join(database, lineage_id, mine.site)
        self.review()
        user = session.identity.principal.name or ""
        callers = self._linked[database].callers
        check_room(callers, theirs.site)
        status = callers.setdefault(theirs.site, self._status(database, theirs.site, user))
        status.user = user
        for older in [other for other in self._exchanges.values() if other.status is status]:
            older.end(LinkEnded(REPLACED, is_refusal=True))

        def send(text: str) -> None:
            if not _may_link(session):
                raise LinkEnded(NO_RIGHT, is_refusal=True)
            self.batches.send_notice(session, NamedEvent("link", text))

        def ended(reason: LinkEnded) -> None:
            del self._exchanges[session]
            if not self._has_stopped:
                status.failed(str(reason))
            # After a refusal, leave the connection open so that the other site can read the reason.
            # That site then closes it.
            if not (reason.is_refusal or session.status.closed):
                self.parts.scheduler.call_later(0.0, session.connection.abort, "link ended")

        exchange = self._exchanges[session] = Exchange(self.parts, site, status, send, user)
        exchange.ended.addCallback(ended)
        exchange.received(text)
        exchange.start()

    def session_left(self, session: Session, database: StoredDatabase) -> None:
        """End the incoming link of a session that has switched databases or disconnected."""
        if (exchange := self._exchanges.get(session)) is not None:
            exchange.end(LinkEnded("the other site has disconnected"))

    # -- reports ---------------------------------------------------------------------------------

    def report(self, database: StoredDatabase) -> LinksReport:
        """Describe the links of a database. Only the primary knows their status."""
        name = database.name.decode()
        links = database.links
        linked = self._linked.get(database)
        if links is None or not links.lineage_id:
            return LinksReport(database=name, family=None, site=None, conflicts=0, links=[])
        reports = []
        node_state = self.parts.node_state
        problem = self._suspended
        if linked is not None:
            reports += [_describe(database, status, "out") for status in linked.outgoing]
            reports += [_describe(database, status, "in") for status in linked.incoming]
        elif node_state.is_primary and node_state.write_error is not None:
            # The log has refused writes ever since this node became primary, so no link was
            # started. Report that as the problem of each outgoing link.
            problem = node_state.write_error.message.decode()
        if problem is not None:
            for urls, stored in links.dials.items():
                user = stored.partition(b" ")[0].decode()
                now = self.clock.wall()
                lag = round(max(0.0, now - links.lags.get(urls, now)), 3)
                reports.append(
                    LinkReport(
                        name=urls,
                        direction="out",
                        user=user,
                        connected=False,
                        last_contact=None,
                        lag=lag,
                        problem=problem,
                    )
                )
        return LinksReport(
            database=name,
            family=links.lineage_id,
            site=links.site,
            conflicts=len(links.conflicts),
            links=reports,
        )

    @override
    def metrics(self) -> Iterable[Metric]:
        return link_metrics(self.reports())

    def reports(self) -> list[LinksReport]:
        """Describe the links of all linked databases."""
        return [
            self.report(database) for database in self.catalogue.by_name.values() if database.links
        ]


def _may_link(session: Session) -> bool:
    """Whether a session was explicitly granted the right to link. The token of a database does not
    include this right, because a link bypasses rules, validators and quotas."""
    policy = session.identity.policy
    principal = session.identity.principal
    if principal.is_visitor or principal.user is None or (policy.text is None and not policy.admin):
        return False
    return policy.ranges(Action.SYNC, b"*") == (SHARED, True)


def _describe(database: StoredDatabase, status: LinkStatus, direction: str) -> LinkReport:
    contact = status.last_contact
    stored = database.find(PEER_PREFIX + (status.site or status.name).encode())
    if contact is None and stored is not None:
        contact = stamp_milliseconds(stored.stamp) / 1e3
    lag = round(status.lag, 3)
    connected = status.is_connected
    # Omit the clock skew of a disconnected link, because the measurement may be outdated.
    skew = round(status.clock_skew, 3) if connected and status.clock_skew is not None else None
    return LinkReport(
        name=status.name,
        direction=direction,
        user=status.user,
        connected=connected,
        last_contact=contact,
        lag=lag,
        problem=status.problem,
        clock_skew=skew,
    )

"""Checks that no site shows a value before the changes of rights that preceded it at its source.

Rights are keys that the rules look up, such as members and bans. All keys share a prefix and the
documents sort first, so a sync in key order would fail the check. Each key is set once and removed
at most once, because the guarantee does not cover a right that is granted again.
"""

import random
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from nuntwist.base.log_entry import Epoch
from nuntwist.client.requests import PendingRequest, RequestKind
from nuntwist.client.values import encode
from nuntwist.core.protocol.calls import requests
from nuntwist.core.protocol.calls.results import Written
from nuntwist.model.access.rules.parser import stored_form, text_of
from nuntwist.model.database import RULES_KEY, StoredDatabase
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.clients.host import Host
from tests.simulation.node import SimulatedNode
from tests.simulation.sites.site import Site, database_of, is_leading

RULES: Final = """
[keys."org/{org}/articles/{id}"]
list = "exists org/{org}/members/{me} and not exists org/{org}/kicked/{me}"
[keys."org/{org}/cards/{id}"]
read = "exists org/{org}/members/{me} and exists org/{org}/cards/{id}"
"""
DOCUMENT, CARD, BAN, MEMBER = (
    f"org/1/{one}/" for one in ("articles", "cards", "kicked", "members")
)
FIRST_PLACE: Final = 200
"""The first client's number in the simulated network."""


class Change(NamedTuple):
    """A write of a key that access rules depend on, such as a membership or a ban, with its
    position in the log of its site."""

    key: str
    is_removal: bool
    epoch: Epoch
    at: int


class Rights:
    """Writes members, bans and documents at all sites, and checks each primary after each step.

    :ivar keys: all keys that were written.
    """

    def __init__(
        self, sites: Sequence[Site], rng: random.Random, trace: Callable[[str], None]
    ) -> None:
        self._sites, self._rng, self._trace = sites, rng, trace
        self._hosts = [Host(s, FIRST_PLACE + s.number, rng, "", lambda _: None) for s in sites]
        self.keys: list[str] = []
        self._changes: dict[Site, list[Change]] = {site: [] for site in sites}
        # Maps each key to the earlier changes of rights (such as memberships and bans) that a site
        # must have applied before it shows the key.
        self._earlier: dict[str, list[Change]] = {}
        self._removed: set[str] = set()
        self._set_twice: set[str] = set()
        self._checked: dict[SimulatedNode, tuple[Epoch, int]] = {}

    def start(self) -> None:
        """Add ``RULES`` to the access rules of each site, and connect the clients."""
        for site, host in zip(self._sites, self._hosts, strict=True):
            primary = site.primary()
            assert primary is not None
            primary.process.run(_add_rules, primary)
            site.on_start = _both(site.on_start, partial(self._observe, site))
            site.on_step = _both(site.on_step, self._check)
            for node in site.nodes:
                self._observe(site, node)
            host.core.start()

    def write_during(self, seconds: float, count: int) -> None:
        """Schedule ``count`` bursts of writes at random times, most of them at one site."""
        busy = self._rng.choice(self._sites)
        for _ in range(count):
            site = self._rng.choice((busy, busy, self._rng.choice(self._sites)))
            site.network.clock.callLater(self._rng.uniform(0.0, seconds), self._burst, site)

    def _burst(self, site: Site) -> None:
        host, primary, rng = self._hosts[site.number], site.primary(), self._rng
        if host.core.status != "online" or primary is None:
            return
        database = database_of(primary)
        members = [key for key in self.keys if key.startswith(MEMBER) and _has(database, key)]
        writes: list[tuple[str, dict[str, Any]]] = []
        if members and rng.random() < 0.5:
            writes.append(("remove", {"key": rng.choice(members)}))
        kinds = [] if writes else [rng.choice((MEMBER, MEMBER, BAN))]
        for kind in kinds + rng.choices((DOCUMENT, DOCUMENT, CARD), k=rng.randrange(4)):
            self.keys.append(f"{kind}{len(self.keys)}")
            writes.append(("set", {"key": self.keys[-1], "value": encode(1)}))
        for method, params in writes:
            host.core.submit(
                PendingRequest(method, params, RequestKind.UNNUMBERED, lambda outcome: None)
            )

    def _observe(self, site: Site, node: SimulatedNode) -> None:
        writer: Any = node.core.writer
        writer.write = partial(self._write, site, node, writer.write)

    def _write(
        self,
        site: Site,
        node: SimulatedNode,
        usual: Callable[..., object],
        author: object,
        database: StoredDatabase,
        asked: Sequence[requests.Write],
    ) -> object:
        key, journal = asked[0].key.decode(), node.core.journal
        had, outcome = _has(database, key), usual(author, database, asked)
        if not (key.startswith("org/") and isinstance(outcome, Written)):
            return outcome
        self._trace(f"node {node.place} writes {asked[0].kind} {key}")
        is_removal = asked[0].kind == "remove"
        if is_removal:
            self._removed.add(key)
        elif key in self._earlier:
            # The key is set a second time, because a secondary has forwarded the write again after
            # a failover lost it. ``_check`` skips such keys, because it cannot tell which of the
            # two writes a site has received.
            self._set_twice.add(key)
        else:
            changes = self._changes[site]
            self._earlier[key] = [change for change in changes if _is_due(key, change, node)]
        if not key.startswith(DOCUMENT) and (had or not is_removal):
            self._changes[site].append(Change(key, is_removal, journal.epoch, journal.index))
        return outcome

    def _check(self, node: SimulatedNode) -> None:
        journal = node.core.journal
        if not is_leading(node) or self._checked.get(node) == (journal.epoch, journal.index):
            return
        self._checked[node] = journal.epoch, journal.index
        database = database_of(node)
        shown = {key for key in self.keys if _has(database, key)}
        for key in sorted(shown - self._set_twice):
            for one in self._earlier[key]:
                if one.is_removal:
                    is_missing = one.key in shown and one.key not in self._set_twice
                else:
                    is_missing = one.key not in shown and one.key not in self._removed
                if is_missing:
                    raise Violation(f"a value came early: node {node.place} has {key}, not {one}")


def _is_due(key: str, change: Change, node: SimulatedNode) -> bool:
    """Whether every site must apply a change of rights before it shows ``key``, which ``node`` is
    writing now."""
    journal = node.core.journal
    is_there = change.at <= journal.index and journal.oplog.epoch_at(change.at) == change.epoch
    is_ban = change.key.startswith(BAN) and not key.startswith(BAN)
    is_ahead = key.startswith(DOCUMENT) or change.is_removal or is_ban
    return is_ahead and (is_there or change.epoch == journal.epoch)


def _has(database: StoredDatabase | None, key: str) -> bool:
    return database is not None and database.value(key.encode()) is not None


def _add_rules(primary: SimulatedNode) -> None:
    database = database_of(primary)
    assert database is not None
    site = primary.node.links.parts.sites.of(database)
    assert site is not None
    site.store(RULES_KEY, stored_form((text_of(database) or "") + RULES))


def _both(*calls: Callable[[SimulatedNode], None]) -> Callable[[SimulatedNode], None]:
    def call_all(node: SimulatedNode) -> None:
        for call in calls:
            call(node)

    return call_all

"""Checks counted fields in linked databases, with a board of cards that users vote for.

At each site, the field ``votes`` of a card must equal the number of its vote keys, and an update of
that field must not count as a new write of the card. Clients at all sites write cards and votes,
some with a TTL, and some votes are ephemeral. Each write of a card has a unique number, so a card's
value shows which write it came from.
"""

import json
import random
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from nuntwist.base.log_entry import Epoch
from nuntwist.client.requests import PendingRequest, RequestKind
from nuntwist.client.values import encode
from nuntwist.core.protocol.calls import requests
from nuntwist.features.links.crdt import CrdtEntry
from nuntwist.features.links.site import record_of
from nuntwist.model.access.rules.parser import stored_form, text_of
from nuntwist.model.database import RULES_KEY, StoredDatabase
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.clients.host import Host
from tests.simulation.node import SimulatedNode
from tests.simulation.sites.observer import is_ephemeral
from tests.simulation.sites.site import Site, database_of, is_leading

RULES: Final = """
[keys."cards/{id}"]
counts.votes = "votes/{id}/*"
[keys."votes/{card}/{user}"]
"""
VOTERS: Final = 4
FIRST_PLACE: Final = 400
"""The first client's number in the simulated network."""


class Board:
    """Writes cards and votes at all sites, and checks each node after each step."""

    def __init__(
        self, sites: Sequence[Site], rng: random.Random, trace: Callable[[str], None]
    ) -> None:
        self._sites, self._rng, self._trace = sites, rng, trace
        self._hosts = [Host(s, FIRST_PLACE + s.number, rng, "", lambda _: None) for s in sites]
        self._votes = {
            f"cards/{card}": [f"votes/{card}/{user}" for user in range(VOTERS)]
            for card in range(rng.choice((1, 2, 4)))
        }
        self._numbers = 0
        # Maps the id (replica id, log index) of each write of a card to the unique number that the
        # client put into the card.
        self._written: dict[tuple[str, int], int] = {}
        self._checked: dict[SimulatedNode, tuple[Epoch, int]] = {}

    def start(self) -> None:
        """Add ``RULES`` to the access rules of each site, and connect the clients."""
        for site, host in zip(self._sites, self._hosts, strict=True):
            primary = site.primary()
            assert primary is not None
            primary.process.run(_add_rules, primary)
            site.on_start = partial(_call_both, site.on_start, self._observe)
            site.on_step = partial(_call_both, site.on_step, self._check)
            for node in site.nodes:
                self._observe(node)
            host.core.start()

    def write_during(self, seconds: float, count: int) -> None:
        """Schedule ``count`` writes at random times within ``seconds``."""
        for host in self._rng.choices(self._hosts, k=count):
            host.process.callLater(self._rng.uniform(0.0, seconds), self._submit, host)

    def check_end(self, databases: Sequence[StoredDatabase]) -> None:
        """Check that all sites store the same writes for each card and each non-ephemeral vote."""
        keys = [key for card, votes in self._votes.items() for key in (card, *votes)]
        held = [{key: set(_entries(database, key)) for key in keys} for database in databases]
        for key in keys:
            if any(site[key] != held[0][key] for site in held):
                raise Violation(f"the sites differ in {key}: {[site[key] for site in held]}")

    def _submit(self, host: Host) -> None:
        rng, card = self._rng, self._rng.choice(list(self._votes))
        is_card = rng.random() < 0.35
        params: dict[str, Any] = {"key": card if is_card else rng.choice(self._votes[card])}
        method = "remove" if rng.random() < (0.15 if is_card else 0.35) else "set"
        if method == "set":
            self._numbers += 1
            params["value"] = encode({"number": self._numbers} if is_card else True)
            if rng.random() < 0.2:
                params["ttl_ms"] = rng.randrange(50, 2_000)
            elif not is_card and rng.random() < 0.15:
                params["ephemeral"] = True
        if host.core.status == "online":
            host.core.submit(
                PendingRequest(method, params, RequestKind.UNNUMBERED, lambda outcome: None)
            )

    def _observe(self, node: SimulatedNode) -> None:
        writer: Any = node.core.writer
        writer.write = partial(self._write, node, writer.write)

    def _write(
        self,
        node: SimulatedNode,
        usual: Callable[..., object],
        author: object,
        database: StoredDatabase,
        asked: Sequence[requests.Write],
    ) -> object:
        key, write = asked[0].key.decode(), asked[0]
        if not key.startswith(("cards/", "votes/")):
            return usual(author, database, asked)
        card = f"cards/{key.split('/')[1]}"
        before, outcome = _entries(database, card), usual(author, database, asked)
        after = _entries(database, card)
        self._trace(f"node {node.place} writes {write.kind} {key}, and has {after}")
        if key != card and after != before:
            raise Violation(f"a recount is a write: {card} had {before}, and has {after}")
        if key == card and write.source != "node" and write.value and after != before:
            (entry,) = after
            self._written[entry.replica_id, entry.index] = json.loads(write.value)["number"]
        return outcome

    def _check(self, node: SimulatedNode) -> None:
        journal, database = node.core.journal, database_of(node)
        at = journal.epoch, journal.index
        if database is None or not is_leading(node) or self._checked.get(node) == at:
            return
        self._checked[node] = at
        for card, votes in self._votes.items():
            entries = _entries(database, card)
            for entry in entries:
                number = self._written.get((entry.replica_id, entry.index))
                if json.loads(entry.value or b"") != {"number": number}:
                    raise Violation(f"no client has written {entry}: {card} at node {node.place}")
            value = database.value(card.encode())
            count = sum(database.value(vote.encode()) is not None for vote in votes)
            if (value is None) != (not entries) or (value and json.loads(value)["votes"] != count):
                where = f"node {node.place} has {count} votes"
                raise Violation(f"a count is wrong: {where}, and {card} is {value!r}")


def _entries(database: StoredDatabase, key: str) -> list[CrdtEntry]:
    return [] if is_ephemeral(database, key) else list(record_of(database, key.encode()).entries)


def _add_rules(primary: SimulatedNode) -> None:
    database = database_of(primary)
    assert database is not None
    primary.node.core.writer.write_unchecked(
        database, RULES_KEY, stored_form((text_of(database) or "") + RULES)
    )


def _call_both(
    first: Callable[[SimulatedNode], None],
    second: Callable[[SimulatedNode], None],
    node: SimulatedNode,
) -> None:
    first(node)
    second(node)

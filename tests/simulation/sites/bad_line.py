"""Checks that a slow link that keeps breaking still delivers a backlog of keys to another site.

The backlog is a batch of keys that were written while the link was down. The bandwidth and the size
of sync messages are scaled down, so that one connection carries at most a quarter of the backlog,
and half of the longest value, before it breaks. Meanwhile keys keep changing, including the one
with that long value, and primaries of both sites are killed.
"""

import random
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from itertools import count, permutations
from typing import Final
from unittest.mock import patch

from nuntwist.client.requests import PendingRequest, RequestKind
from nuntwist.client.values import encode
from nuntwist.features.links import exchange, sync
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.clients.host import Host
from tests.simulation.sites.site import Site, database_of

RATE: Final = 8_000
"""The bandwidth in each direction, in bytes a second."""
SECONDS: Final = 2.0
"""The time between two breaks of the connection."""
MAX_BREAKS: Final = 50
"""The number of broken connections after which all of ``KEYS`` must have reached the other site.
Most runs need about 15."""
KEYS: Final = [f"cargo/{number:03}" for number in range(200)]
SHORT, LONG = 100, 24_000
"""The sizes of an ordinary value and of the one long value, in bytes."""
PLACE: Final = 300
"""The client's number in the simulated network."""


class BadLine:
    """Writes many keys at one site while all links are down, and checks that they reach a second
    site over a single slow link that keeps breaking."""

    def __init__(
        self,
        sites: Sequence[Site],
        ends: Sequence[Site],
        rng: random.Random,
        trace: Callable[[str], None],
    ) -> None:
        self._source, self._target = rng.sample(ends, 2)
        self._rng, self._trace, self._network = rng, trace, sites[0].network
        pairs = permutations(sites, 2)
        self._between = {(a, b) for one, other in pairs for a in one.places for b in other.places}
        places = {*self._source.places, *self._target.places}
        self._line = {way for way in self._between if places.issuperset(way)}
        self._long, self._versions = rng.choice(KEYS), count()
        self._host = Host(self._source, PLACE, rng, "", lambda message: None)

    def run(self) -> None:
        """Write the keys while all links are down, keep breaking one link until they have arrived
        at the other site, and then heal the network.

        :raise Violation: if the keys do not arrive.
        """
        network = self._network
        network.cut |= self._between
        self._break(self._between)
        self._write_backlog()
        with ExitStack() as stack:
            stack.enter_context(patch.multiple(exchange, PIECE_BYTES=1_000, MAX_IN_FLIGHT=16))
            stack.enter_context(patch.multiple(sync, CHUNK_ROWS=100, CHUNK_BYTES=2_000))
            network.rates.update(dict.fromkeys(self._line, RATE))
            network.restore_ways(self._line)
            self._keep_breaking()
            network.heal()
            network.clock.advance(6.0)
            # Drop all connections before the patched size limits are restored, because a transfer
            # in progress has split its data by those limits.
            self._break(self._between)

    def _break(self, ways: set[tuple[int, int]]) -> None:
        for way in sorted(ways):
            self._network.drop(*way)

    def _write(self, key: str) -> None:
        text = f"{next(self._versions)}".ljust(LONG if key == self._long else SHORT, "x")
        params = {"key": key, "value": encode(text)}
        self._host.core.submit(
            PendingRequest("set", params, RequestKind.UNNUMBERED, lambda outcome: None)
        )

    def _write_backlog(self) -> None:
        self._host.core.start()
        for _ in range(MAX_BREAKS):
            self._network.clock.advance(0.5)
            if not (missing := _missing(self._source)):
                return
            for key in self._rng.sample(missing, len(missing)):
                self._write(key)
        raise Violation("the backlog could not be written")

    def _keep_breaking(self) -> None:
        rng, clock = self._rng, self._network.clock
        kills = rng.sample(range(2, 12), rng.randrange(4))
        # In some runs, trim the source's log, which forces the sync to send all keys. Repeated
        # trimming also removes the log position at which that sync began.
        cleanings = rng.choice(((), (), (0,), range(MAX_BREAKS)))
        for number in range(MAX_BREAKS):
            if number in cleanings:
                for node in self._source.nodes:
                    if node.running:
                        node.process.run(node.snapshot)
            if number in kills:
                clock.callLater(rng.uniform(0.0, SECONDS), self._kill)
            for key in (self._long, *rng.sample(KEYS, 5)):
                self._write(key)
            clock.advance(SECONDS)
            self._break(self._line)
            missing = _missing(self._target)
            self._trace(f"FAULT break {number}: {len(missing)} keys are missing")
            if not missing and number > max(kills, default=0):
                return
        raise Violation(f"a line that keeps breaking makes no progress: {len(missing)} are missing")

    def _kill(self) -> None:
        site = self._rng.choice((self._source, self._target))
        if (primary := site.primary()) is not None:
            self._trace(f"FAULT crash {primary.place}")
            primary.crash()
            self._network.clock.callLater(0.5, site.start, primary)


def _missing(site: Site) -> list[str]:
    primary = site.primary()
    database = None if primary is None else database_of(primary)
    return [key for key in KEYS if database is None or database.value(key.encode()) is None]

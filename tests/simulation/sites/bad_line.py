"""A slow line that keeps breaking must still bring a backlog of keys from one site to another.

The line and the chunks are scaled down. One connection carries a quarter of the backlog at most,
and half of its longest value. Meanwhile keys keep changing, the long one too, and primaries of both
sites are killed.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from itertools import count, permutations
from typing import Final
from unittest.mock import patch

from nuntwist.client.requests import Kind, Request
from nuntwist.client.values import encode
from nuntwist.links import exchange, sync
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.clients.host import Host
from tests.simulation.sites.site import Site, database_of

RATE: Final = 8_000
"""Bytes a second in each direction."""
SECONDS: Final = 2.0
"""The time between two breaks."""
MAX_BREAKS: Final = 50
"""Breaks after which the backlog must have arrived. Most runs need about 15."""
KEYS: Final = [f"cargo/{number:03}" for number in range(200)]
SHORT, LONG = 100, 24_000
"""Bytes of values."""
PLACE: Final = 300
"""The place of the client in the network."""


class BadLine:
    """One backlog on one line. No other link carries anything meanwhile."""

    def __init__(
        self,
        sites: Sequence[Site],
        ends: Sequence[Site],
        chance: random.Random,
        trace: Callable[[str], None],
    ) -> None:
        self._source, self._target = chance.sample(ends, 2)
        self._chance, self._trace, self._network = chance, trace, sites[0].network
        pairs = permutations(sites, 2)
        self._between = {(a, b) for one, other in pairs for a in one.places for b in other.places}
        places = {*self._source.places, *self._target.places}
        self._line = {way for way in self._between if places.issuperset(way)}
        self._long, self._versions = chance.choice(KEYS), count()
        self._host = Host(self._source, PLACE, chance, "", lambda message: None)

    def run(self) -> None:
        """Write the backlog, and break the line until it has arrived; then heal the line.

        :raise Violation: if it does not arrive.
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
            # No connection may outlive the limits by which it has cut its pieces.
            self._break(self._between)

    def _break(self, ways: set[tuple[int, int]]) -> None:
        for way in sorted(ways):
            self._network.drop(*way)

    def _write(self, key: str) -> None:
        text = f"{next(self._versions)}".ljust(LONG if key == self._long else SHORT, "x")
        params = {"key": key, "value": encode(text)}
        self._host.core.submit(Request("set", params, Kind.UNNUMBERED, lambda outcome: None))

    def _write_backlog(self) -> None:
        self._host.core.start()
        for _ in range(MAX_BREAKS):
            self._network.clock.advance(0.5)
            if not (missing := _missing(self._source)):
                return
            for key in self._chance.sample(missing, len(missing)):
                self._write(key)
        raise Violation("the backlog could not be written")

    def _keep_breaking(self) -> None:
        chance, clock = self._chance, self._network.clock
        kills = chance.sample(range(2, 12), chance.randrange(4))
        # A site that cleans its log sends all keys, and may lose the start of that sync too.
        cleanings = chance.choice(((), (), (0,), range(MAX_BREAKS)))
        for number in range(MAX_BREAKS):
            if number in cleanings:
                for node in self._source.nodes:
                    if node.running:
                        node.process.run(node.snapshot)
            if number in kills:
                clock.callLater(chance.uniform(0.0, SECONDS), self._kill)
            for key in (self._long, *chance.sample(KEYS, 5)):
                self._write(key)
            clock.advance(SECONDS)
            self._break(self._line)
            missing = _missing(self._target)
            self._trace(f"FAULT break {number}: {len(missing)} keys are missing")
            if not missing and number > max(kills, default=0):
                return
        raise Violation(f"a line that keeps breaking makes no progress: {len(missing)} are missing")

    def _kill(self) -> None:
        site = self._chance.choice((self._source, self._target))
        if (primary := site.primary()) is not None:
            self._trace(f"FAULT crash {primary.place}")
            primary.crash()
            self._network.clock.callLater(0.5, site.start, primary)


def _missing(site: Site) -> list[str]:
    primary = site.primary()
    database = None if primary is None else database_of(primary)
    return [key for key in KEYS if database is None or database.value(key.encode()) is None]

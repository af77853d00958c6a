"""The clients of a site. They run the core of the Python client, write, and watch all keys."""

import random
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Final

from nuntwist.client.requests import PendingRequest, RequestKind
from nuntwist.client.values import encode
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.clients.host import Host
from tests.simulation.clients.views import View
from tests.simulation.sites.site import Site

MAX_INCREMENTS: Final = 20
"""The maximum number of increments of one key, which keeps their sum below ``SET_UNIT``."""
SET_UNIT: Final = 4**MAX_INCREMENTS
"""A ``set`` writes its unique number times this unit. Increments add less than one unit, so a value
shows both which ``set`` wrote it and which increments were added."""
EPHEMERAL: Final = -SET_UNIT
"""The value that clients write to ephemeral keys. It stays negative after increments, and no other
value is negative, so the checks can recognize it."""


class Workload:
    """Chooses the writes of all clients, so that no two writes have the same effect.

    Each run has its own mix of writes, because some failures need many writes of one kind.

    :param has_many_ttls: whether half of the sets, and some increments, have a TTL.
    """

    def __init__(self, rng: random.Random, has_many_ttls: bool = False) -> None:
        self._rng, self._has_many_ttls = rng, has_many_ttls
        self.keys = [f"key/{number}" for number in range(rng.choice((1, 2, 4, 8, 16)))]
        self._counting = rng.choice((0.0, 0.3, 0.7))
        self._removing = rng.choice((0.2, 0.2, 0.6))
        self._expiring = 0.5 if has_many_ttls else rng.choice((0.0, 0.2))
        self._sets = 0
        self._increments = Counter[str]()

    def next(self, site: int) -> tuple[str, dict[str, Any]]:
        """Return the method and the parameters of a write."""
        rng = self._rng
        key = rng.choice(self.keys)
        if rng.random() < 0.04:
            key = rng.choice((key, f"here/{site}"))
            return "set", {"key": key, "value": encode(EPHEMERAL), "ephemeral": True}
        if rng.random() < self._counting and self._increments[key] < MAX_INCREMENTS:
            self._increments[key] += 1
            number = self._increments[key]
            ttl = {"ttl_ms": 150 * number} if self._has_many_ttls and number % 3 == 0 else {}
            return "increment", {"key": key, "by": 4 ** (number - 1), **ttl}
        if rng.random() < self._removing:
            return "remove", {"key": key}
        self._sets += 1
        params: dict[str, Any] = {"key": key, "value": encode(self._sets * SET_UNIT)}
        if rng.random() < self._expiring:
            params["ttl_ms"] = rng.randrange(50, 2_000)
        return "set", params


class Page:
    """One client of a site.

    :param state_at: returns the values of the site at a log position, or None if they are unknown.
    :ivar compared: how often the client's copy of the keys was compared with the site's state.
    """

    def __init__(
        self,
        site: Site,
        number: int,
        rng: random.Random,
        workload: Workload,
        state_at: Callable[[str], dict[str, int] | None],
    ) -> None:
        self.site, self._rng, self._workload, self._state_at = site, rng, workload, state_at
        self._host = Host(site, number, rng, "", self._received)
        self._core, self._view = self._host.core, View("*")
        self.compared = 0
        self._core.subscribe(self._view)
        self._core.start()

    @property
    def values(self) -> dict[str, int]:
        """The values in the client's copy of the keys."""
        return {key: value for key, (_, value) in self._view.copy.items()}

    @property
    def is_waiting(self) -> bool:
        """Whether the client is disconnected, or has a pending request."""
        return self._core.status != "online" or any(self._core.requests)

    def close(self) -> None:
        """End the client's session."""
        self._core.close()

    def write_at(self, times: Sequence[float]) -> None:
        """Schedule a write after each delay, in seconds. It is skipped if the client is offline."""
        for seconds in times:
            self._host.process.callLater(seconds, self._write)

    def _write(self) -> None:
        if self._core.status == "online":
            method, params = self._workload.next(self.site.number)
            # Send the write without a sequence number, so that it is never retried. A site that has
            # lost its log would not recognize a retry, and would run it as a second write.
            self._core.submit(
                PendingRequest(method, params, RequestKind.UNNUMBERED, lambda outcome: None)
            )

    def _received(self, message: bytes) -> None:
        view = self._view
        if view.error is not None:
            raise Violation(f"a page of site {self.site.number} has lost its watch: {view.error!r}")
        if view.read(self._core.state.position):
            state = self._state_at(view.picture.position)
            self.compared += state is not None
            if state not in (None, self.values):
                where = f"of site {self.site.number} at {view.picture.position}"
                raise Violation(f"a page {where} shows {self.values}, not {state}")

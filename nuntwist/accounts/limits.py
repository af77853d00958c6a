"""Counts recent events and running requests, in memory and safely between threads.

The rate limits of django-allauth cannot charge several limits atomically, refund an event, or
report how long to wait. The e-mail limits need all three.
"""

import ipaddress
import itertools
import logging
import threading
import time
from array import array
from bisect import bisect
from collections import Counter, OrderedDict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import override

from nuntwist.base.recent import Recent

HOUR = 3600
DAY = 24 * HOUR
MAX_KEYS = 50_000
"""The maximum number of keys (such as client addresses) that one rate limit tracks. Beyond that, it
evicts the key that has been idle the longest."""
HOUSEHOLD_PREFIX = 56
"""The IPv6 network that a household usually gets."""
CUSTOMER_PREFIX = 48
"""The largest IPv6 network that one customer gets. A campus, or many phones of a mobile carrier,
can share one too."""
NETWORK_FACTORS = {HOUSEHOLD_PREFIX: 2, CUSTOMER_PREFIX: 4}
"""How many times the limit of one client an IPv6 network gets. A client thus cannot use up the
limit of its household, nor a household that of its neighbours."""
REMEMBERED_TURNS = 1_000
"""The number of clients and networks whose last turn at a slot is remembered."""
_lock = threading.Lock()

QUEUE_SECONDS = 40
"""How long a request waits for a slot. Proxies give up on a response after a minute."""
QUIET_SECONDS = 60
"""The time between two log records of the same kind."""


def client_of(ip_address: str, prefix: int = 64) -> str:
    """Return the key that identifies a client for rate limiting: its IPv4 address, or its IPv6
    network of ``prefix`` bits. A /64 usually has a single owner."""
    try:
        parsed = ipaddress.IPv6Address(ip_address)
    except ValueError:
        return ip_address
    return str(parsed.ipv4_mapped or ipaddress.IPv6Network((int(parsed), prefix), strict=False))


def _network_of(client: str) -> str:
    """Return the /48 of an IPv6 client; any other client is its own network."""
    return client_of(client.partition("/")[0], CUSTOMER_PREFIX)


def mailbox_of(email: str) -> str:
    """Normalise an e-mail address, so that variants that usually reach one person are equal."""
    local, _, domain = email.lower().rpartition("@")
    local = local.strip('"').partition("+")[0]
    with suppress(UnicodeError):
        domain = domain.encode("idna").decode()
    if domain in ("gmail.com", "googlemail.com"):
        return f"{local.replace('.', '')}@gmail.com"
    return f"{local}@{domain}"


class RateLimit:
    """A sliding-window rate limit on the number of events per key. Count events with the function
    ``take``, which holds the lock."""

    def __init__(self, counts: Mapping[int, int], *, refusal: str, advice: str) -> None:
        """Create a limit that has counted nothing.

        :param counts: maps the length of each time window, in seconds, to the number of events
            allowed in it.
        :param refusal: the sentence that tells the visitor which limit was reached.
        :param advice: the sentences that tell the operator what has happened and what to do.
        """
        self.refusal = refusal
        self.advice = advice
        self._counts = counts
        self._events: OrderedDict[str, array[float]] = OrderedDict()

    def seconds_to_wait(self, key: str, now: float) -> float:
        """Return the seconds until the key may have another event; 0 if it is allowed now."""
        events = self._events.get(key, ())
        wait = 0.0
        for window, count in self._counts.items():
            if len(events) >= count:
                oldest = events[-count] if count else now
                wait = max(wait, oldest + window - now)
        return wait

    def add(self, key: str, now: float) -> None:
        """Count an event, and forget the events and the keys that have expired."""
        events = self._events.setdefault(key, array("d"))
        events.append(now)
        del events[: bisect(events, now - max(self._counts))]
        self._events.move_to_end(key)
        while len(self._events) > MAX_KEYS or self._has_expired_key(now):
            self._events.popitem(last=False)

    def _has_expired_key(self, now: float) -> bool:
        events = next(iter(self._events.values()))
        return not events or events[-1] + max(self._counts) <= now

    def remove_last(self, key: str) -> None:
        """Forget the newest event of a key."""
        del self._events.get(key, [])[-1:]


class ClientRateLimit(RateLimit):
    """A rate limit for each client, with higher limits for the IPv6 networks around it."""

    def __init__(self, counts: Mapping[int, int], *, refusal: str, advice: str) -> None:
        super().__init__(counts, refusal=refusal, advice=advice)
        self._of_networks = {
            prefix: RateLimit(
                {window: factor * count for window, count in counts.items()},
                refusal=refusal,
                advice=f"{advice} The count is that of its whole IPv6 /{prefix} network.",
            )
            for prefix, factor in NETWORK_FACTORS.items()
        }

    def keys_of(self, ip_address: str) -> dict[RateLimit, str]:
        """Return the argument of ``take`` that counts an event of an IP address."""
        client = client_of(ip_address)
        keys: dict[RateLimit, str] = {self: client}
        if ":" in client:
            for prefix, limit in self._of_networks.items():
                keys[limit] = client_of(ip_address, prefix)
        return keys


def take(keys: Mapping[RateLimit, str]) -> tuple[RateLimit, float] | None:
    """Count one event against several rate limits atomically: if any limit is reached, none is
    charged.

    :param keys: maps each limit to the key under which the event is counted.
    :returns: None if the event is allowed; otherwise the limit that refuses it for the longest
        time, and that time in seconds.
    """
    with _lock:
        now = time.time()
        waits = [(limit, limit.seconds_to_wait(key, now)) for limit, key in keys.items()]
        longest = max(waits, key=lambda wait: wait[1])
        if longest[1] > 0:
            return longest
        for limit, key in keys.items():
            limit.add(key, now)
    return None


def give_back(keys: Mapping[RateLimit, str]) -> None:
    """Undo ``take`` for an event that did not happen."""
    with _lock:
        for limit, key in keys.items():
            limit.remove_last(key)


@dataclass(eq=False)
class _QueuedThread:
    key: str
    network: str
    slots: Slots
    woken: threading.Event
    has_slot: bool = False


class SlotQueue:
    """The threads that wait for a slot. As in :mod:`nuntwist.base.fair_limiter`, a full queue
    refuses the newest request of the key that has the most, within the network that has the most.
    The caller holds the lock."""

    def __init__(self, size: int) -> None:
        self._size = size
        self.waiters: list[_QueuedThread] = []

    def add(self, waiter: _QueuedThread) -> None:
        """Queue a request, and refuse one if the queue is then too long."""
        self.waiters.append(waiter)
        if len(self.waiters) > self._size:
            [(network, _)] = Counter(other.network for other in self.waiters).most_common(1)
            keys = Counter(other.key for other in self.waiters if other.network == network)
            [(longest, _)] = keys.most_common(1)
            self.wake(next(other for other in reversed(self.waiters) if other.key == longest))

    def wake(self, waiter: _QueuedThread) -> None:
        """End the wait of a request, unless it has ended."""
        if not waiter.woken.is_set():
            self.waiters.remove(waiter)
            waiter.woken.set()


class Slots:
    """Limits the number of concurrent requests, per key and in total.

    :param queue: limits the requests that wait for a slot. The network that was served least
        recently goes next, and within it the key that was. Without a queue, no request waits.
    """

    def __init__(self, *, for_each: int, total: int, queue: SlotQueue | None = None) -> None:
        self._for_each = for_each
        self._total = total
        self._queue = queue
        self._running: Counter[str] = Counter()
        self._turns = itertools.count(1)
        self._last_turns = Recent[str, int](REMEMBERED_TURNS)

    @contextmanager
    def hold(self, key: str) -> Iterator[bool]:
        """Occupy a slot for the duration of a ``with`` block. Yield True, or False if the queue is
        full or no slot becomes free within ``QUEUE_SECONDS``."""
        has_slot = self._acquire(key)
        try:
            yield has_slot
        finally:
            if has_slot:
                self._release(key)

    def _acquire(self, key: str) -> bool:
        with _lock:
            if self._take(key):
                return True
            if self._queue is None:
                return False
            waiter = _QueuedThread(key, _network_of(key), self, threading.Event())
            self._queue.add(waiter)
        waiter.woken.wait(QUEUE_SECONDS)
        with _lock:
            self._queue.wake(waiter)
            return waiter.has_slot

    def _take(self, key: str) -> bool:
        is_free = self._running[key] < self._for_each and self._running.total() < self._total
        if is_free:
            self._running[key] += 1
            turn = next(self._turns)
            self._last_turns[key] = turn
            self._last_turns[_network_of(key)] = turn
        return is_free

    def _start_order(self, waiter: _QueuedThread) -> tuple[int, int]:
        return self._last_turns.get(waiter.network, 0), self._last_turns.get(waiter.key, 0)

    def _release(self, key: str) -> None:
        with _lock:
            self._running -= Counter([key])
            if self._queue is None:
                return
            for waiter in sorted(self._queue.waiters, key=self._start_order):
                if waiter.slots is self and self._take(waiter.key):
                    waiter.has_slot = True
                    self._queue.wake(waiter)
                    return


class OnceAMinute(logging.Filter):
    """Logs each kind of record at most once a minute, with the number of suppressed records."""

    def __init__(self) -> None:
        super().__init__()
        self._lock = threading.Lock()
        self._passed_at: dict[object, float] = {}
        self._left_out: Counter[object] = Counter()

    @override
    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether to log a record."""
        if record.name == "django.request" and not record.exc_info:
            # Drop Django's line about an error status, because the cause has already been logged.
            return False
        # A library's message can contain text that a client chose, so group those records by their
        # exception type instead.
        is_own = record.name.startswith("nuntwist.")
        kind = (record.name, record.msg if is_own else record.exc_info and record.exc_info[0])
        now = time.time()
        with self._lock:
            if 0 <= now - self._passed_at.get(kind, 0) < QUIET_SECONDS:
                self._left_out[kind] += 1
                return False
            self._passed_at[kind] = now
            left_out = self._left_out.pop(kind, 0)
        if record.name.startswith("django.security."):
            # The request is at fault, so a traceback would not help.
            record.exc_info = None
        if left_out:
            record.msg = f"{record.msg} ({left_out} more since the last such line.)"
        return True

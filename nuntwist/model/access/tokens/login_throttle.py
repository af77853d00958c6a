"""Delays logins from addresses that failed too often.

Each address has a failure count, which rises with each failed login and falls by one every
``FORGIVEN_SECONDS`` (a leaky bucket; Turner, 1986). Below the limit nothing is delayed. Above it,
the logins of that address are tried one at a time, with a pause that doubles with each failure.
Correct logins are delayed too, or a fast response would tell an attacker that a guess is right. A
login that would wait longer than ``MAX_WAIT`` is refused.

So an address gets a few attempts a minute, however many connections it opens, and its waiting
logins use neither the hashing threads nor the reactor.

Many clients may share an address, so credentials that were correct before from that address are not
delayed. An attacker could use this exemption to test guesses, so a second leaky bucket limits it:
it holds ``GUESSES`` wrong guesses and drains by one every ``GUESS_SECONDS``. While it is full, all
logins of the address are delayed.
"""

import hashlib
import ipaddress
import os
from dataclasses import dataclass
from typing import Final

from msgspec import msgpack

from nuntwist.base.addresses import ip_address
from nuntwist.base.clock import IClock
from nuntwist.base.recent import Recent

type Login = tuple[bytes, ...]
"""The command of a login and its arguments."""
FORGIVEN_SECONDS: Final = 6.0
FIRST_PAUSE: Final = 0.5
MAX_PAUSE: Final = 30.0
MAX_WAIT: Final = 60.0
REFUSAL_SECONDS: Final = 10.0
"""How long the response to a refused login is delayed, in seconds. With this delay, fifty
connections that keep retrying a wrong token together fail only once every ``GUESS_SECONDS``, the
rate at which wrong guesses are forgiven."""
GUESSES: Final = 1_000
GUESS_SECONDS: Final = 0.2
REMEMBERED: Final = 20_000
"""The size of each of the two caches of recent credentials, one for correct and one for wrong
credentials. The oldest entry is dropped first."""
ADDRESSES: Final = 10_000
"""How many addresses are remembered; the one that failed longest ago is dropped first."""


@dataclass(slots=True)
class _Record:
    """The failed logins of one address. ``failures`` and ``guesses`` are counters that decay over
    time (leaky buckets), and were last updated at the time ``now``.

    :ivar free: the earliest time of the next login attempt.
    """

    now: float
    failures: float = 0.0
    guesses: float = 0.0
    free: float = 0.0


class LoginThrottle:
    """The failed logins of a node, by address.

    :param limit: the number of failures after which the logins of an address are delayed; 0
        disables throttling.
    """

    def __init__(self, limit: int, clock: IClock) -> None:
        self._limit = limit
        self._clock = clock
        self._records = Recent[str, _Record](ADDRESSES)
        self._key = os.urandom(32)
        self._right = Recent[bytes, None](REMEMBERED)
        self._wrong = Recent[bytes, None](REMEMBERED)

    def passed(self, peer: str, login: Login = ()) -> None:
        """Record a correct login, so that it is not delayed again from that address.

        :param peer: the address of the client, with or without a port.
        :param login: the command and its arguments.
        """
        self._right[self._digest(peer, login)] = None

    def forget(self, peer: str, login: Login) -> None:
        """Forget that a login was correct before, because it is wrong now."""
        self._right.pop(self._digest(peer, login), None)

    def failures(self, peer: str) -> float:
        """Return the number of recent failures of an address, which decays over time."""
        return self._record(peer).failures

    def wait(self, peer: str, login: Login = (), longest: float = MAX_WAIT) -> float | None:
        """How long to delay a login, in seconds; None if it is refused.

        :param peer: the address of the client, with or without a port.
        :param login: the command and its arguments.
        :param longest: the longest delay that the caller accepts, in seconds.
        """
        record = self._record(peer)
        over = record.failures - self._limit
        if not self._limit or over < 0:
            return 0.0
        if record.guesses < GUESSES:
            digest = self._digest(peer, login)
            if digest in self._right:
                return 0.0
            # A client with an outdated token sends it repeatedly; count that as one guess.
            record.guesses += digest not in self._wrong
            self._wrong[digest] = None
        wait = max(0.0, record.free - record.now)
        if wait > longest:
            return None
        # Schedule the pause after this attempt before knowing whether it fails, because other
        # logins from the address may arrive while it is being checked.
        record.free = record.now + wait + min(FIRST_PAUSE * 2.0 ** min(over, 60.0), MAX_PAUSE)
        return wait

    def may_now(self, peer: str) -> bool:
        """Whether a login may be tried at once, for callers that cannot wait."""
        return self.wait(peer, longest=0.0) is not None

    def failed(self, peer: str) -> bool:
        """Record a failed login.

        :return: whether this failure has made the address reach the limit.
        """
        if not self._limit:
            return False
        record = self._records[address_of(peer)] = self._record(peer)
        record.failures += 1
        record.guesses += 1
        return self._limit <= record.failures < self._limit + 1

    def _record(self, peer: str) -> _Record:
        now = self._clock.seconds()
        record = self._records.get(address_of(peer)) or _Record(now, free=now)
        passed = now - record.now
        record.now = now
        record.failures = max(0.0, record.failures - passed / FORGIVEN_SECONDS)
        record.guesses = max(0.0, record.guesses - passed / GUESS_SECONDS)
        return record

    def _digest(self, peer: str, login: Login) -> bytes:
        text = msgpack.encode((address_of(peer), *login))
        return hashlib.blake2b(text, key=self._key, digest_size=16).digest()


def address_of(peer: str) -> str:
    """Return the address under which a peer's failures are counted: its host, or for IPv6 its /64
    network, because one customer usually controls a whole /64."""
    host = peer
    if peer.startswith("["):
        host = peer[1:].partition("]")[0]
    elif peer.count(":") == 1:
        host = peer.partition(":")[0]
    address = ip_address(host) if ":" in host else None
    if address is None or address.version == 4:
        return str(address or host)
    return str(ipaddress.IPv6Network((int(address) >> 64 << 64, 64)))

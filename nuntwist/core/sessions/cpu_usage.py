"""Accounts for the CPU time that visitors, and callers without a login, have used recently.

Each address has a :class:`RecentCpuTime`, and each user at that address has an :class:`CpuAccount`.
Visitors without a user share one account of their address, and so do the callers that have not
logged in. Sessions with a token, and those of the admin, have no account.

Used time decays exponentially. It is stored as a *level*: the point in time at which the decayed
sum will equal one second. The order of levels does not change as time passes, so they can be the
keys of a heap (forward decay; Cormode, Shkapenyuk, Srivastava and Xu, 2009).
"""

import math
from collections import deque
from collections.abc import Callable, Hashable
from typing import Final
from weakref import WeakValueDictionary

HALF_LIFE: Final = 5.0
"""The half-life of recorded CPU usage, in seconds."""
REMEMBERED: Final = 2_000
"""The maximum number of IP addresses, and of accounts, whose CPU usage is remembered without a
connection. At this number, the half with the least usage is forgotten."""
NOT_LOGGED_IN: Final = "not logged in"
"""The pseudo-user whose account all callers from an address share until they have logged in."""
HANDSHAKES: Final = "handshakes"
"""The pseudo-user whose account is charged for the TLS and WebSocket handshakes of an address,
and for its renewals of tokens."""
NEWCOMERS: Final = "pages that ask for their first token"
"""A pseudo-address, whose users are the addresses of those pages. Each page has used no time yet,
so on its own it would overtake all clients that the node has admitted."""

type Task = Callable[[], object]


def level_above_now(fraction: float) -> float:
    """Return ``level - now`` for an account that steadily uses a fraction of the CPU time."""
    return HALF_LIFE * math.log2(fraction * HALF_LIFE / math.log(2))


class RecentCpuTime:
    """The CPU time that an IP address or a user has used recently.

    :ivar level: the monotonic time at which the decayed usage will equal one second; a higher level
        means more usage.
    """

    __slots__ = ("__weakref__", "level")

    def __init__(self) -> None:
        self.level = -math.inf

    def add(self, seconds: float, now: float) -> None:
        """Add a positive number of seconds that were used at the monotonic time ``now``."""
        used = math.exp2((self.level - now) / HALF_LIFE) + seconds
        self.level = now + HALF_LIFE * math.log2(used)


class AddressUsage(RecentCpuTime):
    """The recent CPU usage of all accounts at one IP address.

    :ivar long_tasks: the part of that usage that was spent in long tasks of users whose own usage
        had been low until then.
    """

    __slots__ = ("long_tasks",)

    def __init__(self) -> None:
        super().__init__()
        self.long_tasks = RecentCpuTime()


class CpuAccount(RecentCpuTime):
    """The recent CPU usage and the queued work of one user at one IP address.

    :ivar name: the address, for the server log.
    :ivar address: the usage of all accounts at that address together.
    :ivar user: the database and the user id, or NOT_LOGGED_IN, or HANDSHAKES.
    :ivar is_arriving: whether its tasks wait in the queue of handshakes.
    :ivar tasks: its queued tasks, each with the time at which it was queued; None if there are
        none.
    """

    __slots__ = ("address", "is_arriving", "name", "tasks", "user")

    def __init__(self, name: str, address: AddressUsage, user: Hashable) -> None:
        super().__init__()
        self.name = name
        self.address = address
        self.user = user
        self.is_arriving = user is HANDSHAKES or name is NEWCOMERS
        self.tasks: deque[tuple[Task, float]] | None = None

    @property
    def is_visitor(self) -> bool:
        """Whether this account belongs to a logged-in visitor, as opposed to WebSocket handshakes
        or callers that have not logged in."""
        return self.user != NOT_LOGGED_IN and not self.is_arriving


class _UsageTable[U: RecentCpuTime]:
    """Finds every record that is still in use, and keeps the heaviest of the others alive."""

    def __init__(self) -> None:
        self._alive = WeakValueDictionary[Hashable, U]()
        self._kept: dict[U, None] = {}

    def get(self, name: Hashable) -> U | None:
        return self._alive.get(name)

    def keep(self, name: Hashable, usage: U) -> None:
        if usage in self._kept:
            return
        if len(self._kept) >= REMEMBERED:
            by_level = sorted(self._kept, key=lambda kept: kept.level)
            self._kept = dict.fromkeys(by_level[REMEMBERED // 2 :])
        self._kept[usage] = None
        self._alive[name] = usage


class CpuAccounts:
    """The CPU accounts of a node. They outlive connections, so reconnecting resets no usage."""

    def __init__(self) -> None:
        self._addresses = _UsageTable[AddressUsage]()
        self._accounts = _UsageTable[CpuAccount]()

    def of(self, address: str, user: Hashable = NOT_LOGGED_IN) -> CpuAccount:
        """Return the CPU account of a user at an IP address, creating an empty account if
        necessary."""
        if (account := self._accounts.get((address, user))) is None:
            usage = self._addresses.get(address) or AddressUsage()
            account = CpuAccount(address, usage, user)
        self._addresses.keep(address, account.address)
        self._accounts.keep((address, user), account)
        return account

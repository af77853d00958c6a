"""Accounts for the processor time that visitors, and callers without a login, have used recently.

Each address has a :class:`Usage`, and each user at that address has an :class:`Account`. Visitors
without a user share one account of their address, and so do the callers that have not logged in.
Sessions with a token, and those of the admin, have no account.

Used time decays exponentially. It is stored as a *level*: the time at which the decayed sum equals
one second. Levels keep their order while time passes, so they can be the keys of a heap (forward
decay; Cormode, Shkapenyuk, Srivastava and Xu, 2009).
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Hashable
from typing import Final, TypeAlias

from nuntwist.access.tokens.secrets import Recent

HALF_LIFE: Final = 5.0
"""Seconds after which used time counts half."""
REMEMBERED: Final = 50_000
"""Addresses, and accounts, that are kept. The one whose last login is oldest is dropped first."""
NOT_LOGGED_IN: Final = "not logged in"
"""The user of the account that the callers of an address share until they have logged in."""
HANDSHAKES: Final = "handshakes"
"""The user of the account that pays for the WebSocket handshakes of an address."""

Task: TypeAlias = Callable[[], object]


def level_above_now(share: float) -> float:
    """Return by how many seconds a level lies after the present if a share of the node's time has
    been used steadily."""
    return HALF_LIFE * math.log2(share * HALF_LIFE / math.log(2))


class Usage:
    """The time that an address or a user has used recently.

    :ivar level: see the module; a higher level means more time.
    """

    __slots__ = ("level",)

    def __init__(self) -> None:
        self.level = -math.inf

    def add(self, seconds: float, now: float) -> None:
        """Add a positive number of seconds that were used at the monotonic time ``now``."""
        used = math.exp2((self.level - now) / HALF_LIFE) + seconds
        self.level = now + HALF_LIFE * math.log2(used)


class Account(Usage):
    """One user at one address.

    :ivar name: the address, for logs.
    :ivar address: the usage of all accounts at that address together.
    :ivar user: the database and the user, or one of the two names above.
    :ivar tasks: its work that waits, each with the time since when; None while nothing waits.
    """

    __slots__ = ("address", "name", "tasks", "user")

    def __init__(self, name: str, address: Usage, user: Hashable) -> None:
        super().__init__()
        self.name, self.address, self.user = name, address, user
        self.tasks: deque[tuple[Task, float]] | None = None


class Accounts:
    """The accounts of a node. They outlive connections, so reconnecting forgives nothing."""

    def __init__(self) -> None:
        self._addresses = Recent[str, Usage](REMEMBERED)
        self._accounts = Recent[tuple[str, Hashable], Account](REMEMBERED)

    def of(self, address: str, user: Hashable = NOT_LOGGED_IN) -> Account:
        """Return the account of a user at an address; a new one has used no time."""
        account = self._accounts.get((address, user))
        if account is None:
            usage = self._addresses.get(address) or Usage()
            account = Account(address, usage, user)
        self._addresses[address], self._accounts[address, user] = account.address, account
        return account

"""A fair task queue: the address, and then the user, that has used the least CPU time runs first.

The tasks of one account keep their order. An account stands for one user at one IP address. The
heaps are keyed by *level*, a measure of recent CPU use (see
:mod:`nuntwist.core.sessions.cpu_usage`). A level only rises, so a heap is corrected lazily: an item
at the top whose level has risen is moved down before it is used.
"""

from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush, heapreplace
from itertools import count

from nuntwist.core.sessions.cpu_usage import CpuAccount, RecentCpuTime, Task


def least_used[U: RecentCpuTime](heap: list[tuple[float, int, U]]) -> U:
    """Return the item with the lowest level, and leave it at the top of the heap."""
    while True:
        level, number, usage = heap[0]
        if level == usage.level:
            return usage
        heapreplace(heap, (usage.level, number, usage))


class FairQueue:
    """The waiting tasks, grouped by account (one user at one IP address).

    :ivar addresses: a heap of the addresses with a task that may run; empty if there is none.
    :ivar size: how many tasks wait, including those of paused accounts.
    :ivar paused: the accounts that wait for :meth:`unpause`.
    :ivar paused_size: how many tasks those accounts had when they were paused.
    """

    def __init__(self) -> None:
        self.addresses: list[tuple[float, int, RecentCpuTime]] = []
        self._accounts: dict[RecentCpuTime, list[tuple[float, int, CpuAccount]]] = {}
        self._numbers = count()
        self.size = 0
        self.paused_size = 0
        self.paused: list[CpuAccount] = []

    def add(self, account: CpuAccount, task: Task, now: float) -> None:
        """Queue a task behind the earlier tasks of the same account (one user at one IP
        address)."""
        self.size += 1
        if account.tasks is None:
            account.tasks = deque()
            self._list(account)
        account.tasks.append((task, now))

    def accounts_at(self, address: RecentCpuTime) -> int:
        """Return how many accounts of an address have a task that may run."""
        return len(self._accounts.get(address, ()))

    def take(
        self, must_pause: Callable[[CpuAccount], bool]
    ) -> tuple[CpuAccount, Task, float] | None:
        """Remove the next task.

        :param must_pause: returns whether an account must be paused until :meth:`unpause`.
        :return: the account, the task and the time when it was queued; None if none may run.
        """
        while self.addresses:
            address = least_used(self.addresses)
            accounts = self._accounts[address]
            account = least_used(accounts)
            tasks = account.tasks
            is_paused = must_pause(account)
            assert tasks
            if is_paused or len(tasks) == 1:
                heappop(accounts)
                if not accounts:
                    heappop(self.addresses)
                    del self._accounts[address]
            if is_paused:
                self.paused.append(account)
                self.paused_size += len(tasks)
                continue
            self.size -= 1
            if len(tasks) == 1:
                account.tasks = None
            return account, *tasks.popleft()
        return None

    def unpause(self) -> None:
        """Resume all accounts that were paused for using too much CPU time, so that their tasks can
        run again."""
        paused = self.paused
        self.paused = []
        self.paused_size = 0
        for account in paused:
            self._list(account)

    def _list(self, account: CpuAccount) -> None:
        address = account.address
        number = next(self._numbers)
        if address not in self._accounts:
            self._accounts[address] = []
            heappush(self.addresses, (address.level, number, address))
        heappush(self._accounts[address], (account.level, number, account))

"""An in-memory node whose background thread calls can be held back by the test."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, execute

from nuntwist.base.limits import Limits
from nuntwist.interfaces import IOplog
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.testing import LineConnection, MemoryNode
from tests.support.memory_nodes.simulated_files import SimulatedFiles

FULL = "error storage unavailable: No space left on device \n"


class Threads:
    """A fake thread pool that runs calls at once, or queues them while ``hold`` is true."""

    def __init__(self) -> None:
        self.hold = False
        self._saved: list[tuple[Deferred[Any], Callable[..., Any], tuple[Any, ...]]] = []

    def __call__(self, function: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
        if not self.hold:
            return execute(function, *arguments)
        done: Deferred[Any] = Deferred()
        self._saved.append((done, function, arguments))
        return done

    def run_one(self, place: int = 0) -> None:
        """Run the queued call at position ``place``, by default the oldest."""
        done, function, arguments = self._saved.pop(place)
        execute(function, *arguments).addBoth(done.callback)

    @property
    def busy(self) -> bool:
        """Whether any call is queued."""
        return bool(self._saved)


class LateNode(MemoryNode):
    """A node with the database ``d``, whose log flushes the test can delay.

    :param durability: ``os``, ``interval`` or ``disk``.
    :param strategy: the database's conflict strategy.
    """

    def __init__(
        self, durability: str = "disk", limits: Limits | None = None, strategy: str = "none"
    ) -> None:
        self.files = SimulatedFiles()
        self.threads = Threads()
        self.log: IOplog = FileOplog(self.files, 1, self.threads, durability=durability)
        super().__init__(self.log, limits=limits)
        self.admin(f"create-db d t {strategy}", "use-db d t", "set a 1")

    def user(self) -> LineConnection:
        """Return a new connection that has selected the database ``d``."""
        client = self.tcp()
        assert client.ask("use-db d t") == "ok \n"
        return client

    def hold(self) -> None:
        """Delay all further flushes until :meth:`flush` is called."""
        self.threads.hold = True

    def flush(self) -> None:
        """Complete all pending flushes."""
        while self.threads.busy:
            self.threads.run_one()
            self.settle()
        self.settle()

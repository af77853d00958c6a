"""The phases through which ``DatabaseService`` runs its parts, in their order. They are internal.

A start calls the parts in the order of their list. ``opened`` and a stop use the reverse order.
"""

from dataclasses import dataclass, field

from nuntwist.base.metrics import Counters
from nuntwist.base.time_limit import TimeLimit
from nuntwist.config import NodeConfig
from nuntwist.net.fast_reactor import FastLoop
from nuntwist.net.http.handlers import HttpHandler
from nuntwist.server.children.code_changes import Sources


@dataclass
class NodeSetup:
    """What the parts contribute to one start of a node.

    :ivar resolved_config: the configuration with the application's real paths, also for workers.
    :ivar sources: the application's files as the node has imported them.
    :ivar owns_process: whether the node may change the process, as by raising its limit of files.
    :ivar bind_option: the command's option for the host of the HTTP port, which advice names.
    """

    resolved_config: NodeConfig
    plugins: list[object] = field(default_factory=list)
    counters: Counters = field(default_factory=Counters)
    time_limit: TimeLimit = field(default_factory=TimeLimit)
    sources: Sources = ()
    has_app_process: bool = False
    owns_process: bool = False
    bind_option: str = ""
    fast_loop: FastLoop | None = None


class ServicePart:
    """Something that a kind of node adds to the database. It overrides the phases that it needs."""

    def prepare(self, setup: NodeSetup) -> None:
        """Called before the data directory is locked."""

    def load(self, setup: NodeSetup) -> None:
        """Called when the directory is locked, before the ``Node`` is built from ``setup``."""

    def extend(self) -> None:
        """Called when the ``Node`` is built, before it recovers its data."""

    def http_handlers(self) -> list[HttpHandler]:
        """Return the part's HTTP handlers, before the ports are opened."""
        return []

    def opened(self) -> None:
        """Called when the node has its data and its ports, but accepts no connection yet. This
        phase runs in reverse, so a part's ``prepare`` and ``opened`` enclose the later parts."""

    def open_failed(self, error: Exception) -> None:
        """Called after a StartError or an OSError up to here. The part may raise a clearer one."""

    def start(self) -> None:
        """Called before the ``Node`` and the child services start."""

    async def become_ready(self) -> None:
        """Awaited once the reactor runs. The next part, and the node's readiness, wait for it."""

    def why_not_ready(self) -> str | None:
        """Return what the part lacks, for ``/readyz``. A later part's reason takes precedence."""
        return None

    def ready(self) -> None:
        """Called when the node first serves clients, just before it announces that."""

    def announce(self, state: bytes) -> None:
        """Called with each new state for systemd, such as ``READY=1``."""

    def begin_stop(self) -> None:
        """Called at the beginning of a stop, while the node still accepts writes."""

    async def clients_gone(self) -> None:
        """Awaited when the last requests have been answered, before the ``Node`` stops."""

    async def stop(self) -> None:
        """Runs when the ``Node`` has stopped, while the last snapshot is written."""

    def aborted(self) -> None:
        """Called after a stop that an error has caused."""

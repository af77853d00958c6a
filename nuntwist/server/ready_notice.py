"""Announces that a node is ready, in the server log and to systemd, once it serves clients.

A standalone node is ready when it listens. A member of a replica set is ready when it has first
caught up, which may need nodes that are not started yet. So the service manager is kept waiting for
a limited time only; otherwise a script that starts one node after the other would never reach the
second.
"""

from collections.abc import Callable, Sequence
from typing import Final, override

from twisted.logger import Logger

from nuntwist.base.clock import IClock
from nuntwist.base.lifecycle import Timer
from nuntwist.base.version import __version__
from nuntwist.server.notify import READY
from nuntwist.server.service_parts import ServicePart

CHECK_SECONDS: Final = 0.05
"""How often a starting node checks whether it has joined its replica set."""
JOIN_SECONDS: Final = 30.0
"""After this many seconds, systemd is notified that the node is ready, even if the node has not
joined its replica set yet."""


class ReadyNotice(Timer):
    """Polls until a node serves clients, and then announces it.

    :param not_serving: returns why the node cannot serve clients yet; None once it can.
    :param addresses: says where the node listens.
    :param parts: the parts of the node's service.
    :param logger: the logger of the node's service.
    """

    def __init__(
        self,
        not_serving: Callable[[], str | None],
        addresses: str,
        parts: Sequence[ServicePart],
        clock: IClock,
        logger: Logger,
    ) -> None:
        super().__init__(clock, CHECK_SECONDS, self._check, now=True)
        self._not_serving = not_serving
        self._addresses = addresses
        self._parts = parts
        self._logger = logger
        self._deadline = 0.0
        self._is_late = False

    @override
    def startService(self) -> None:
        """Start polling. Call this when the node listens and the reactor runs."""
        self._deadline = self._clock.seconds() + JOIN_SECONDS
        super().startService()
        if self.running:
            self._logger.info(
                "nuntwist {version} has started, and joins its replica set", version=__version__
            )

    def _check(self) -> None:
        why = self._not_serving()
        if why is None:
            self.stopService()
            for part in self._parts:
                with self._logger.failuresHandled("a part has failed as the node became ready"):
                    part.ready()
            self._logger.info(
                "nuntwist {version} is ready: {addresses}",
                version=__version__,
                addresses=self._addresses,
            )
            self._notify(b"STATUS=" if self._is_late else READY)
        elif not self._is_late and self._clock.seconds() >= self._deadline:
            self._is_late = True
            self._logger.warn(
                "this node has not joined its replica set within {seconds:g} s, and keeps trying;"
                " check the other nodes with nun-db status: {why}",
                seconds=JOIN_SECONDS,
                why=why,
            )
            self._notify(READY + b"\nSTATUS=This node has not joined its replica set yet")

    def _notify(self, state: bytes) -> None:
        for part in self._parts:
            part.announce(state)

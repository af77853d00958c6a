"""The node that ``twistd nundb`` runs. Unlike an embedded node, it handles the process's
signals."""

from __future__ import annotations

import os
import signal

from twisted.internet.defer import Deferred

from nuntwist.composition import NodeService
from nuntwist.server import notify
from nuntwist.server.fatal_errors import exit_with_failure
from nuntwist.server.process_setup import exit_without_waiting_for_threads


class NodeProgram(NodeService):
    """A node that is the whole program: it also handles signals, notifies systemd, and tunes the
    garbage collector."""

    _owns_process = True
    _stopping = False

    def stopService(self) -> Deferred[None]:
        """Notify systemd, then stop the node."""
        if self._started:
            self._notify(notify.STOPPING)
        return super().stopService()

    def _ready(self) -> None:
        # With Twisted's own handlers, twistd re-raises the signal instead of exiting with status 0,
        # which service managers count as a failure.
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._stop_on_signal)
        signal.signal(signal.SIGHUP, self._reload_on_signal)
        super()._ready()
        self._ready_notice.ready.addCallback(
            lambda _: notify.notify_parent(self._ports.http_addresses)
        )

    def _notify(self, state: bytes) -> None:
        notify.notify(state, os.environ)

    def _expelled(self, sentence: str) -> Deferred[None]:
        return super()._expelled(sentence).addBoth(lambda _: exit_with_failure())

    def _stop_on_signal(self, number: int, frame: object) -> None:
        self._reactor.callFromThread(self._stop_reactor, signal.Signals(number).name)

    def _reload_on_signal(self, number: int, frame: object) -> None:
        self._reactor.callFromThread(self.reload_certificates)

    def _stop_reactor(self, name: str) -> None:
        if self._stopping:
            # Ignore a second signal. The reactor keeps running during the shutdown, and stopping it
            # twice is an error.
            self._logger.info("already stopping, {name} changes nothing", name=name)
            return
        self._stopping = True
        self._logger.info("stopping on {name}", name=name)
        if self._reactor.running:
            exit_without_waiting_for_threads(self._reactor)
            self._reactor.stop()

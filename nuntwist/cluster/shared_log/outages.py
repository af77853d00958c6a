"""Keeps clients connected while this node cannot reach the engine.

Usually all nodes lose the engine together, so a client gains nothing by reconnecting, and a crowd
would need minutes to return. The node therefore *pauses* the sessions whose clients support that.
They keep their watches, hold their writes back, and check over HTTP whether another node is ready.

::

    serving ──writes are about to fail──▶ paused ──too long, or commits stall──▶ sent away
       ▲                                    │                                       │
       └───────────── the node is ready ────┴───────────────────────────────────────┘

docs/reference/json.md describes the messages.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from twisted.logger import Logger

from nuntwist.base.addresses import node_address
from nuntwist.cluster.peers.table import Peers
from nuntwist.cluster.replica import Replica
from nuntwist.cluster.shared_log.engine_health import WRITE_SECONDS, EngineHealth
from nuntwist.cluster.shared_log.standings import Standings
from nuntwist.commit.journal import Staleness
from nuntwist.protocol.calls.results import Paused, Resumed
from nuntwist.sessions.session import Session

PAUSE_AFTER_SECONDS: Final = WRITE_SECONDS - 1.0
"""A pause begins before the first write times out, because its client would reconnect."""
MAX_PAUSE_SECONDS: Final = 300.0
"""A pause ends after this time, because a proxy may hide the ready nodes from health checks."""
REPEAT_SECONDS: Final = 20.0
"""The notice is repeated in place of the heartbeats, so that clients send no pings."""
MIN_CHECK_SECONDS: Final = 2
SLOW_CHECKS_PER_SECOND: Final = 20
"""The rate of health checks from all clients of this process, if other nodes share the outage."""
FAST_CHECKS_PER_SECOND: Final = 250
"""That rate if only this node may be affected. Other nodes cannot admit clients much faster."""
_logger = Logger()


class OutageSessions:
    """Pauses and resumes the sessions of one process.

    :param accepts_writes: returns whether this node is in sync with a primary that can commit.
    """

    def __init__(
        self,
        peers: Peers,
        replica: Replica,
        standings: Standings,
        engine_health: EngineHealth,
        accepts_writes: Callable[[], bool],
    ) -> None:
        self._peers = peers
        self._clock = peers.clock
        self._replica = replica
        self._journal = replica.journal
        self._standings = standings
        self._engine_health = engine_health
        self._accepts_writes = accepts_writes
        self._paused_at: float | None = None  # This stays set after the clients were sent away.
        self._notified_at = -math.inf
        self._notified_of: tuple[int, Staleness] | None = None

    def update(self) -> None:
        """Begin, continue or end the pause. Call this several times a second."""
        if self._paused_at is None:
            if self._is_pause_due() and self._can_keep_watches():
                self._pause()
        elif self._engine_health.away is None and self._accepts_writes():
            self._resume()
        elif not self._can_keep_watches():
            self.send_away("its data may have to be replaced")
        elif self._clock.seconds() >= self._paused_at + MAX_PAUSE_SECONDS:
            self.send_away(f"the outage has lasted {MAX_PAUSE_SECONDS:g} s")
        elif self._journal.is_paused and self._is_notice_due():
            self._notify()

    def send_away(self, why: str) -> None:
        """End the pause, if there is one, and with it the watches, so that clients reconnect."""
        if self._journal.is_paused:
            self._journal.is_paused = False
            _logger.warn("this node has told its waiting clients to reconnect: {why}", why=why)
            self._replica.state.end_json_watches()

    def _is_pause_due(self) -> bool:
        if self._engine_health.away is None:
            return False
        silence = self._clock.seconds() - self._engine_health.responded_at
        return silence >= PAUSE_AFTER_SECONDS or not self._accepts_writes()

    def _can_keep_watches(self) -> bool:
        # During a stall, a notice would queue behind the changes that are not committed.
        return self._journal.staleness is not Staleness.STARTING and not self._journal.is_stalled

    def _pause(self) -> None:
        self._paused_at = self._clock.seconds()
        self._journal.is_paused = True
        _logger.warn(
            "this node keeps its clients waiting for the engine, for up to {seconds:g} s; they move"
            " if another node is ready. Check the engine and the network",
            seconds=MAX_PAUSE_SECONDS,
        )
        self._notify()

    def _resume(self) -> None:
        self._paused_at = None
        if self._journal.is_paused:
            self._journal.is_paused = False
            sessions = self._sessions()
            _logger.info("{count} clients have stayed connected, and continue", count=len(sessions))
            for session in sessions:
                self._replica.batches.send_notice(session, Resumed())

    def _is_notice_due(self) -> bool:
        # A client can begin to watch until the node is cut off, so that change needs a notice too.
        has_changed = self._notified_of != (self._check_rate(), self._journal.staleness)
        if has_changed and self._engine_health.away is not None:
            return True
        return bool(self._clock.seconds() >= self._notified_at + REPEAT_SECONDS)

    def _notify(self) -> None:
        rate = self._check_rate()
        self._notified_at = self._clock.seconds()
        self._notified_of = (rate, self._journal.staleness)
        sessions = self._sessions()
        notice = Paused(max(MIN_CHECK_SECONDS, len(sessions) // rate))
        for session in sessions:
            self._replica.batches.send_notice(session, notice)

    def _check_rate(self) -> int:
        """Return the health checks per second. If this node is connected to others and none of them
        is the primary, they have probably lost the engine too."""
        peers = self._peers
        nodes = {node_address(peers.address_of(process)) for process in peers.connections}
        other_nodes = nodes - {node_address(peers.options.address)}
        has_primary = any(standing.epoch_number for standing in self._standings.values())
        is_shared = bool(other_nodes) and not has_primary
        return SLOW_CHECKS_PER_SECOND if is_shared else FAST_CHECKS_PER_SECOND

    def _sessions(self) -> list[Session]:
        return [
            session
            for database in self._replica.catalogue.by_id.values()
            for session in database.selected
            if session.identity.can_pause
        ]

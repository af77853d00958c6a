"""What this node may do now: its role, whether it accepts writes, and how current its data is.

Each change is reported through a method of :class:`NodeState`. All other code only reads the
attributes, which are computed in advance because each request reads some of them.

A node *is elected* from the start of its epoch until another node replaces it, and so is what the
other nodes call their primary. It *is the primary* only while it also executes writes, which it
stops doing when it hands its role over. It *accepts writes* if it is the primary, and neither its
disk nor backpressure keeps it from logging them.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum, auto
from typing import Final, NamedTuple

from nuntwist.errors import (
    NO_PRIMARY,
    NOT_CAUGHT_UP,
    NOT_PRIMARY,
    CommandError,
    Error,
    storage_unavailable,
)


class NodeRole(Enum):
    """The role of a node in its replica set."""

    RECOVERING = auto()
    """The node loads its data, and has not joined its replica set yet."""
    NO_PRIMARY = auto()
    """The node knows of no primary."""
    SECONDARY = auto()
    """The node forwards the writes of its clients to the primary."""
    PRIMARY = auto()
    """The node executes writes."""
    HANDING_OVER = auto()
    """The node executes no more writes, so that a successor can catch up."""


class _RolePermits(NamedTuple):
    is_elected: bool
    role_error: Error | None


_PERMITS: Final = {
    NodeRole.RECOVERING: _RolePermits(is_elected=False, role_error=NO_PRIMARY),
    NodeRole.NO_PRIMARY: _RolePermits(is_elected=False, role_error=NO_PRIMARY),
    NodeRole.SECONDARY: _RolePermits(is_elected=False, role_error=NOT_PRIMARY),
    NodeRole.PRIMARY: _RolePermits(is_elected=True, role_error=None),
    NodeRole.HANDING_OVER: _RolePermits(is_elected=True, role_error=NO_PRIMARY),
}


class Staleness(Enum):
    """How current the state of a node is."""

    STARTING = auto()
    """The node has not caught up with its replica set since it started. Its data and permissions
    may be arbitrarily old, so it serves only admin commands and writes that it can forward."""
    CURRENT = auto()
    """The node is the primary, or follows one."""
    CUT_OFF = auto()
    """The node has had no primary for some seconds. It still serves reads, but refuses watches in
    the JSON dialect, so that clients move to another node."""


class NodeState:
    """The role and the availability of this node. Only its methods assign its attributes.

    :ivar role_error: the error for a request that needs the primary; None if ``is_primary``.
    :ivar backpressure: why the replicated log temporarily accepts no entries; None if it does.
    :ivar write_error: the error with which writes are refused; None if ``accepts_writes``.
    :ivar stale_error: the error for the requests that are refused unless ``is_current``.
    :ivar is_lease_lapsed: whether this node is a primary that may have been replaced, because no
        majority has responded to it recently.
    :ivar commits_stalled: whether the commit index has stopped advancing; see ``stalls``.
    :ivar clients_paused: whether the sessions that can pause are waiting for the engine; see
        :mod:`nuntwist.cluster.shared_log.outages`.
    """

    def __init__(self) -> None:
        self._log_error: str | None = None
        self.backpressure: str | None = None
        self.stale_error = NOT_CAUGHT_UP
        self.is_lease_lapsed = False
        self.commits_stalled = False
        self.clients_paused = False
        self.set_role(NodeRole.RECOVERING)
        self.set_staleness(Staleness.CURRENT)

    # -- writes ------------------------------------------------------------------------------

    def set_role(self, role: NodeRole) -> None:
        """Change the role."""
        permits = _PERMITS[role]
        self.role = role
        self.role_error = permits.role_error
        self.is_elected = permits.is_elected
        self.is_primary = permits.role_error is None
        self._update_write_error()

    def set_backpressure(self, reason: str | None) -> None:
        """Refuse writes until the replicated log has caught up; None accepts them again."""
        self.backpressure = reason
        self._update_write_error()

    def set_log_error(self, reason: str | None) -> None:
        """Refuse writes because this node's own log does, as on a full disk; None accepts them."""
        if reason != self._log_error:
            self._log_error = reason
            self._update_write_error()

    @contextmanager
    def forcing_writes(self) -> Iterator[None]:
        """Accept the writes of a block, whatever the reason for refusing others."""
        self._set_write_error(None)
        try:
            yield
        finally:
            self._update_write_error()

    def _update_write_error(self) -> None:
        error = self.role_error
        reason = self._log_error or self.backpressure
        if error is None and reason is not None:
            # The write may be a retry of one that is still queued in the log and will be committed.
            # Under backpressure, a final error would wrongly tell the client that it had failed.
            error = storage_unavailable(reason, retry=self.backpressure is not None)
        self._set_write_error(error)

    def _set_write_error(self, error: Error | None) -> None:
        self.write_error = error
        self.accepts_writes = error is None

    # -- reads and watches -------------------------------------------------------------------

    def set_staleness(self, staleness: Staleness) -> None:
        """Record how current the data is."""
        self.staleness = staleness
        self.is_starting = staleness is Staleness.STARTING
        self.is_current = staleness is Staleness.CURRENT
        self.is_cut_off = staleness is Staleness.CUT_OFF

    def set_stale_error(self, error: Error) -> None:
        """Set the error that tells clients why the data is not current."""
        self.stale_error = error

    def set_lease_lapsed(self, is_lapsed: bool) -> None:
        """Record that the lease of this primary has lapsed, or that it no longer is lapsed."""
        self.is_lease_lapsed = is_lapsed

    def set_commits_stalled(self, is_stalled: bool) -> None:
        """Record that the commit index has stopped advancing, or advances again."""
        self.commits_stalled = is_stalled

    def set_clients_paused(self, is_paused: bool) -> None:
        """Record that clients wait for the engine, or have continued or left."""
        self.clients_paused = is_paused

    def require_started(self) -> None:
        """Raise CommandError until this node has caught up after its start."""
        if self.is_starting:
            raise CommandError(self.stale_error)

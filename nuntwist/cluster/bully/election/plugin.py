"""Wraps the election of a plugin, so that its exceptions cannot interrupt the node's own work."""

from collections.abc import Callable

from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure
from zope.interface import implementer

from nuntwist.interfaces import IElection, IElectionEvents, IElectionKind, IVoter
from nuntwist.plugin_loading import starting, verify_plugin

Report = Callable[[str, Failure, str], None]
"""Counts and logs an exception; it takes the name of the plugin, the failure, and its effect."""


@implementer(IElectionKind)
class PluginElectionKind:
    """Creates the elections of a plugin, each in a :class:`PluginElection`."""

    def __init__(self, original: IElectionKind, report: Report) -> None:
        self.name: str = original.name
        self._original = original
        self._report = report

    def make(self, voter: IVoter) -> IElection:
        """Create an election.

        :raise StartError: if it cannot be created, or does not implement its interfaces.
        """
        about = f"The election {self.name}"
        voter.lease = float("inf")
        with starting(about):
            election = self._original.make(voter)
        verify_plugin(IElection, election, about)
        if IElectionEvents.providedBy(election):
            verify_plugin(IElectionEvents, election, about)
        return PluginElection(election, self.name, self._report)


@implementer(IElection, IElectionEvents)
class PluginElection:
    """The election of a plugin; its interfaces describe the methods."""

    def __init__(self, original: IElection, name: str, report: Report) -> None:
        self._original = original
        self._name = name
        self._report = report
        self._events = IElectionEvents(original, None)

    @property
    def number(self) -> int:
        return int(self._original.number)

    @property
    def primary(self) -> int | None:
        primary: int | None = self._original.primary
        return primary

    @property
    def eligible(self) -> bool:
        return bool(self._original.eligible)

    def start(self) -> None:
        with starting(f"The election {self._name}"):
            self._original.start()

    def stop(self) -> None:
        self._call(self._original, "stop")

    def step_down(self, successor: int = 0) -> None:
        self._call(self._original, "step_down", successor)

    def confirm(self) -> Deferred[None]:
        confirmed = self._call(self._original, "confirm")
        if isinstance(confirmed, Deferred):
            return confirmed
        failure = Failure(TypeError("confirm() must return a Deferred"))
        self._report(self._name, failure, "a linearizable read was refused")
        return fail(failure)

    def update(self) -> None:
        self._call(self._events, "update")

    def log_received(self, node: int, number: int) -> None:
        self._call(self._events, "log_received", node, number)

    def log_acknowledged(self, node: int, number: int, sent: float) -> None:
        self._call(self._events, "log_acknowledged", node, number, sent)

    def _call(self, target: object, method: str, *arguments: object) -> object:
        """Return the result of a method; None if there is no target, or after an exception."""
        try:
            return None if target is None else getattr(target, method)(*arguments)
        except Exception:
            self._report(self._name, Failure(), f"its {method}() has not succeeded")
            return None

"""Clients that cause conflicts, and arbiters that resolve them.

They use a database with the strategy ``arbiter``. A *conflict writer* mostly writes with versions
that are too low, and records the conflicts that the responses report. Like an acknowledged write,
such a conflict must never be lost. An *arbiter* resolves conflicts in any order and sometimes
twice, stays silent for a while, or connects to another node. It resolves them with values that no
other client writes, so each value in the log can be traced to one decision.

At the end all conflicts are resolved, and the log is checked
(:mod:`tests.simulation.conflict_checks`).
"""

import re
from typing import Final, override

from tests.simulation.clients.client import Client
from tests.simulation.cluster import Cluster
from tests.simulation.linearizability.history import REMOVE, SET, SET_SAFE

CONFLICT_DATABASE: Final = "c"
"""The name of the database in which the simulated clients cause and resolve conflicts."""
_UNRESOLVED: Final = "error $$conflitct unresolved "
_EXPECTED: Final = (
    "error An conflitct happend and there is no arbiter client not connected ",
    "error key is in conflict resolution ",
)
# Messages to arbiters do not end with a line break, so every value here ends with "!", which marks
# the end of the message.
_MESSAGE: Final = re.compile(rb"resolve (\d+) \w+ (-?\d+) (\w+) (\S*) (\S+)!")


class ConflictWriter(Client):
    """A client whose writes mostly have an outdated version, so that they cause conflicts."""

    database = CONFLICT_DATABASE
    _asked = 0

    @override
    def first(self) -> list[str]:
        """Return the command that makes this connection's writes wait for a majority."""
        return ["write-concern majority"]

    @override
    def ready(self) -> None:
        """Send the next command after a short time."""
        self.wait(self.rng.expovariate(6.0), self._ask)

    def _ask(self) -> None:
        kind = self.rng.choice((SET, SET_SAFE, SET_SAFE, SET_SAFE, REMOVE))
        key = f"k{self.rng.randrange(self.plan.keys)}"
        self._asked += 1
        value = f"{self.number}.{self._asked}!"
        self._value = None if kind == REMOVE else value.encode()
        version = self.rng.choice((-5, -5, 0, 3, 100))
        text = {SET: f"set {key} {value}", REMOVE: f"remove {key}"}
        self.say(text.get(kind, f"set-safe {key} {version} {value}"))

    @override
    def on_response(self, response: str) -> None:
        """Record the acknowledged write, or the reported conflict."""
        line = response.removesuffix("\n")
        if line == "ok ":
            if self._value is not None:
                self.promises.answered_write(self._value, True)
        elif line.startswith(_UNRESOLVED):
            self.promises.answered_write(line.removeprefix(_UNRESOLVED).strip().encode(), True)
        elif line not in _EXPECTED:
            self.give_up()
            return
        self.ready()


class Arbiter(Client):
    """A client that is notified of conflicting writes, and decides which value each key gets.

    :ivar given: maps each value that the arbiter has sent to the number of its conflict.
    :ivar always_responds: whether the arbiter never pauses and never disconnects.
    """

    database = CONFLICT_DATABASE

    def __init__(self, cluster: Cluster, number: int) -> None:
        super().__init__(cluster, number)
        self.given: dict[bytes, bytes] = {}
        self.always_responds = False

    @override
    def first(self) -> list[str]:
        """Return the commands that register a new connection as an arbiter."""
        self._open: dict[bytes, tuple[str, str]] = {}
        return ["arbiter", "write-concern majority"]

    @override
    def split(self, data: bytes) -> tuple[list[str], bytes]:
        """Remove the conflict notifications from the input, and split the rest into lines."""
        for number, version, key, *_ in _MESSAGE.findall(data):
            self._open[number] = version.decode(), key.decode()
        return super().split(_MESSAGE.sub(b"", data))

    @override
    def ready(self) -> None:
        """Schedule the resolution of the next conflict, usually after a short delay."""
        rng = self.rng
        if self.always_responds or rng.random() > 0.05:
            self.wait(rng.uniform(0.02, 0.3), self._decide)
        else:
            # Stay silent for a while, and then either continue or disconnect.
            end = rng.choice((self._decide, self.give_up))
            self.wait(rng.uniform(1.0, 6.0), end)

    def _decide(self) -> None:
        if not self._open:
            self.ready()
            return
        rng = self.rng
        number = next(iter(self._open))
        if rng.random() < 0.2:
            number = rng.choice(list(self._open))
        version, key = self._open[number]
        if rng.random() < 0.3:
            version = rng.choice(("-1", "0", "50"))
        value = f"{self.number}.{len(self.given) + 1}!"
        self.given[value.encode()] = number
        self._responding = number, value.encode()
        self.say(f"resolve {number.decode()} {CONFLICT_DATABASE} {key} {version} {value}")

    @override
    def on_response(self, response: str) -> None:
        """Handle the response to ``resolve``, and record the chosen value as an acknowledged
        write."""
        number, value = self._responding
        if response == "ok \n":
            self.promises.answered_write(value, True)
        elif not response.startswith("error no such conflict"):
            self.give_up()
            return
        if self.rng.random() < 0.9:
            # One time in ten, keep the resolved conflict in the list, to test that a second
            # ``resolve`` for it does no harm.
            self._open.pop(number, None)
        self.ready()

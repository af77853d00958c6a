"""The rules of a run with visitors, and the check of the counts that these rules maintain.

After each record of each log, the field ``total`` of every post must equal the number of its likes
(or stars), unless the key ``$$recount`` shows that new rules are still being applied.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

from twisted.internet.task import deferLater

from nuntwist.interfaces import Received
from nuntwist.model.database import RECOUNT_KEY, RULES_KEY
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.node import SimulatedNode
from tests.simulation.states import States

COUNTED: Final = ("likes", "stars")
"""The two key prefixes whose keys the field ``total`` of a post can count. The access rules switch
between them during a run, which forces the primary to recompute all totals."""
STEP_SECONDS: Final = 0.3
_RULES: Final = """
[keys."posts/{id}"]
list = "anyone"
write = "anyone"
counts = { total = "COUNTED/{id}/*" }
order_by = ["total"]
[keys."likes/{id}/{user}"]
list = "anyone"
write = "{user}"
[keys."stars/{id}/{user}"]
list = "anyone"
write = "{user}"
[keys."online/{session}"]
write = "anyone"
[keys."members/{user}"]
write = "anyone"
[keys."secrets/{about}"]
list = "exists members/{me}"
write = "anyone"
[keys."count/{session}"]
list = "anyone"
write = "exists members/{me}"
""".replace("\nwrite", '\nrate = "1000/second"\nwrite')


def rules_counting(counted: str) -> str:
    """Return the rules in which posts count the keys with the prefix ``counted``."""
    return _RULES.replace("COUNTED", counted)


class CountChecks:
    """Checks after each log record that the field ``total`` of each post equals its number of likes
    (or stars).

    :ivar checked: how many totals above zero were compared.
    :ivar taken_over: how many recounts (recomputations of all totals after a change of the rules)
        began under one primary and finished in a later epoch.
    """

    def __init__(self, states: States) -> None:
        self._states = states
        self.checked = self.taken_over = 0
        # Maps the hash of a log to two facts about its end: whether posts count "likes" or "stars",
        # and the epoch in which an unfinished recount began (None if there is none).
        self._after: dict[bytes, tuple[str, int | None]] = {}

    def logged(self, record: Received, hashed: bytes, before: bytes) -> None:
        """Check the totals of all posts after a log record. Call :meth:`States.logged` with the
        record first, because it computes the content that is checked."""
        if hashed in self._after:
            return
        (counted, began), epoch = self._after.get(before, ("", None)), record.epoch.number
        for op in record.entries:
            if op.database_id != self._states.database:
                continue
            if op.key == RULES_KEY:
                text = (op.value or b"").decode()
                counted = next(one for one in COUNTED if f"{one}/{{id}}/*" in text)
            elif op.key == RECOUNT_KEY:
                self.taken_over += op.value is None and began not in (None, epoch)
                began = None if op.value is None else epoch
        self._after[hashed] = counted, began
        if counted and began is None:
            self._check(counted, f"{epoch}-{record.entries[-1].index}")

    def _check(self, counted: str, position: str) -> None:
        content = self._states.at(position) or {}
        for key, (_, value) in content.items():
            if key.startswith("posts/"):
                prefix = key.replace("posts", counted) + "/"
                number = sum(one.startswith(prefix) for one in content)
                self.checked += number > 0
                if value.get("total") != number:
                    raise Violation(
                        f"at {position}, {key} has a wrong count: {value}, not {number}"
                    )

    def is_recounting(self, hashed: bytes) -> bool:
        """Whether the totals are still being recomputed for new rules, at the end of the log with
        this hash."""
        return self._after[hashed][1] is not None


class SlowRecounts:
    """A scheduler that slows down recounts (the recomputation of counted fields after a change of
    the rules). As in a large database, writes and faults then happen in the middle of them."""

    def __init__(self, node: SimulatedNode) -> None:
        self._scheduler, self._process = node.core.rules.scheduler, node.process
        self.call_later: Callable[..., Any] = self._scheduler.call_later
        self.clock = self._scheduler.clock

    def work(self, steps: Iterator[object]) -> object:
        """Run the steps of a recount, with a pause before each."""

        def slowly() -> Iterator[Any]:
            yield deferLater(self._process, STEP_SECONDS)
            for step in steps:
                yield step or deferLater(self._process, STEP_SECONDS)

        return self._scheduler.work(slowly())

"""Lets the ends of short jobs, and the starts of the next ones, share one commit.

A job waits for the commit of its start. If each end were stored at once, the first one would begin
a flush of its own, and the starts that follow would wait for that flush and for the next one. So
the runner stores nothing until the jobs that it has last started, a *round*, have all ended. It
waits little longer than a commit takes, because the round may contain a long job.
"""

from collections.abc import Sequence
from typing import Final

from nuntwist.app.jobs.runs import JobAttempt, RunStage

AWAITED_COMMITS: Final = 1.5
"""How long a round is awaited, as a multiple of the duration of a commit. The commit of its starts
takes up most of this time."""
MAX_WAIT_SECONDS: Final = 0.1
"""The upper limit of that time, so that one stalled commit does not delay later jobs."""


class Rounds:
    """Decides how long a runner waits for its latest round. All times are monotonic seconds."""

    def __init__(self) -> None:
        self._runs: Sequence[JobAttempt] = ()
        self._stored_at = 0.0
        self._commit_seconds = 0.0

    def begin(self, runs: Sequence[JobAttempt], now: float) -> None:
        """Record that the starts of some runs have been stored together."""
        self._runs = runs
        self._stored_at = now

    def note_commit(self, run: JobAttempt, now: float) -> None:
        """Record that the start of a run is committed."""
        if self._runs and run is self._runs[0]:
            self._commit_seconds = now - self._stored_at

    def remaining_seconds(self, now: float) -> float:
        """Return how much longer to wait at most; 0 if the wait is over."""
        if all(run.stage is RunStage.ENDED for run in self._runs):
            return 0.0
        wait = min(AWAITED_COMMITS * self._commit_seconds, MAX_WAIT_SECONDS)
        return max(0.0, self._stored_at + wait - now)

"""Waits for the background jobs of a test database, by polling the admin API."""

import time
from contextlib import suppress
from typing import Any, Final

from nuntwist.client.blocking import Admin
from nuntwist.client.errors import Conflict, NotFound, Timeout

POLL_SECONDS: Final = 0.02


class JobFailed(AssertionError):
    """A run of a job has failed. The message has the job's name and its error."""


class JobWaiter:
    """Waits for the jobs of one database, and reports each failed attempt once."""

    def __init__(self, admin: Admin, database: str) -> None:
        self._admin = admin
        self._database = database
        self._reported: dict[str, tuple[int, str]] = {}

    def wait(self, timeout: float) -> list[dict[str, Any]]:
        """Wait until no job is due or running, and return the jobs that remain."""
        deadline = time.monotonic() + timeout
        functions = self._admin.functions(self._database)
        repeating = {item["name"] for item in functions if item.get("every") or item.get("cron")}
        was_idle = False
        while True:
            jobs = self._admin.jobs(self._database)
            self._raise_new_failure(jobs)
            # The node stores the first run of a repeating job shortly after the database is
            # created.
            pending = repeating - {job["name"] for job in jobs}
            pending |= {job["name"] for job in jobs if _is_due_or_running(job)}
            # A long list of jobs arrives in parts, and can miss a job that was scheduled in
            # between. So require two idle polls in a row.
            if was_idle and not pending:
                return jobs
            was_idle = not pending
            if pending and time.monotonic() > deadline:
                names = ", ".join(sorted(pending))
                raise Timeout(f"jobs are still due or running after {timeout:g} s: {names}")
            time.sleep(POLL_SECONDS if pending else 0)

    def run_now(self, name: str, timeout: float) -> None:
        """Make the stored jobs of a function due, and wait for them."""
        selected = [job for job in self.wait(timeout) if job["name"] == name]
        if not selected:
            raise NotFound(f"no job of {name} waits for a later time; for due jobs, use run_jobs()")
        for job in selected:
            self._reported.pop(job["id"], None)
            # The job may have become due meanwhile, and be running or done.
            with suppress(Conflict, NotFound):
                self._admin.retry_job(self._database, job["id"])
        self.wait(timeout)

    def _raise_new_failure(self, jobs: list[dict[str, Any]]) -> None:
        for job in jobs:
            # A crash of the application process sets the error, but counts as no attempt.
            failure = job["attempts"], job.get("error") or ""
            if failure[1] and failure != self._reported.get(job["id"]):
                self._reported[job["id"]] = failure
                raise JobFailed(f"the job {job['name']} has failed: {job['error']}")


def _is_due_or_running(job: dict[str, Any]) -> bool:
    is_due = job["state"] == "scheduled" and job["due"] <= time.time() * 1000
    return bool(is_due or job["state"] == "running")

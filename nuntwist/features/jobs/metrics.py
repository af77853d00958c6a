"""The metrics of stored jobs."""

from collections.abc import Sequence

lazy from prometheus_client.core import GaugeMetricFamily, Metric

from nuntwist.features.jobs.inspection import JobSummary


def job_metrics(summaries: Sequence[JobSummary]) -> list[Metric]:
    """Return the gauges of the jobs of each database."""
    by_state = GaugeMetricFamily(
        "nuntwist_jobs_by_state",
        "On the primary: stored jobs that are scheduled, running, failed, held or missing.",
        labels=["database", "state"],
    )
    overdue = GaugeMetricFamily(
        "nuntwist_jobs_overdue_seconds",
        "On the primary: how long the oldest due job has waited for its start.",
        labels=["database"],
    )
    failures = GaugeMetricFamily(
        "nuntwist_job_consecutive_failures",
        "On the primary: runs of a repeating job that have failed since its last success.",
        labels=["database", "function"],
    )
    for summary in summaries:
        overdue.add_metric([summary.database], summary.overdue_seconds)
        for state, count in summary.by_state.items():
            by_state.add_metric([summary.database, state], count)
        for function, count in summary.failures.items():
            failures.add_metric([summary.database, function], count)
    return [by_state, overdue, failures]

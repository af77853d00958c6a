"""The metrics of links and their conflicts."""

from collections.abc import Iterator, Sequence

lazy from prometheus_client.core import GaugeMetricFamily, Metric

from nuntwist.features.links.results import LinksReport


def link_metrics(reports: Sequence[LinksReport]) -> Iterator[Metric]:
    """Yield the gauges of each linked database, and of each of its links."""
    text = "Keys with unresolved concurrent writes from linked sites."
    conflicts = GaugeMetricFamily("nuntwist_link_conflicts", text, labels=["database"])
    for report in reports:
        conflicts.add_metric([report.database], report.conflicts)
    yield conflicts
    for name, field, text in (
        ("connected", "connected", "1 while a link is connected."),
        ("lag_seconds", "lag", "age of the oldest change that the other site has not confirmed."),
        (
            "last_contact_timestamp_seconds",
            "last_contact",
            "when the other site last sent data.",
        ),
        ("clock_skew_seconds", "clock_skew", "how far the clock of the other site is ahead."),
    ):
        labels = ["database", "link"]
        family = GaugeMetricFamily(
            f"nuntwist_link_{name}", f"On the primary: {text}", labels=labels
        )
        for report in reports:
            for link in report.links:
                if (value := getattr(link, field)) is not None:
                    family.add_metric([report.database, link.name], value)
        yield family

"""Draws the chart of the manual: the time from a write to its watchers."""

from collections.abc import Sequence
from pathlib import Path

from benchmarks.harness.figures import Row
from benchmarks.web_pages.delivery import WATCHERS

SERIES = (
    ("ours", "p50", "nuntwist, median", "#2a7f62"),
    ("ours", "p99", "nuntwist, 99th percentile", "#9fd3bf"),
    ("baseline", "p50", "Redis, median", "#666666"),
    ("baseline", "p99", "Redis, 99th percentile", "#c8c8c8"),
)
BAR_WIDTH = 0.2


def draw(rows: Sequence[Row], path: Path) -> str:
    """Draw the results of the group ``delivery`` as a PNG, and return a status message."""
    by_name = {row.name: row for row in rows}
    if f"delivery-{WATCHERS[-1]}-p99" not in by_name:
        return "no plot: it needs the group delivery"
    try:
        from matplotlib.figure import Figure
    except ImportError:
        return "no plot: matplotlib is not installed"
    figure = Figure(figsize=(7, 3.8), layout="tight")
    axes = figure.subplots()
    for number, (server, percentile, label, colour) in enumerate(SERIES):
        sides = [getattr(by_name[f"delivery-{count}-{percentile}"], server) for count in WATCHERS]
        if None in sides:
            continue
        offset = BAR_WIDTH * (number - (len(SERIES) - 1) / 2)
        positions = [group + offset for group in range(len(WATCHERS))]
        delays = [side.figure for side in sides]
        bars = axes.bar(positions, delays, BAR_WIDTH, color=colour, label=label)
        axes.bar_label(bars, fmt="%.1f", fontsize=9)
    axes.set_xticks(range(len(WATCHERS)), [f"{count:,} watchers" for count in WATCHERS])
    axes.set_ylabel("from a write to a watcher (ms)")
    axes.legend(frameon=False, fontsize=9)
    axes.spines[["top", "right"]].set_visible(False)
    figure.savefig(path, dpi=120)
    return f"plot written to {path}"

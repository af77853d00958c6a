"""Formats the results of a run as a readable table, and as JSON."""

import datetime
import importlib.metadata
import os
import platform
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import psutil

from benchmarks.harness.figures import Reach, Row, Side, Target, spread

MAX_STEAL = 0.05
"""The share of a core that the host may withhold before the results say so."""


def number(value: float) -> str:
    """Format a number with three significant digits, or with thousands separators if it is
    large."""
    if value >= 1000:
        return f"{value:,.0f}"
    return f"{value:.3g}" if value < 100 else f"{value:.0f}"


def figure(side: Side | None, unit: str) -> str:
    """Format the result of a server, with its unit."""
    if side is None:
        return "-"
    return f"{number(side.figure)}{'' if unit.startswith('/') else ' '}{unit}"


def goal(target: Target | None, unit: str) -> str:
    """Format a target."""
    if target is None:
        return ""
    if target.reach is Reach.RATIO:
        return f">= {target.value:.2f}"
    if target.reach is Reach.TIMES:
        return f"<= {target.value:.2f}"
    if target.reach is Reach.AT_LEAST:
        return f">= {number(target.value)} {unit}"
    return f"<= {number(target.value)} {unit}"


def shares(side: Side | None) -> str:
    """Format the CPU utilization of the server and the load generator, in percent."""
    if side is None or side.cpu is None or side.generator is None:
        return ""
    return f"{side.cpu * 100:.0f}/{side.generator * 100:.0f}"


def ratio(value: float, target: Target | None) -> str:
    """Format a ratio with two decimals, or with more if it would then seem to equal its target."""
    decimals = 2
    if target is not None and target.is_ratio:
        while value != target.value and round(value, decimals) == target.value:
            decimals += 1
    return f"{value:.{decimals}f}"


def spreads(row: Row, target: Target | None) -> str:
    """Format the spread of the ratio, and that of our result if it has a target or no baseline."""
    if len(row.ours.rounds) == 1:
        return ""
    texts = []
    if row.ratios:
        low, high = spread(row.ratios)
        texts.append(f"{ratio(low, target)} to {ratio(high, target)}")
    if not row.ratios or (target is not None and not target.is_ratio):
        low, high = spread(row.ours.rounds)
        texts.append(f"{number(low)} to {figure(Side([high]), row.unit)}")
    return "; ".join(texts)


def cells(row: Row, targets: bool) -> list[str]:
    """Return the cells of a row as strings."""
    target = row.target if targets else None
    texts = [
        row.title,
        figure(row.ours, row.unit),
        figure(row.baseline, row.unit),
        "" if row.ratio is None else ratio(row.ratio, target),
        spreads(row, target),
        str(len(row.ours.rounds)),
    ]
    if targets:
        texts += [goal(target, row.unit), row.reached or ""]
    return [*texts, shares(row.ours), shares(row.baseline)]


def table(
    rows: Sequence[Row], names: tuple[str, str] = ("nuntwist", "Redis"), targets: bool = True
) -> str:
    """Return the rows as a Markdown table with aligned columns.

    :param names: the names of the two servers.
    :param targets: whether to show the targets.
    """
    head = ["measure", *names, "ratio", "spread", "rounds"]
    head += ["to reach", "reached"] if targets else []
    head += [f"cpu % {name}/load" for name in names]
    return _aligned(head, [cells(row, targets) for row in rows])


def _aligned(head: list[str], body: list[list[str]]) -> str:
    """Return a Markdown table in which all columns but the first are aligned to the right."""
    widths = [max(3, *map(len, column)) for column in zip(head, *body, strict=True)]
    rule = ["-" * widths[0], *("-" * (width - 1) + ":" for width in widths[1:])]
    return "\n".join(
        "| "
        + " | ".join(
            text.rjust(width) if column else text.ljust(width)
            for column, (text, width) in enumerate(zip(line, widths, strict=True))
        )
        + " |"
        for line in (head, rule, *body)
    )


def missed_targets(tables: Mapping[str, Sequence[Row]]) -> str:
    """Return the last section of the results, which lists the rows that miss their target.

    :param tables: the rows of each table, by its title.
    """
    body = [[title, *miss] for title, rows in tables.items() for miss in _misses(rows)]
    if body:
        listing = _aligned(["table", "measure", "result", "to reach"], body)
        text = f"The text above each table gives the reasons that are known.\n\n{listing}"
    else:
        text = "No target is missed."
    return f"\n## Missed targets\n\n{text}\n"


def _misses(rows: Sequence[Row]) -> Iterator[tuple[str, str, str]]:
    """Yield the title, the result and the target of each row that misses its target."""
    parent = ""
    for row in rows:
        if row.title.startswith(" "):
            # An indented title continues the last one that is not indented.
            title = f"{parent}: {row.title.strip()}"
        else:
            title = parent = row.title
        target = row.target
        if target is None or row.reached != "NO":
            continue
        if target.is_ratio and row.ratio is not None:
            result = ratio(row.ratio, target)
        else:
            result = figure(row.ours, row.unit)
        yield title, result, goal(target, row.unit)


def steal_seconds() -> float:
    """Return the time for which the host has kept the cores of this virtual machine waiting."""
    return float(getattr(psutil.cpu_times(), "steal", 0.0))


def steal_warning(stolen: float, elapsed: float) -> str:
    """Return a paragraph for a section that the host has disturbed, or else an empty string.

    :param stolen: by how much :func:`steal_seconds` has grown in the ``elapsed`` seconds.
    """
    if stolen <= MAX_STEAL * elapsed:
        return ""
    share = f"{100 * stolen / elapsed:.0f} %"
    return f"\nThe host was busy: the steal time was {share} of a core, which lengthens waits.\n"


def side_as_data(side: Side | None) -> dict[str, object] | None:
    if side is None:
        return None
    return {
        "figure": side.figure,
        "spread": spread(side.rounds),
        "rounds": list(side.rounds),
        "server_cpu": side.cpu,
        "generator_cpu": side.generator,
        "notes": side.notes,
    }


def row_as_data(row: Row) -> dict[str, object]:
    """Return a row for the JSON file."""
    target = row.target
    return {
        "name": row.name,
        "title": row.title.strip(),
        "unit": row.unit,
        "ours": side_as_data(row.ours),
        "baseline": side_as_data(row.baseline),
        "ratio": row.ratio,
        "ratio_spread": spread(row.ratios) if row.ratios else None,
        "target": None
        if target is None
        else {"reach": target.reach.name.lower(), "value": target.value},
        "reached": row.reached,
    }


def _output(command: Sequence[str], directory: Path | None = None) -> str:
    """Return the output of a program, or an empty string if it fails or is not installed."""
    try:
        ran = subprocess.run(command, capture_output=True, text=True, cwd=directory, check=True)
    except OSError, subprocess.CalledProcessError:
        return ""
    return ran.stdout.strip()


def _version(package: str) -> str:
    try:
        return importlib.metadata.version(package)
    except importlib.metadata.PackageNotFoundError:
        return ""


def _cpu_model() -> str:
    try:
        text = Path("/proc/cpuinfo").read_text()
    except OSError:
        return platform.processor()
    match = re.search(r"model name\s*:\s*(.*)", text)
    return match[1] if match else platform.processor()


def _file_system(directory: Path) -> str:
    """Return the type and the device of the file system that holds a directory."""
    # If several file systems are mounted at one path, the last one hides the others.
    mounts = {Path(mount.mountpoint): mount for mount in psutil.disk_partitions(all=True)}
    for path in directory.resolve().parents:
        if path in mounts:
            return f"{mounts[path].fstype} on {mounts[path].device}"
    return "unknown file system"


def facts(tree: Path, directory: Path) -> dict[str, object]:
    """Return the context of the results: machine, versions, revision and date.

    :param directory: the temporary directory for the data of the servers.
    """
    redis = re.search(r"v=(\S+)", _output(["redis-server", "--version"]))
    etcd = re.search(r"Version: (\S+)", _output(["etcd", "--version"]))
    return {
        "date": datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds"),
        "revision": _output(["git", "rev-parse", "HEAD"], tree),
        "changed since": bool(_output(["git", "status", "--porcelain"], tree)),
        "machine": {
            "processor": _cpu_model(),
            "cores": os.cpu_count(),
            "kernel": platform.release(),
            "file system": _file_system(directory),
            "load before": os.getloadavg()[0],
        },
        "versions": {
            "python": sys.version.split()[0],
            "twisted": _version("twisted"),
            "autobahn": _version("autobahn"),
            "redis": redis[1] if redis else "",
            "etcd": etcd[1] if etcd else "",
        },
    }


def heading(known: dict[str, object]) -> str:
    """Return the heading of the results table: the date, revision, machine and software
    versions."""
    machine = known["machine"]
    versions = known["versions"]
    if not isinstance(machine, dict) or not isinstance(versions, dict):
        raise TypeError("facts of an unknown shape")
    texts = [f"{name.capitalize()} {version}" for name, version in versions.items() if version]
    revision = str(known["revision"])[:10] or "no revision"
    changed = " with changes" if known["changed since"] else ""
    cores = f"{machine['cores']} x {machine['processor']}"
    hardware = f"{cores}; {machine['file system']}"
    return f"{known['date']}, {revision}{changed}; {hardware}; {', '.join(texts)}"

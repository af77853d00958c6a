"""Compares the working tree with an earlier git revision, by measuring both alternately."""

from __future__ import annotations

import io
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path

from benchmarks import run_k6
from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row
from benchmarks.single_node import growth, jobs, processor, throughput
from benchmarks.web_pages import crowd, delivery, small_machine, visitor


class UnknownRevision(Exception):
    """Git does not know the revision. The message is git's own error message."""


def unpack(tree: Path, revision: str, directory: Path) -> str:
    """Extract the files of a revision into a directory, and return its short id.

    This uses ``git archive`` instead of a worktree, so it leaves nothing behind in the repository.

    :raise UnknownRevision: there is no revision of that name.
    """
    archive = _git(tree, "archive", "--format=tar", revision)
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(directory, filter="data")
    return _git(tree, "rev-parse", "--short", f"{revision}^{{commit}}").decode().strip()


def _git(tree: Path, *words: str) -> bytes:
    ran = subprocess.run(["git", *words], cwd=tree, capture_output=True)
    if ran.returncode:
        raise UnknownRevision(ran.stderr.decode(errors="replace").strip())
    return ran.stdout


def run(bench: Bench, earlier: Path, name: str, groups: set[str]) -> Iterator[Row]:
    """Run the selected benchmarks against both the working tree and an earlier revision.

    Benchmarks that do not support such a comparison are skipped.

    :param earlier: the directory into which the earlier revision was unpacked.
    :param name: the name of that revision in the results table.
    """
    if groups & set(throughput.TITLES):
        with bench.node() as ours, bench.node(earlier, name) as theirs:
            yield from throughput.run(bench, ours, theirs, groups)
    if "k6" in groups:
        yield from run_k6.rows(bench, earlier)
    if "processor" in groups:
        yield from processor.run(bench, earlier)
    if "crowd" in groups:
        yield from crowd.run(bench, earlier)
    if "delivery" in groups:
        yield from delivery.run(bench, earlier)
    if "small" in groups:
        yield from small_machine.run(bench, earlier)
    if "visitor" in groups:
        yield from visitor.run(bench, earlier)
    if "jobs" in groups:
        yield from jobs.run(bench, earlier)
    if "growth" in groups:
        yield from growth.run(bench, earlier)

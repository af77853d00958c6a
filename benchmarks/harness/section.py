"""Repeats a benchmark on new servers, alone or in alternation with an earlier revision."""

import inspect
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from benchmarks.harness.bench import Bench, alternate
from benchmarks.harness.figures import ENOUGH_ROUNDS, Row


@dataclass(frozen=True)
class Section:
    """One table of the results, and the benchmark that measures it.

    :ivar groups: the names with which ``--only`` selects it.
    :ivar measure: takes a ``Bench``, starts its own servers, and yields the rows of one run.
    :ivar runs: the default number of runs. It is lower for benchmarks that take minutes.
    :ivar takes_revision: whether ``measure`` takes the source tree of an earlier revision as a
        second argument, and compares with it by itself. Otherwise whole runs alternate.
    :ivar described_by: the functions whose docstrings give the method, if the module of ``measure``
        has several sections. Otherwise the docstring of that module gives it.
    """

    title: str
    groups: set[str]
    measure: Callable[..., Iterator[Row]]
    runs: int = ENOUGH_ROUNDS
    takes_revision: bool = False
    described_by: Sequence[Callable[..., object]] = ()

    @property
    def method(self) -> str:
        """How the rows are measured, as Markdown."""
        function = self.measure.func if isinstance(self.measure, partial) else self.measure
        sources = list[object](self.described_by) or [inspect.getmodule(function)]
        return "\n\n".join(_as_markdown(inspect.getdoc(source) or "") for source in sources)

    def rows(self, bench: Bench, earlier: Path | None) -> Iterator[Row]:
        """Yield the rows of all runs, which ``pool_rows`` can combine.

        :param earlier: the source tree of the revision that is the baseline, if any.
        """
        runs = bench.settings.runs or min(self.runs, bench.settings.rounds)
        bench = bench.for_one_of(runs)
        if earlier and not self.takes_revision:
            yield from self._alternate_runs(bench, earlier, runs)
            return
        for _ in range(runs):
            yield from self.measure(bench, earlier) if earlier else self.measure(bench)

    def _alternate_runs(self, bench: Bench, earlier: Path, runs: int) -> Iterator[Row]:
        def run(tree: Path) -> list[Row]:
            return list(self.measure(bench.for_tree(tree)))

        ours, theirs = alternate([partial(run, bench.tree), partial(run, earlier)], runs)
        for our_rows, their_rows in zip(ours, theirs, strict=True):
            for our_row, their_row in zip(our_rows, their_rows, strict=True):
                # The revision replaces any other baseline that the title names.
                title = (
                    our_row.title.partition(" beside ")[0] if our_row.baseline else our_row.title
                )
                yield replace(our_row, title=title.rstrip(","), baseline=their_row.ours)


def _as_markdown(docstring: str) -> str:
    """Return the prose of a docstring, without its fields such as ``:param``."""
    prose = docstring.partition("\n\n:")[0]
    return prose.replace("``", "`")

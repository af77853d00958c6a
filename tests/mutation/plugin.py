"""A pytest plugin that runs the collected tests against a random sample of mutants.

The tests are collected once. Each mutant is applied in a forked process, which runs the tests that
reach the mutated statement until one fails.
"""

import hashlib
import multiprocessing
import random
import re
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
from _pytest.runner import runtestprotocol

from tests.mutation.changes import changed_lines
from tests.mutation.mutants import Module, Mutant, all_functions

SOURCES = [
    "nuntwist/cluster/bully/election/*.py",
    "nuntwist/cluster/bully/replication/*.py",
    "nuntwist/model/access/policy.py",
    "nuntwist/model/access/rules/visitor_policy.py",
    "nuntwist/core/operations/writes/writer.py",
    "nuntwist/app/jobs/*.py",
]
MAX_TEST_SECONDS = 120
_CHANGES = pytest.StashKey[dict[Path, set[int]]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    add = parser.getgroup("mutation").addoption
    add("--mutants", type=int, default=150, help="the size of the sample")
    add("--seed", type=int, default=1, help="the seed of the sample")
    add("--source", action="append", help="a glob of the files to mutate")
    add("--since", help="mutate only the lines that have changed since this revision")
    add("--only", default="", help="a regex that selects mutants by their description")
    add("--budget", type=float, default=60, help="CPU seconds of tests for each mutant")


def pytest_configure(config: pytest.Config) -> None:
    """Read the changes first, so that a wrong revision is reported before the slow collection."""
    if config.option.since is not None:
        config.stash[_CHANGES] = changed_lines(config.option.since)


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> bool:
    """Print the outcome of each mutant and the totals. Fail unless all mutants are killed."""
    if session.testsfailed:
        raise session.Interrupted("some tests could not be collected")
    if not session.items:
        raise pytest.UsageError("no test is selected")
    options = session.config.option
    candidates = _candidates(session.config)
    mutants = [mutant for mutant in candidates if re.search(options.only, str(mutant))]
    if not mutants:
        raise pytest.UsageError("SINCE, --source and --only select no mutant")
    random.Random(options.seed).shuffle(mutants)
    baseline = _baseline(session, candidates)
    totals = Counter[str]()
    for mutant in mutants[: options.mutants]:
        tests = _covering_tests(mutant, session.items, baseline)
        outcome, detail = _evaluate(mutant, tests, baseline, options.budget)
        totals[outcome] += 1
        print(f"{outcome} {mutant}  [{detail}]", flush=True)
    print(f"Tried {totals.total()} of {len(mutants)} mutants: {dict(totals)}")
    session.testsfailed = totals.total() - totals["killed"]
    return True


def _candidates(config: pytest.Config) -> list[Mutant]:
    """Return the mutants that --source and --since select."""
    changes = config.stash.get(_CHANGES, None)
    default_globs = SOURCES if changes is None else map(str, changes)
    globs = config.option.source or default_globs
    paths = sorted(path for glob in globs for path in Path().glob(glob))
    functions = all_functions()
    mutants = [mutant for path in paths for mutant in Module(path, functions).mutants()]
    if changes is None:
        return mutants
    return [mutant for mutant in mutants if mutant.touches(changes.get(mutant.module.path, set()))]


def _in_child(generate: Callable[[], Iterator]) -> list:
    """Run a generator in a forked process, and return what it yields until it ends or dies."""
    context = multiprocessing.get_context("fork")
    receiver, sender = context.Pipe(duplex=False)

    def send_all() -> None:
        for result in generate():
            sender.send(result)

    child = context.Process(target=send_all)
    child.start()
    sender.close()
    results = []
    try:
        while True:
            results.append(receiver.recv())
    except EOFError:
        return results
    finally:
        child.kill()
        child.join()


def _passes(test: pytest.Item, cpu_seconds: float = MAX_TEST_SECONDS) -> bool:
    """Run a test. A signal ends the process if the test loops or hangs."""
    signal.setitimer(signal.ITIMER_PROF, cpu_seconds)
    signal.alarm(MAX_TEST_SECONDS)
    return not any(report.failed for report in runtestprotocol(test, log=False))


def _baseline(session: pytest.Session, mutants: list[Mutant]) -> dict[str, dict]:
    """Return the CPU time and the coverage of each passing test, which pytest's cache retains."""
    modules = dict.fromkeys(mutant.module for mutant in mutants)
    wanted = {mutant.location for mutant in mutants}
    digest = hashlib.sha256(b"".join(module.path.read_bytes() for module in modules))
    digest.update(" ".join(sorted(wanted)).encode())
    cache_key = f"mutation/{digest.hexdigest()}"
    baseline = session.config.cache.get(cache_key, {})

    def measure(tests: list[pytest.Item]) -> Iterator[dict | None]:
        """Yield one result for each test, which is None if it has failed."""
        locations: set[str] = set()
        for module in modules:
            module.record_coverage(wanted, locations)
        for test in tests:
            locations.clear()
            started = time.process_time()
            if _passes(test):
                seconds = time.process_time() - started
                yield {"seconds": seconds, "locations": " ".join([*locations, ""])}
            else:
                yield None

    remaining = [test for test in session.items if test.nodeid not in baseline]
    while remaining:
        results = _in_child(partial(measure, remaining))
        for test, result in zip(remaining, results, strict=False):
            if result is not None:
                baseline[test.nodeid] = result
        # If results are missing, the next test has ended the child. A new child runs the others.
        remaining = remaining[len(results) + 1 :]
    session.config.cache.set(cache_key, baseline)
    for test in session.items:
        if test.nodeid not in baseline:
            print(f"Left out, because it did not pass without a mutant: {test.nodeid}")
    return baseline


def _covering_tests(mutant: Mutant, tests: list[pytest.Item], baseline: dict) -> list[pytest.Item]:
    """Return the tests that reach a mutant. Fast, nearby and varied tests come first."""
    folder = str(Path("tests/unit", *mutant.module.path.parts[1:-1]))
    location = f"{mutant.location} "
    cases = Counter[str]()
    costs = {}
    for test in tests:
        measured = baseline.get(test.nodeid)
        if measured and location in measured["locations"]:
            function = test.nodeid.partition("[")[0]
            cases[function] += 1
            distance = 1 if function.startswith(folder) else 10
            costs[test] = measured["seconds"] * cases[function] * distance
    return sorted(costs, key=costs.get)


def _evaluate(
    mutant: Mutant, tests: list[pytest.Item], baseline: dict, budget: float
) -> tuple[str, str]:
    """Return the outcome of a mutant, and either the test that failed or how many passed."""

    def passes(test: pytest.Item) -> bool:
        return _passes(test, 2 + 5 * baseline[test.nodeid]["seconds"])

    def run(chosen: list[pytest.Item]) -> Iterator[int | None]:
        """Yield the index of each test before it runs, and None at the end if none has failed."""
        mutant.apply()
        for index, test in enumerate(chosen):
            if time.process_time() > budget:
                break
            yield index
            if not passes(test):
                return
        yield None

    *passed, failed_index = _in_child(partial(run, tests))
    if failed_index is None:
        outcome = "survived" if len(passed) == len(tests) else "undecided"
        return outcome, f"{len(passed)} of {len(tests)} tests"
    failed = tests[failed_index]
    # A test proves nothing if it also fails without the mutant, or only after other tests, whose
    # garbage can use up its time.
    fails_alone = not passed or _in_child(partial(run, [failed])) == [0]
    is_confirmed = fails_alone and _in_child(lambda: map(passes, [failed])) == [True]
    return "killed" if is_confirmed else "undecided", failed.nodeid

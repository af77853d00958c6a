"""``python -m tests.simulation``: run many seeds, or repeat one.

Seeds run on all cores. They cycle through the plans, unless ``--plan`` names one. A failure prints
the seed, and a command that repeats the run with a trace of its steps.
"""

import argparse
import multiprocessing
import os
import shlex
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from tests.simulation.adversary import FAULTS
from tests.simulation.plan import PLANS, Plan, plan_of
from tests.simulation.run import Outcome, prepare_campaign, run_in_campaign, simulate
from tests.simulation.sites.run import simulate_sites, sites_in_campaign

PROGRAM = "python -m tests.simulation"
_OF_SETS = ("plan", "engine", "history", "nodes", "seconds", "share", "faults")


def main(arguments: Sequence[str]) -> int:
    """Run the program.

    :return: the exit status: 0 if no seed has failed, otherwise 1.
    """
    parser = _parser()
    options = parser.parse_args(arguments)
    if unknown := set(filter(None, (options.faults or "").split(","))) - set(FAULTS):
        parser.error(f"these are no faults: {', '.join(sorted(unknown))}")
    if options.sites:
        if any(getattr(options, name) not in (None, False) for name in _OF_SETS):
            parser.error(f"--sites goes with none of --{', --'.join(_OF_SETS)}")
        return _run_sites(options)
    if options.seed is not None:
        return _replay(options.seed, options)
    seeds = range(options.start, options.start + options.seeds)
    ran, failed, operations, began = Counter[str](), Counter[str](), 0, time.monotonic()
    outcomes = _run(run_in_campaign, [(seed, _plan(seed, options)) for seed in seeds], options.jobs)
    for seed, outcome in zip(seeds, outcomes, strict=True):
        name = options.plan or plan_of(seed, options.engine)
        ran[name] += 1
        operations += outcome.operations
        if outcome.failure is not None:
            failed[name] += 1
            _tell(seed, name, outcome.failure, options)
    for name in sorted(ran):
        print(f"  {name}: {ran[name]} seeds, {failed[name]} failed")
    took = time.monotonic() - began
    print(f"{len(seeds)} seeds, {failed.total()} failed, {operations} operations, {took:.1f} s")
    return int(bool(failed))


def _run_sites(options: argparse.Namespace) -> int:
    """Run the simulation of linked databases (``--sites``), and return the exit status."""
    if options.seed is None:
        seeds = range(options.start, options.start + options.seeds)
        outcomes = _run(sites_in_campaign, seeds, options.jobs)
    else:
        seeds = range(options.seed, options.seed + 1)
        outcomes = iter([simulate_sites(options.seed, options.trace)])
    failed, operations, began = 0, 0, time.monotonic()
    for seed, outcome in zip(seeds, outcomes, strict=True):
        operations += outcome.operations
        for line in outcome.trace:
            print(line)
        if outcome.failure is not None:
            failed += 1
            print(f"seed {seed} of sites FAILED: {outcome.failure}")
            print(f"  again: {PROGRAM} --sites --seed {seed} --trace", flush=True)
    took = time.monotonic() - began
    print(f"{len(seeds)} seeds, {failed} failed, {operations} operations, {took:.1f} s")
    return int(bool(failed))


def _run[Task](
    run: Callable[[Task], Outcome], tasks: Sequence[Task], jobs: int
) -> Iterator[Outcome]:
    """Run the tasks in up to ``jobs`` processes, and yield their outcomes in the order of the
    tasks."""
    jobs = min(jobs, len(tasks))
    if jobs <= 1:
        yield from map(run, tasks)
        return
    # The processes are spawned, because a fork of a process with threads may hang.
    with multiprocessing.get_context("spawn").Pool(jobs, prepare_campaign) as pool:
        yield from pool.imap(run, tasks)


def _plan(seed: int, options: argparse.Namespace) -> Plan:
    plan = PLANS[options.plan or plan_of(seed, options.engine)]
    if options.faults is not None:
        plan = replace(plan, faults=tuple(filter(None, options.faults.split(","))))
    seconds = (options.seconds or plan.seconds) * (options.share or 1.0)
    return replace(plan, nodes=options.nodes or plan.nodes, seconds=seconds)


def _tell(seed: int, name: str, failure: str, options: argparse.Namespace) -> None:
    words = ["--seed", str(seed), "--plan", name]
    for option in ("nodes", "seconds", "share", "faults"):
        if (value := getattr(options, option)) is not None:
            words += [f"--{option}", str(value)]
    print(f"seed {seed} of plan {name} FAILED: {failure}")
    print(f"  again: {PROGRAM} {shlex.join(words)} --trace", flush=True)


def _replay(seed: int, options: argparse.Namespace) -> int:
    name = options.plan or plan_of(seed, options.engine)
    outcome = simulate(seed, _plan(seed, options), options.trace)
    for line in outcome.trace:
        print(line)
    if options.history:
        Path(options.history).write_text(outcome.history.to_lines())
    if outcome.failure is not None:
        _tell(seed, name, outcome.failure, options)
        return 1
    print(
        f"seed {seed} of plan {name}: {outcome.operations} operations, {outcome.events} events,"
        f" {outcome.lost} answered and cut off"
    )
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(PROGRAM, description=__doc__)
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds to run (100)")
    parser.add_argument("--start", type=int, default=1, help="the first seed (1)")
    parser.add_argument(
        "--jobs",
        type=int,
        default=os.cpu_count() or 1,
        help="how many processes to use (one for each core)",
    )
    parser.add_argument(
        "--plan",
        choices=sorted(PLANS),
        help="the plan of all seeds (by default they cycle through the plans)",
    )
    parser.add_argument("--engine", action="store_true", help="use the plans with an engine")
    parser.add_argument(
        "--sites", action="store_true", help="run linked sites instead of one replica set"
    )
    parser.add_argument("--seed", type=int, help="run only this seed")
    parser.add_argument("--trace", action="store_true", help="print the steps of --seed")
    parser.add_argument("--history", help="write the clients' operations of --seed to this file")
    parser.add_argument("--nodes", type=int, help="override the plan's number of nodes")
    parser.add_argument("--seconds", type=float, help="override how long the plan injects faults")
    parser.add_argument("--share", type=float, help="multiply that time by a factor, such as 0.5")
    parser.add_argument(
        "--faults", help=f"override the plan's faults with some of {', '.join(FAULTS)}; '' for none"
    )
    return parser


if __name__ == "__main__":
    if os.environ.get("PYTHONHASHSEED") != "0":
        # Without a fixed hash seed, Python iterates over a set of strings in a different order in
        # each process, and a run could not be repeated.
        os.environ["PYTHONHASHSEED"] = "0"
        os.execv(sys.executable, [sys.executable, "-m", "tests.simulation", *sys.argv[1:]])
    prepare_campaign()
    sys.exit(main(sys.argv[1:]))

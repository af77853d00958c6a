"""Runs many seeds and counts their outcomes, or prints the trace of one seed."""

import argparse
import sys
from collections import Counter

from tests.simulation.late_copies.run import SCENARIOS, Run


def main() -> int:
    """Return 1 if a run has failed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scenario", choices=SCENARIOS, action="append")
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds to run")
    parser.add_argument("--seed", type=int, help="run only this seed, and print its trace")
    options = parser.parse_args()
    is_traced = options.seed is not None
    has_failed = False
    for name in options.scenario or SCENARIOS:
        outcomes = Counter[str]()
        for seed in [options.seed] if is_traced else range(options.seeds):
            run = Run(seed, SCENARIOS[name], is_traced)
            try:
                run.run()
            finally:
                sys.stdout.writelines(f"{line}\n" for line in run.cluster.trace)
            outcomes.update(write.outcome for write in run.writes)
            for failure in run.failures:
                has_failed = True
                print(f"{name}, seed {seed}: {failure}")
        counts = ", ".join(f"{count} {outcome}" for outcome, count in sorted(outcomes.items()))
        print(f"{name}: {counts}", flush=True)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())

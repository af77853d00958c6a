"""Search for long steps and uncounted memory. The exit status is 1 if there is a finding."""

from __future__ import annotations

import argparse
import sys
from time import monotonic

from tests.fuzz.stalls.run import play
from tests.fuzz.stalls.scenarios import scenario_of
from tests.fuzz.stalls.search import report, search, severity


def main() -> bool:
    """Run the command line, and return whether anything was found."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz.stalls", description=__doc__)
    parser.add_argument("--minutes", type=float, default=30, help="how long to search")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the search")
    parser.add_argument("--replay", metavar="SEED", help="play only the scenario of a finding")
    options = parser.parse_args()
    if options.replay:
        outcome = play(scenario_of(options.replay))
        print(report(options.replay, outcome))
        return severity(outcome) > 1
    end = monotonic() + 60 * options.minutes
    return bool(search(options.seed, lambda: monotonic() < end))


if __name__ == "__main__":
    sys.exit(main())

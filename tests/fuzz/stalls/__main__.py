"""Search for client traffic that blocks a node's reactor, or uses memory that no limit counts.

The exit status is 1 if any is found.
"""

import argparse
import sys
from time import monotonic

from tests.fuzz.stalls.search import LAYERS, play_seed, report, search, severity


def main() -> bool:
    """Run the command line, and return whether anything was found."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz.stalls", description=__doc__)
    parser.add_argument("--minutes", type=float, default=30, help="how long to search")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the search")
    parser.add_argument("--replay", metavar="SEED", help="play only the scenario of a finding")
    parser.add_argument("--only", choices=LAYERS, help="one search; else each gets half the time")
    options = parser.parse_args()
    if options.replay:
        outcome = play_seed(options.replay)
        print(report(options.replay, outcome))
        return severity(outcome) > 1
    layers = [options.only] if options.only else list(LAYERS)
    seconds = 60 * options.minutes / len(layers)
    findings = [_search_for(seconds, options.seed, layer) for layer in layers]
    return any(findings)


def _search_for(seconds: float, seed: int, layer: str) -> bool:
    end = monotonic() + seconds
    return bool(search(seed, lambda: monotonic() < end, layer))


if __name__ == "__main__":
    sys.exit(main())

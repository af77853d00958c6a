"""The search loop for traffic that stalls a node or uses memory that no limit counts.

It plays random scenarios, and enlarges those that come closest to a limit. A scenario that exceeds
a limit is played again, and reported if it does so twice.
"""

from collections.abc import Callable
from random import Random
from typing import Final

from nuntwist.cluster.peers.table import Timing
from tests.fuzz.stalls.run import MAX_STEP, MAX_UNCOUNTED, Outcome, play
from tests.fuzz.stalls.scenarios import scenario_of
from tests.fuzz.stalls.wire import run as wire_run
from tests.fuzz.stalls.wire import scenarios as wire_scenarios

LAYERS: Final = {"methods": "", "wire": wire_scenarios.PREFIX}
"""The two kinds of search, each with the prefix of its seeds: JSON-RPC calls to in-memory nodes
(``methods``), and raw bytes on real connections (``wire``)."""


def play_seed(seed: str) -> Outcome:
    """Play the scenario of a seed. The seed's prefix selects in-memory nodes or real
    connections."""
    if seed.startswith(wire_scenarios.PREFIX):
        return wire_run.play(wire_scenarios.scenario_of(seed))
    return play(scenario_of(seed))


def severity(outcome: Outcome) -> float:
    """Return the longest stall or the uncounted memory as a fraction of its limit, whichever is
    higher. A result above 1 is a failure."""
    return max(outcome.step.value / MAX_STEP, outcome.memory.value / MAX_UNCOUNTED)


def report(seed: str, outcome: Outcome) -> str:
    """Describe an outcome, and how to repeat it."""
    lines = [
        f"make stalls ARGS='--replay {seed}'",
        f"longest step: {outcome.step.value * 1_000:.0f} ms ({outcome.step.phase})",
        f"running: {outcome.step.running}",
        f"uncounted memory: {outcome.memory.value / (1 << 20):.0f} MiB ({outcome.memory.phase})",
        *outcome.story,
    ]
    return "\n    ".join(lines)


def search(seed: int, goes_on: Callable[[], bool], layer: str = "methods") -> dict[str, Outcome]:
    """Play scenarios while ``goes_on`` returns true, and print each finding at once.

    :param layer: one of ``LAYERS``.
    :return: the confirmed findings by their seeds.
    """
    rng = Random(seed)
    findings: dict[str, Outcome] = {}
    # The scenarios worth enlarging, by the phase in which their longest stall occurred. Keeping one
    # for each phase prevents a single slow method from displacing all others.
    candidates: dict[str, tuple[float, str]] = {}
    steps = [0.0]
    while goes_on():
        name = f"{LAYERS[layer]}{rng.randrange(1_000_000)}"
        if len(candidates) > 3 and rng.random() < 0.35:
            phase = max(candidates, key=candidates.__getitem__)
            promise, parent = candidates[phase]
            candidates[phase] = (promise / 2, parent)
            name = f"{parent}.{rng.randrange(1_000)}"
        try:
            outcome = play_seed(name)
            if severity(outcome) > 1:
                outcome = min(outcome, play_seed(name), key=severity)
        except Exception as error:
            error.add_note(f"make stalls ARGS='--replay {name}'")
            raise
        steps.append(outcome.step.value)
        if severity(outcome) > 1:
            findings[name] = outcome
            print("FOUND", report(name, outcome), flush=True)
        else:
            phase = outcome.step.phase
            # Prefer stalls that occur after the floods, such as at an expiry or a disconnect. A
            # request's size bounds its cost, but the cost of those events can grow with the
            # accumulated state.
            weight = 1 if phase.startswith("flood") else 3
            candidate = (weight * severity(outcome) * 0.7 ** name.count("."), name)
            candidates[phase] = max(candidate, candidates.get(phase, candidate))
    print(
        f"{layer}: {len(steps) - 1} scenarios, {len(findings)} findings; the longest step took"
        f" {max(steps) / Timing().election_timeout:.2f} of the election timeout"
    )
    return findings

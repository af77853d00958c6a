"""The fuzzer that searches for stalls over real connections detects bugs planted in a node."""

from dataclasses import replace

from tests.fuzz.stalls.run import MAX_STEP, MAX_UNCOUNTED, Outcome
from tests.fuzz.stalls.wire.run import play
from tests.fuzz.stalls.wire.scenarios import Flood, Scenario

FLOOD = Flood(
    target="POST /",
    seed=1,
    slots=("chunks",),
    share=0.001,
    login="none",
    client="reads",
    records="key updates",
    most=1,
)
SCALED_TIME = """
import time
planted = []
probe.thread_time = lambda: time.thread_time() / 10 + sum(planted)
"""
"""Setup code that divides the measured CPU time by ten and adds the simulated delays in
``planted``, so that only a planted bug can exceed the time limit."""
AFTER_MANY_CHUNKS = """
from nuntwist.net.http.request import HttpRequest
handle = HttpRequest.handleContentChunk
def handle_with_fault(request, data):
    handle(request, data)
    if len(data) == 1 and request.body_size == 3:
        {fault}
HttpRequest.handleContentChunk = handle_with_fault
"""


def played(fault: str, flood: Flood = FLOOD, has_tls: bool = False) -> Outcome:
    scenario = Scenario(has_tls=has_tls, resets=True, floods=(flood,))
    return play(scenario, SCALED_TIME + AFTER_MANY_CHUNKS.format(fault=fault))


def test_a_fault_is_not_reported_when_the_flood_lacks_the_input_that_triggers_it() -> None:
    outcome = played("planted.append(1.0)", replace(FLOOD, slots=()))
    assert outcome.step.value < MAX_STEP
    assert outcome.memory.value < MAX_UNCOUNTED


def test_a_long_step_is_found_in_a_flood_with_tls_key_updates() -> None:
    outcome = played("planted.append(1.0)", has_tls=True)
    assert outcome.step.value > MAX_STEP
    assert outcome.step.phase == "flood of POST /"


def test_memory_that_no_limit_counts_is_found() -> None:
    outcome = played(f"request.channel.kept = b'x' * {2 * MAX_UNCOUNTED}")
    assert outcome.memory.value > MAX_UNCOUNTED

"""Checks that a seed always generates the same scenario, and that each repeatable place (slot) in
each kind of message is filled by some seed."""

import pytest

from tests.fuzz.stalls.wire.grammar import Grammar
from tests.fuzz.stalls.wire.scenarios import scenario_of
from tests.fuzz.stalls.wire.targets import TARGETS


def test_a_slot_is_filled_with_distinct_names_up_to_its_share() -> None:
    grammar = Grammar(1, filled=["names"], share=0.5)
    assert grammar.many("names", 18, b"&@") == b"&a&b&c&d"
    assert grammar.many("others", 18, b"&@") == b""


@pytest.mark.parametrize("target", TARGETS)
def test_seeds_are_repeatable_and_fill_every_slot(target: str) -> None:
    assert scenario_of("w1.2") == scenario_of("w1.2") != scenario_of("w1")
    offered: set[str] = set()
    filled: set[str] = set()
    for number in range(300):
        for flood in scenario_of(f"w{number}").floods:
            if flood.target == target:
                grammar = Grammar(flood.seed)
                TARGETS[target](grammar)
                offered.update(grammar.slots)
                filled.update(flood.slots)
    assert filled == offered

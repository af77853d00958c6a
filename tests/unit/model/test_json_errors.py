"""Finding and marking halves of surrogate pairs."""

import json
import re

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nuntwist.errors import CommandError
from nuntwist.model.json_errors import cause_of, marked, marked_cause, unmarked
from nuntwist.model.json_values import to_text

PARTS = [
    r"\ud83d",
    r"\uDBFF",
    r"\ude00",
    r"\uDC00",
    r"\ud7ff",
    r"\\",
    r"\"",
    "ud83d",
    "é",
    "\ufdd0",
]


@given(st.lists(st.sampled_from(PARTS), max_size=8))
def test_exactly_the_halves_are_found_and_marked(parts: list[str]) -> None:
    text = f'"{"".join(parts)}"'.encode()
    has_half = re.search(r"[\ud800-\udfff]", json.loads(text)) is not None
    assert (cause_of(text) is not None) == has_half
    assert marked_cause(marked(text)) == cause_of(text)
    assert len(marked(text)) == len(text)
    assert unmarked(marked(text).decode()).lower() == text.decode().lower()
    msgspec.json.decode(marked(text))


def test_an_encoded_half_in_an_object_is_not_blamed_on_the_limits() -> None:
    with pytest.raises(CommandError, match="not valid Unicode"):
        to_text(b'{"a": "\xed\xa0\xbd"}')

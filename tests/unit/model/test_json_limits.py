"""Which texts are JSON values, compared with a plain reference that decodes and walks them."""

import json
import random
import sys
import tracemalloc
from typing import Any

import pytest

from nuntwist.model.json_limits import DEEPEST
from nuntwist.model.json_values import is_json, parsed

LARGEST = int(sys.float_info.max)
NUMBERS = [b"0", b"-1.5", b"1e99", b"1e308", b"1E+308", b"1e-999", b"0e999", b"1e0005", b"9" * 308]
NUMBERS += [b"%d" % LARGEST, b"%d" % -LARGEST, b"9" * 209 + b"e99", b"0." + b"9" * 400]
NUMBERS += [b"9" * 400 + b"e-200"]
PARTS = [b"a", b"t", b"[", b"]", b"{", b"}", b"[" * 70, b"]" * 70, b'\\"', b"\\\\", b"\\/", b"\\n"]
PARTS += [b"\\b\\f\\r\\t", b"\\u005c", b"\\ud83d\\ude00", "é😀".encode(), b"1e999,", b"9" * 400]
BAD_NUMBERS = [b"1e309", b"1E400", b"-1.0e+309", b"1e0999", b"9" * 210 + b"e99", b"9" * 5_000]
BAD_NUMBERS += [b"%d" % (LARGEST + 1), b"%d" % (-LARGEST - 1), b"9" * 400 + b".5", b"01", b"1."]
BAD_PARTS = [b"\xff", b"\xc3", b"\xed\xa0\x80", b"\\ud800", b"\\udc00", b"\\ud800\\u0041", b"\\a"]
BAD_PARTS += [b"\\u12", b"\t", b'"', b"\\"]


def some_scalar(rng: random.Random) -> bytes:
    if rng.random() < 0.6:
        return some_string(rng)
    return rng.choice(BAD_NUMBERS if rng.random() < 0.1 else NUMBERS) + rng.choice([b"", b"", b" "])


def some_string(rng: random.Random) -> bytes:
    parts = rng.choices(PARTS, k=rng.randrange(5))
    parts += [rng.choice(BAD_PARTS)] * (rng.random() < 0.03)
    return b'"%b"' % b"".join(rng.sample(parts, len(parts)))


def some_text(rng: random.Random) -> bytes:
    text = some_scalar(rng)
    levels = rng.choice([0, 1, 2, 7, DEEPEST - 1, DEEPEST, DEEPEST + 1])
    for _ in range(levels):
        is_mixed = rng.random() < 3 / levels
        items = [text, *([some_scalar(rng), rng.choice([b"[]", b"null"])] * is_mixed)]
        rng.shuffle(items)
        if rng.random() < 0.5:
            text = b"[%b]" % b",".join(items)
        else:
            names = [some_string(rng) if is_mixed else b'"k"' for _ in items]
            text = b"{%b}" % b",".join(map(b":".join, zip(names, items, strict=True)))
    return text


def is_allowed(value: Any, levels: int) -> bool:
    if isinstance(value, list):
        return levels > 0 and all(is_allowed(item, levels - 1) for item in value)
    if isinstance(value, str):
        return not any("\ud800" <= character <= "\udfff" for character in value)
    return value is None or abs(value) <= LARGEST


def means_json(text: bytes) -> bool:
    # An object becomes a list of its names and values, so that a repeated name hides nothing.
    try:
        value = json.loads(text.decode(), object_pairs_hook=lambda pairs: list(sum(pairs, ())))
    except ValueError:
        return False
    return text == text.strip() and is_allowed(value, DEEPEST)


def test_a_text_is_json_exactly_if_the_reference_says_so() -> None:
    rng = random.Random(1)
    texts = [some_text(rng) for _ in range(3_000)]
    # A text that begins with many strings is checked in another way.
    texts += [b"[%b%b]" % (b'"",' * 100, text) for text in texts]
    for text in texts:
        expected = means_json(text)
        assert is_json(text) == expected, text
        assert parsed(text) == (json.loads(text) if expected else text.decode(errors="replace"))
    assert len(texts) / 4 < sum(map(is_json, texts)) < len(texts) * 3 / 4


@pytest.mark.parametrize("item", [{"id": "7e123", "tags": ["a"]}, [0.5, 1e-300], {"é": 'a "b"\n'}])
def test_a_large_value_is_checked_without_building_it(item: object) -> None:
    text = json.dumps([item] * 5_000, ensure_ascii=False).encode()
    tracemalloc.start()
    try:
        assert is_json(text)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 4 * len(text)

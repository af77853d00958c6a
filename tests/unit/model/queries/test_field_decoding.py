"""An index decodes the same fields from a stored value as a client does, even from odd values."""

import random

from msgspec import json

from nuntwist.model.json_values import is_json, parsed, parsed_in_part
from nuntwist.model.queries.field_index import sort_key, sort_key_of_fields

SPELLED = [b'"a"', b'"\\u0061"', b'"b"', b'""', '"é"'.encode(), b'"q\\""', b'"\\\\"', b'"z"']
SPELLED += [b'"z"', b'"z"', b'"__class__"', b'"\xff"', b'"\\ud800"']
GOOD = [b"1", b"-0", b"1.5", b"1e99", b"1E+308", b"1e-999", b"null", b"true", b'"x"', b"[1]", b"{}"]
GOOD += [b"9" * 30, b"9" * 308, b'"\\ud83d\\ude00"', b'"1e999"', b'"%b"' % (b"[" * 70), b" 2 "]
GOOD += [b"[" * 63 + b"]" * 63, b"[%b]" % b",".join([b"{}"] * 70), '"ü"'.encode()]
GOOD += [b"%d" % (sign * 2**bits + one) for sign in (1, -1) for bits in (63, 64) for one in (-1, 0)]
ODD = [b"1e999", b"-1.0E+309", b"1e0999", b"9" * 309, b"9" * 5_000, b"9" * 400 + b".5", b"01", b"-"]
ODD += [b"9" * 250 + b"e99", b"1.", b"1e", b"+1", b"NaN", b"tru", b"[1,]", b'{"a":1,}', b"{1:1}"]
ODD += [b'"\xff"', b'"\xed\xa0\x80"', b'"\\ud800"', b'"\\udc00"', b'"\\ud800\\u0041"', b'"\\x"']
ODD += [b'"\t"', b'"\\u12"', b"[" * 64 + b"]" * 64, b"[" * 5_000 + b"]" * 5_000, b"", b"1} {"]
PADDING = b'"padding":"%b"' % (b"x" * 130)


def some_object(rng: random.Random, depth: int = 0) -> bytes:
    fields = [PADDING] * (rng.random() < 0.8)
    for _ in range(rng.randrange(4)):
        value = rng.choice(ODD if rng.random() < 0.15 else GOOD)
        if depth < 2 and rng.random() < 0.3:
            value = some_object(rng, depth + 1)
        fields.append(rng.choice(SPELLED) + b":" + value)
    return b"{%b}" % b",".join(rng.sample(fields, len(fields)))


def test_the_fast_decoder_agrees_with_the_definition_of_json() -> None:
    rng = random.Random(1)
    texts = [some_object(rng) for _ in range(3_000)] + GOOD + ODD
    texts += [b'{"a":1,%b,"z":%b}' % (PADDING, value) for value in GOOD + ODD]
    texts += [form % PADDING for form in (b' {"a":1,%b}', b'{"a":1,%b} ', b"[{%b}]")]
    for text in texts:
        expected = json.decode(text) if is_json(text) else text.decode("utf-8", "replace")
        assert repr(parsed(text)) == repr(expected), text


def test_skipping_the_other_fields_gives_the_same_sort_keys() -> None:
    rng, plain = random.Random(2), b'{"a":1,"z":2}'
    texts = [some_object(rng).replace(PADDING, b'"z":0') for _ in range(1_500)] + GOOD + ODD
    texts += [b'{"a":1,"z":%b}' % value for value in GOOD + ODD]
    texts += [b" " + plain, plain + b"\t", plain + b"\0" + plain, b"[%b]" % plain]
    names = ["a", "", "é", 'q"', "\\", "__class__"]
    for paths in [*(((name,),) for name in names), (("a", "b"), ("a", "a"), ("b",)), ((), ("a",))]:
        for text in texts:
            values = parsed_in_part([plain, text], paths)
            assert sort_key_of_fields(values[1], paths) == sort_key_of_fields(parsed(text), paths)
    assert parsed_in_part([plain, plain], (("a",),)) == [{"a": 1}] * 2


def test_a_whole_number_sorts_as_the_equal_double() -> None:
    for number in (0, 1, -1, 255, 10**15, 2**53, 2**53 + 2):
        assert sort_key(number) == sort_key(float(number))
    assert sort_key(2**53) < sort_key(2**53 + 1)


def test_the_sort_key_of_several_fields_is_the_concatenation_of_their_sort_keys() -> None:
    value = parsed(b'{"a":1,"\\u0061":{"b":"x"},"c":[2]}')
    joined = sort_key_of_fields(value, (("a", "b"), ("c", "0"), ("d",), ()))
    assert joined == b"".join(map(sort_key, ("x", None, None, value)))

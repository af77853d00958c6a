"""Checks the depth and the numbers of a JSON text without decoding it.

Every read and write of a value needs these checks. A value of 1 MB can have 100,000 parts, so any
work in Python for each part would block the reactor. The text is therefore scanned only with
methods of ``bytes``, which first reduce it to the few bytes that matter.
"""

import re
from array import array
from itertools import accumulate
from typing import Final

from msgspec import MsgspecError, json

DEEPEST: Final = 64
"""The maximum nesting depth of a JSON value."""
SHORT: Final = 2 * DEEPEST
"""A text of up to this many bytes cannot be too deep, nor hold too large an integer."""
AS_ZEROS: Final = bytes.maketrans(b"123456789", b"0" * 9)
AS_STEPS: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
NO_BRACKETS: Final = bytes(set(range(256)) - set(b"[{]}"))
_COUNTED: Final = 2_048
"""In a text of up to this many bytes, counting the brackets usually settles its depth."""
_SAMPLE_BYTES: Final = 512
_FEW_QUOTES: Final = 48
"""With up to this many quotes in its first ``_SAMPLE_BYTES``, a text probably has few or long
strings. Removing those is faster than scanning them."""
_EMPTY_PAIR: Final = b"[]".translate(AS_STEPS)
_NO_STRUCTURE: Final = NO_BRACKETS.translate(None, b'"')
_NO_STRUCTURE_OR_ESCAPE: Final = _NO_STRUCTURE.translate(None, b"\\/bfnrtu")
_AS_PYTHON_ESCAPES: Final = bytes.maketrans(b'"/bfnru', b"atttttt")
_BACK_TO_QUOTES: Final = bytes.maketrans(b"a", b'"')
_NO_BRACKET_OR_A: Final = NO_BRACKETS.translate(None, b"a")
_BACKSLASH: Final = ord("\\")

_LARGEST: Final = int(1.7976931348623157e308)
_DIGITS: Final = 309
"""An integer needs at least this many digits to exceed the range of a double."""
_LONG_NUMBER: Final = re.compile(rb"(?<![0-9.eE+-])-?([0-9]{%d,}+)(?![.eE])" % _DIGITS)
_AS_SHAPE: Final = bytes.maketrans(b"123456789+E", b"0000000000e")
_LONG_EXPONENT: Final = re.compile(rb"e000++(?![^\s,\]}])")
"""After translation with ``_AS_SHAPE``, this matches a positive exponent of three or more
characters. It must end the number, so that hexadecimal ids do not match."""
_LONG_MANTISSA: Final = b"0" * (_DIGITS - 99)
"""With a shorter exponent, a number needs this many digits to exceed the range of a double."""


def is_within_limits(text: bytes) -> bool:
    """Whether a text has at most ``DEEPEST`` levels, and only numbers in the range of a double.

    :param text: UTF-8 with the syntax of JSON.
    """
    if text.count(b'"', 0, _SAMPLE_BYTES) <= _FEW_QUOTES:
        text = without_strings(text, b'""')
    if len(text) > SHORT and not _is_shallow(text):
        return False
    shape = text.translate(_AS_SHAPE)
    may_overflow = _LONG_EXPONENT.search(shape) or shape.find(_LONG_MANTISSA) >= 0
    return not may_overflow or _has_only_doubles(text)


def may_have_long_exponent(text: bytes) -> bool:
    """Whether a JSON text may have a number with an exponent of 100 or more. False is certain."""
    return b"0e000" in text.translate(_AS_SHAPE)


def without_strings(text: bytes, replacement: bytes = b"") -> bytes:
    """Return a JSON text with all its strings removed or replaced, which leaves the brackets,
    separators, numbers and literals."""
    if _BACKSLASH in text:
        text = text.replace(b"\\\\", b"").replace(b'\\"', b"")
    return replacement.join(text.split(b'"')[::2])


def _has_only_doubles(text: bytes) -> bool:
    try:
        # The decoder refuses a float that is out of range, but accepts larger integers.
        json.decode(text)
    except MsgspecError, ValueError, RecursionError:
        return False
    return b"0" * _DIGITS not in text.translate(AS_ZEROS) or all(
        len(number) == _DIGITS and int(number) <= _LARGEST
        for number in _LONG_NUMBER.findall(without_strings(text))
    )


def _is_shallow(text: bytes) -> bool:
    if len(text) <= _COUNTED and text.count(b"[") + text.count(b"{") <= DEEPEST:
        return True
    marks = _brackets_and_quotes(text)
    brackets = marks.translate(None, b'"')
    # A string without a bracket has become a pair of quotes. Usually all strings are such pairs.
    if len(brackets) + 2 * marks.count(b'""') < len(marks):
        brackets = without_strings(marks.replace(b'""', b""))
    # Removing the innermost arrays and objects takes away one level, and most of the brackets.
    steps = brackets.translate(AS_STEPS).replace(_EMPTY_PAIR, b"")
    return len(steps) < 2 * DEEPEST or max(accumulate(array("b", steps))) < DEEPEST


def _brackets_and_quotes(text: bytes) -> bytes:
    """Reduce a JSON text to its brackets, and to the quotes that begin and end its strings."""
    if _BACKSLASH not in text:
        return text.translate(None, _NO_STRUCTURE)
    # Python's codec resolves escapes several times faster than ``replace``. With each quote written
    # as ``a``, it turns the escaped ones into the control character ``\a``, and leaves the others.
    escaped = text.translate(_AS_PYTHON_ESCAPES, _NO_STRUCTURE_OR_ESCAPE)
    resolved = escaped.decode("unicode_escape").encode()
    return resolved.translate(_BACK_TO_QUOTES, _NO_BRACKET_OR_A)

"""Reads ``300.0`` and ``3e2`` as integers, as JSON Schema does.

msgspec and strict Pydantic refuse them for an ``int``, and their lax modes would accept strings
too. So a text that fails is decoded once more, with its whole numbers written as integers.
"""

from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

from msgspec import MsgspecError, Raw, json

MAX_ADDED_DIGITS: Final = 1 << 20
"""By how much a text may grow, given that the five bytes ``1e308`` stand for 309 digits."""
_EXACT_FLOATS: Final = 2**53


def decode_with_integers[T](decode: Callable[[Any], T], text: Any) -> T:
    """Call a decoder of JSON text, and let it accept any whole number as an integer."""
    try:
        return decode(text)
    except MsgspecError, ValueError:
        rewritten = with_integers(text)
        if rewritten is None:
            raise
    return decode(rewritten)


def with_integers(text: Any) -> bytes | None:
    """Write the whole numbers of a JSON text as integers; return None if that changes nothing."""
    is_changed = False
    added_digits = 0

    def rewrite(literal: str) -> Raw:
        nonlocal is_changed, added_digits
        number = float(literal)
        if not number.is_integer() or added_digits > MAX_ADDED_DIGITS:
            return Raw(literal)
        integer = int(number) if abs(number) < _EXACT_FLOATS else round(Decimal(literal))
        digits = str(integer)
        is_changed = True
        added_digits += len(digits) - len(literal)
        return Raw(digits)

    try:
        value = json.Decoder(float_hook=rewrite).decode(text)
    except MsgspecError, ValueError:
        return None
    return json.encode(value) if is_changed else None

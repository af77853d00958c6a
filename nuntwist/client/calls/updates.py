"""Preserves the parts of a stored value that the ``change`` function of ``Database.update`` has not
modified.

Decoding and encoding a value can alter it: a long number is rounded, a time is formatted
differently, and a model drops the fields that it does not declare. So an update is a three-way
merge of JSON texts. The *stored* text is what the node has. The *base* is the decoded value,
encoded again before the function sees it. The *new* text is the result of the function. Where the
new text equals the base, the stored text is written.
"""

import re
from collections import Counter, deque
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from typing import Any, Final

from msgspec import Raw, json

from nuntwist.client.errors import Invalid
from nuntwist.client.values import decode, encode

_STRING_OR_NUMBER: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"|(-?[0-9][0-9.eE+-]*+)')
_fields: Final = json.Decoder(dict[str, Raw]).decode
_items: Final = json.Decoder(list[Raw]).decode


def has_floats(text: Raw) -> bool:
    """Whether a JSON text has a number that is not an integer, which decoding may round."""
    return not all(number.lstrip(b"-").isdigit() for number in _numbers(text))


def keep_unchanged(key: str, stored: Raw, base: Raw, new: Raw, kind: Any) -> Raw:
    """Return the JSON text that an update writes: ``new``, with the ``stored`` text restored in
    every part that equals ``base`` (the stored value after decoding and encoding).

    :param kind: the type with which the stored text was decoded.
    :raise Invalid: if a stored number would be rounded, it is unclear which item of a list was
        removed, or a field that is kept would undo the change.
    """
    if stored == base:
        return new
    text = _merge(key, stored, base, new, in_lists=True)
    # A type such as ``set`` may reorder a list. The stored items and the base items then do not
    # correspond by position.
    if not _decodes_as(key, text, new, kind):
        text = _merge(key, stored, base, new, in_lists=False)
        # A type may read a field under one name and write it under another, such as a UUID key that
        # is stored in upper case. The merge then keeps the stored field as an unknown one, and its
        # old value may override the update.
        if not _decodes_as(key, text, new, kind) and _is_stable(key, new, kind):
            reason = f"the update of {key} would be lost, because its type renames a stored field"
            raise Invalid(f"{reason}; use `set` with `if_version`", {"key": key})
    before, after = (Counter(_numbers(source)) for source in (stored, text))
    added = after - before
    for number in before - after:
        rounded = json.encode(float(number))
        if rounded in added and _exact(rounded) != _exact(number):
            reason = f"the update of {key} would round the number {number.decode()}; use `merge`"
            raise Invalid(reason, {"key": key})
    return text


def _numbers(text: Raw) -> list[bytes]:
    return [number for number in _STRING_OR_NUMBER.findall(bytes(text)) if number]


def _decodes_as(key: str, text: Raw, new: Raw, kind: Any) -> bool:
    with suppress(Invalid):
        first, second = (decode(key, source, kind) for source in (text, new))
        if _exact(encode(first)) == _exact(encode(second)):
            return True
        # Compare the values, because equal sets may be encoded in different orders. NumPy arrays
        # raise ValueError for this comparison.
        with suppress(ValueError):
            return bool(first == second)
    return False


def _is_stable(key: str, text: Raw, kind: Any) -> bool:
    """Whether JSON text decodes as ``kind``, and no validator of that type changes its value."""
    with suppress(Invalid):
        return bool(_exact(encode(decode(key, text, kind))) == _exact(text))
    return False


def _exact_number(text: str) -> Decimal | str:
    with suppress(InvalidOperation):
        return Decimal(text)
    return text


_exact: Final = json.Decoder(float_hook=_exact_number).decode
"""Decodes JSON text without rounding, so that two spellings of one value compare as equal."""


def _merge(key: str, stored: Raw, base: Raw, new: Raw, in_lists: bool) -> Raw:
    if stored == base:
        return new
    brackets = {bytes(memoryview(source)[:1]) for source in (stored, base, new)}
    if brackets == {b"{"}:
        old = _fields(stored)
        known = _fields(base)
        fields = _fields(new)
        for name in fields.keys() & known.keys() & old.keys():
            fields[name] = _merge(key, old[name], known[name], fields[name], in_lists)
        if old.keys() - known.keys():
            removed = known.keys() - fields.keys()
            fields = {name: field for name, field in old.items() if name not in removed} | fields
        return Raw(json.encode(fields))
    if brackets == {b"["} and in_lists and len(_items(stored)) == len(_items(base)):
        return Raw(json.encode(_merge_items(key, _items(stored), _items(base), _items(new))))
    return stored if new == base else new


def _merge_items(key: str, stored: list[Raw], base: list[Raw], new: list[Raw]) -> list[Raw]:
    """Do a three-way merge of a list, item by item.

    ``base`` is ``stored`` as the caller's type has read it, and ``new`` is the caller's edit of
    ``base``. Each new item is merged with the stored item that it came from: that of an equal item
    of ``base``, else of the most similar unmatched one, else of the one at the same index.
    """
    origins: dict[int, int] = {}
    if len(new) == len(base):
        origins = {place: place for place, item in enumerate(new) if item == base[place]}
    unused: dict[bytes, deque[int]] = {}
    for place, item in enumerate(base):
        if place not in origins:
            unused.setdefault(bytes(item), deque()).append(place)
    moved: dict[bytes, set[bytes]] = {}
    for place, item in enumerate(new):
        if place not in origins and (equal := unused.get(bytes(item))):
            origins[place] = equal.popleft()
            moved.setdefault(bytes(item), set()).add(bytes(stored[origins[place]]))
    left = {place for places in unused.values() for place in places}
    for place in left:
        others = moved.get(bytes(base[place]), set()) - {bytes(stored[place])}
        if any(_exact(other) != _exact(stored[place]) for other in others):
            reason = (
                f"the update of {key} cannot tell apart two items of a list that decode equally"
            )
            raise Invalid(reason, {"key": key})
    for place, origin in _resemblances(base, new, left, origins):
        if place not in origins and origin in left:
            origins[place] = origin
            left.remove(origin)
    for place in left:
        origins.setdefault(place, place)
    items = list(new)
    for place, origin in origins.items():
        if place < len(new):
            items[place] = _merge(key, stored[origin], base[origin], new[place], in_lists=True)
    return items


def _resemblances(
    base: list[Raw], new: list[Raw], left: set[int], origins: dict[int, int]
) -> list[tuple[int, int]]:
    """Guess which item of ``base`` each modified object in ``new`` was derived from. Return pairs
    of (index in ``new``, index in ``base``), the most likely pair first.

    Two items are paired if they share a field value that is unique within ``base``, such as an id.
    """
    owners: dict[tuple[str, bytes], int | None] = {}
    for origin, item in enumerate(base if left else ()):
        for mark in _marks(item):
            owners[mark] = None if mark in owners else origin
    strings: Counter[tuple[int, int]] = Counter()
    for place, item in enumerate(new):
        for mark in () if place in origins else _marks(item):
            if (owner := owners.get(mark)) is not None:
                strings[place, owner] += mark[1].startswith(b'"')
    # Rank by shared strings, then by an unchanged index. A shared number is weak evidence, because
    # a counter often reaches the value that another item had.
    return sorted(strings, key=lambda pair: (-strings[pair], pair[0] != pair[1]))


def _marks(item: Raw) -> list[tuple[str, bytes]]:
    fields = _fields(item) if bytes(item).startswith(b"{") else {}
    return [(name, bytes(field)) for name, field in fields.items()]

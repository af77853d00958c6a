"""Stored texts and JSON values; keys, patterns and versions as pages write them.

The classic language stores text. A text that is one JSON value is that value; any other text is a
string. So a classic client that sets ``42`` or ``{"votes":2}`` and a page that sets the number or
the object mean the same. A string is stored as its text, unless that would read as something else.
"""

from __future__ import annotations

import json as standard_json
import re
from array import array
from contextlib import suppress
from functools import lru_cache
from itertools import accumulate
from typing import Any, Final

from msgspec import MsgspecError, Raw, defstruct, json

from nuntwist.base.log_entry import EXPIRED, INDEX, KEY, STAMP, VALUE, VERSION, LogEntry
from nuntwist.database.database import CONNECTIONS_KEY, is_secret
from nuntwist.errors import CommandError

EMPTY: Final = b"<Empty>"
"""What the classic language shows for a missing key; no string is stored as this text."""
HIDDEN: Final = b"<hidden>"
"""What is shown in place of a secret."""
_SHARED: Final = 1_024
"""The longest key and value whose encoding is kept for further sessions."""
_WHOLE_NUMBER: Final = re.compile(rb"[+-]?[0-9]{1,19}\Z")
DEEPEST: Final = 64
"""Levels of brackets in a value."""
_FIRST: Final = frozenset(b'{["-0123456789tfn')
"""What a JSON value can begin with."""
_SPACE: Final = b" \t\r\n"
_CONTROL: Final = re.compile(rb"[\x00-\x1f\x7f]")
_NOT_IN_KEYS: Final = re.compile(r"[\s\x00-\x1f\x7f]")
_DOT_SEGMENT: Final = re.compile(r"(?:^|[/\\])(?:\.|%2[eE]){1,2}(?:[/\\]|$)")
"""Browsers and Node.js take a backslash for a slash, and ``%2e`` for a dot."""
_DIGITS: Final = 309
"""Only a whole number with so many digits can be beyond the range of a double."""
_LONG_NUMBER: Final = re.compile(rb"(?<![0-9.eE+-])-?([0-9]{%d,}+)(?![.eE])" % _DIGITS)
_AS_ZEROS: Final = bytes.maketrans(b"123456789", b"0" * 9)
_AS_STEPS: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_NO_BRACKETS: Final = bytes(set(range(256)) - set(b"[{]}"))
_QUOTE, _BACKSLASH, _DELETE, _RETURN = b'"\\\x7f\r'
_LARGEST: Final = int(1.7976931348623157e308)
_fields = json.Decoder(dict[str, Raw]).decode


def is_json(text: bytes) -> bool:
    """Whether a text is one JSON value (RFC 8259), without white space around it, at most
    ``DEEPEST`` levels deep, with numbers in the range of a double."""
    if not text or text[0] not in _FIRST or text[-1] in _SPACE:
        return False
    try:
        json.decode(text)
    except (MsgspecError, ValueError, RecursionError):
        return False
    return len(text) <= 2 * DEEPEST or _is_moderate(text)


def parsed(text: bytes) -> Any:
    """Return the value that a stored text means; that is a string if the text is not JSON."""
    if text and text[0] in _FIRST and text[-1] not in _SPACE:
        with suppress(MsgspecError, ValueError, RecursionError):
            value = json.decode(text)
            if len(text) <= 2 * DEEPEST or _is_moderate(text):
                return value
    return text.decode("utf-8", "replace")


def plain_field(text: bytes, name: str) -> str | int | None:
    """Return a field of a stored object if it is a string or a whole number; else None. The other
    fields are skipped, which is many times faster than decoding them."""
    if text[:1] == b"{" and text[-1:] == b"}":
        with suppress(MsgspecError, ValueError, RecursionError):
            field: str | int | None = _field_decoder(name).decode(text).field
            return field
    return None


@lru_cache(maxsize=1_024)
def _field_decoder(name: str) -> json.Decoder[Any]:
    fields: list[Any] = [("field", str | int | None, None)]
    return json.Decoder(defstruct("Field", fields, rename={"field": name}))


def without_strings(text: bytes) -> bytes:
    """Return the brackets, separators, numbers and literals of a JSON text."""
    unescaped = text.replace(b"\\\\", b"").replace(b'\\"', b"")
    return b"".join(unescaped.split(b'"')[::2])


def _is_moderate(text: bytes) -> bool:
    """Check the depth and the whole numbers of a value by its text, as a walk over a large value
    would hold up the node."""
    bare = without_strings(text)
    steps = bare.translate(_AS_STEPS, _NO_BRACKETS)
    if len(steps) > 2 * DEEPEST and max(accumulate(array("b", steps))) > DEEPEST:
        return False
    return b"0" * _DIGITS not in bare.translate(_AS_ZEROS) or all(
        len(number) == _DIGITS and int(number) <= _LARGEST for number in _LONG_NUMBER.findall(bare)
    )


def to_json(text: bytes) -> bytes:
    """The JSON value that a stored text means, on one line."""
    if not is_json(text):
        return json.encode(text.decode("utf-8", "replace"))
    return text.replace(b"\r", b" ") if _RETURN in text else text


def fields_of(entry: LogEntry) -> bytes:
    """The fields ``value`` and ``version`` for an entry."""
    value = HIDDEN if is_secret(entry[KEY]) else entry[VALUE] or b""
    return b'"value":%b,"version":"%b"' % (to_json(value), version_of(entry))


def encode_entry(entry: LogEntry) -> bytes:
    """Return a key with its value and version, or its removal, as a JSON object."""
    value = entry[VALUE]
    if value is None:
        reason = b"expired" if entry[VERSION] == EXPIRED else b"removed"
        return b'{"key":%b,"removed":true,"reason":"%b"}' % (encode_key(entry[KEY]), reason)
    return _encode(entry) if len(value) + len(entry[KEY]) <= _SHARED else _encode.__wrapped__(entry)


@lru_cache(maxsize=1_024)
def _encode(entry: LogEntry) -> bytes:
    return b'{"key":%b,%b}' % (encode_key(entry[KEY]), fields_of(entry))


def encode_key(key: bytes) -> bytes:
    """Return a key as a JSON string."""
    return json.encode(key.decode("utf-8", "replace"))


def to_text(value: bytes) -> bytes:
    """The text to store for a JSON value.

    :param value: as it was sent; only its structure has been checked.
    :raise CommandError: it is no value that could be read back.
    """
    if len(value) > 1 and value[0] == _QUOTE:
        if value.isascii() and _BACKSLASH not in value and _DELETE not in value:
            text = value[1:-1]
            return value if text == EMPTY or (value[1] in _FIRST and is_json(text)) else text
        try:
            string: str = json.decode(value, type=str)
        except (MsgspecError, ValueError):
            raise CommandError(b"the string is no Unicode text") from None
        text = string.encode()
        return (
            json.encode(string) if text == EMPTY or _CONTROL.search(text) or is_json(text) else text
        )
    if not is_json(value):
        raise CommandError(
            b"a value may have %d levels, and numbers in the range of a double" % DEEPEST
        )
    return json.format(value, indent=-1)


def stored_text(value: object) -> bytes:
    """Return the text to store for a Python value.

    :raise TypeError: if it contains something that JSON does not have, such as a set.
    :raise ValueError: if it contains NaN, or is too deep.
    """
    # The faster encoder would change such values in silence.
    text = standard_json.dumps(value, ensure_ascii=False, allow_nan=False)
    try:
        return to_text(text.encode())
    except CommandError as error:
        raise ValueError(str(error)) from None


def whole_number(text: bytes, low: int, high: int) -> int | None:
    """Parse a sign and ASCII digits; None for any other text, or outside ``low`` to ``high``."""
    number = int(text) if _WHOLE_NUMBER.match(text) else None
    return number if number is not None and low <= number <= high else None


def merge(value: bytes, patch: bytes) -> bytes:
    """Merge a patch into a value, as of RFC 7396. Both are JSON that :func:`is_json` accepts."""
    if patch[:1] != b"{":
        return patch
    merged = _fields(value) if value[:1] == b"{" else {}
    for name, field in _fields(patch).items():
        new = bytes(field)
        if new == b"null":
            merged.pop(name, None)
        elif new[:1] == b"{":
            merged[name] = Raw(merge(bytes(merged.get(name, b"null")), new))
        else:
            merged[name] = field
    return json.encode(merged)


# -- keys and versions ---------------------------------------------------------------------------


def key_of(text: str) -> bytes:
    """Return the stored form of a key to read or remove, which a classic client may have made.

    :raise CommandError: if no dialect can make such a key.
    """
    if not text or " " in text or "\n" in text:
        raise CommandError(b"a key is not empty, and has no spaces or line breaks")
    return text.encode()


def writable_key_of(text: str) -> bytes:
    """Return the stored form of a key that gets a value or a message.

    :raise CommandError: if this dialect does not write such a key.
    """
    if not text or text.endswith("*") or _NOT_IN_KEYS.search(text):
        raise CommandError(b"a key has no spaces or control characters, and no * at its end")
    # HTTP libraries resolve these segments, so the URL of such a key would name another key.
    if _DOT_SEGMENT.search(text):
        raise CommandError(b"a key has no segment . or .. between its slashes")
    return text.encode()


def pattern_of(text: str) -> bytes:
    """A key, or a prefix and ``*``.

    :raise CommandError: it is neither.
    """
    return b"*" if text == "*" else key_of(text.removesuffix("*")) + b"*" * text.endswith("*")


def version_of(entry: LogEntry) -> bytes:
    """The version of an entry: an opaque text that no other entry ever has.

    An index can be used again after a failover, but not with the same stamp.
    """
    if entry[KEY] == CONNECTIONS_KEY:
        # It is in no log, and each node counts its versions.
        return b"0-%b" % (entry[VALUE] or b"")
    return b"%d-%x" % (entry[INDEX], entry[STAMP] or entry[VERSION])

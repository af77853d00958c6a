"""Converts between stored texts and JSON values; checks the JSON dialect's keys and patterns.

The classic dialect stores text. A text that is valid JSON stands for that JSON value; any other
text is a string. So a classic client that sets ``42`` or ``{"votes":2}`` stores the same as a JSON
client that sets the number or the object. A string is stored without quotes, unless it would then
be read back as a different value.
"""

import json as standard_json
import re
from contextlib import suppress
from functools import lru_cache
from typing import Annotated, Any, Final, TypedDict

from msgspec import Meta, MsgspecError, Raw, Struct, defstruct, json

from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import EXPIRED, LogEntry
from nuntwist.errors import CommandError, ErrorKind, shorten
from nuntwist.model.database import CONNECTIONS_KEY, is_secret
from nuntwist.model.json_limits import DEEPEST, SHORT, is_within_limits, may_have_long_exponent

EMPTY: Final = b"<Empty>"
"""What the classic dialect shows for a missing key. A string with this text is stored quoted."""
HIDDEN: Final = b"<hidden>"
"""What is shown in place of a secret."""
_SHARED: Final = 1_024
"""Entries up to this size have their JSON encoding cached, so that sessions can share it."""
_WHOLE_NUMBER: Final = re.compile(rb"[+-]?[0-9]{1,19}\Z")
_FIRST: Final = frozenset(b'{["-0123456789tfn')
"""The bytes with which a JSON value can begin."""
_SPACE: Final = b" \t\r\n"
_CONTROL: Final = re.compile(rb"[\x00-\x1f\x7f]")
_NOT_IN_KEYS: Final = re.compile(r"[\s\x00-\x1f\x7f]")
_PLACEHOLDER: Final = re.compile(r"\*|\$?\{|(?<=/)[:$<\[]")
"""Matches the start of a wildcard or a variable, as in ``{id}``, ``${id}`` or ``/:id``."""
_SEPARATORS: Final = "/:._-"
_SHOWN_PATTERN: Final = 256
_DOT_SEGMENT: Final = re.compile(r"(?:^|[/\\])(?:\.|%2[eE]){1,2}(?:[/\\]|$)")
"""Matches a path segment ``.`` or ``..``, also as browsers and Node.js read it: they treat a
backslash as a slash, and ``%2e`` as a dot."""
_QUOTE, _BACKSLASH, _DELETE, _RETURN = b'"\\\x7f\r'
_check_syntax: Final = json.Decoder(Raw).decode
"""Checks a text without building its value. It checks neither UTF-8 nor the range of numbers."""
raw_fields: Final = json.Decoder(dict[str, Raw]).decode
"""Splits a JSON object into its fields, and leaves their values encoded."""


def _nested(levels: int) -> Any:
    """Return the type of JSON values with at most ``levels`` levels and integers of 64 bits."""
    scalar: Any = Annotated[int, Meta(ge=-(1 << 63), le=(1 << 63) - 1)] | float | str | bool | None
    if not levels:
        return scalar
    inner = _nested(levels - 1)
    return scalar | list[inner] | dict[str, inner]  # type: ignore[valid-type]


_decode_ordinary = json.Decoder(_nested(6)).decode
"""A decoder that accepts only shallow values with 64-bit integers. Such values are within the
limits on depth and numbers, so they need no check by ``is_within_limits``."""


def is_json(text: bytes) -> bool:
    """Whether a text is one JSON value (RFC 8259), without white space around it, at most
    ``DEEPEST`` levels deep, with numbers in the range of a double."""
    if not text or text[0] not in _FIRST or text[-1] in _SPACE:
        return False
    try:
        if len(text) <= SHORT:
            json.decode(text)
            return True
        # Building a large value takes many times longer than these scans.
        _check_syntax(text)
        text.decode()
    except MsgspecError, ValueError, RecursionError:
        return False
    return is_within_limits(text)


def parsed(text: bytes) -> Any:
    """Return the value that a stored text means; that is a string if the text is not JSON."""
    if text and text[0] in _FIRST and text[-1] not in _SPACE:
        try:
            return _decode_ordinary(text)
        except MsgspecError, ValueError:
            with suppress(MsgspecError, ValueError, RecursionError):
                value = json.decode(text)
                if len(text) <= SHORT or is_within_limits(text):
                    return value
    return text.decode("utf-8", "replace")


def parsed_in_part(texts: list[bytes], paths: tuple[tuple[str, ...], ...]) -> list[Any]:
    """Decode each text like :func:`parsed`, except that fields which ``paths`` do not need may be
    left out. An empty path stands for the whole value."""
    decoder = _partial_decoder(paths)
    if decoder is not None and texts and max(map(len, texts)) <= SHORT:
        # The partial decoder is more lenient than ``parsed``: it allows white space around a value,
        # and does not check the UTF-8 or the numbers in fields that it skips. So check these here,
        # for all texts at once. The texts are too short to break any other limit.
        joined = b"\0".join([b"}", *texts, b"{"])
        are_objects = joined.count(b"}\0{") == len(texts) + 1
        if are_objects and not may_have_long_exponent(joined):
            with suppress(MsgspecError, ValueError):
                joined.decode()
                return list(map(decoder.decode, texts))
    return list(map(parsed, texts))


@lru_cache(maxsize=1_024)
def _partial_decoder(paths: tuple[tuple[str, ...], ...]) -> json.Decoder[Any] | None:
    # msgspec 0.23 does not match the names of a TypedDict correctly unless they are ASCII.
    if not all(path and path[0].isascii() for path in paths):
        return None
    names = dict.fromkeys([path[0] for path in paths], Any)
    return json.Decoder(TypedDict("Fields", names, total=False))  # type: ignore[operator]


def plain_field(text: bytes, path: str) -> str | int | None:
    """Return the field at a dotted path of a stored object if it is a string or a whole number;
    else None. The other fields are skipped, which is many times faster than decoding them."""
    if text[:1] == b"{" and text[-1:] == b"}":
        with suppress(MsgspecError, ValueError, RecursionError):
            found = _field_decoder(path).decode(text)
            while isinstance(found, Struct):
                found = found.field  # type: ignore[attr-defined]
            field: str | int | None = found
            return field
    return None


@lru_cache(maxsize=1_024)
def _field_decoder(path: str) -> json.Decoder[Any]:
    kind: Any = str | int
    for name in reversed(path.split(".")):
        kind = defstruct("Field", [("field", kind | None, None)], rename={"field": name})
    return json.Decoder(kind)


def to_json(text: bytes) -> bytes:
    """The JSON value that a stored text means, on one line."""
    if not is_json(text):
        return json.encode(text.decode("utf-8", "replace"))
    return text.replace(b"\r", b" ") if _RETURN in text else text


def fields_of(entry: LogEntry) -> bytes:
    """Encode the JSON fields ``value`` and ``version`` of an entry, without braces."""
    value = HIDDEN if is_secret(entry.key) else entry.value or b""
    return b'"value":%b,"version":"%b"' % (to_json(value), version_of(entry))


def encode_entry(entry: LogEntry) -> bytes:
    """Return a key with its value and version, or its removal, as a JSON object."""
    value = entry.value
    if value is None:
        reason = b"expired" if entry.version == EXPIRED else b"removed"
        return b'{"key":%b,"removed":true,"reason":"%b"}' % (encode_key(entry.key), reason)
    return _encode(entry) if len(value) + len(entry.key) <= _SHARED else _encode.__wrapped__(entry)


@lru_cache(maxsize=1_024)
def _encode(entry: LogEntry) -> bytes:
    return b'{"key":%b,%b}' % (encode_key(entry.key), fields_of(entry))


def encode_key(key: bytes) -> bytes:
    """Return a key as a JSON string."""
    return json.encode(key.decode("utf-8", "replace"))


def to_text(value: bytes) -> bytes:
    """The text to store for a JSON value.

    :param value: the JSON text as it was sent; only its syntax has been checked.
    :raise CommandError: if the value could not be read back unchanged.
    """
    if len(value) > 1 and value[0] == _QUOTE:
        if value.isascii() and _BACKSLASH not in value and _DELETE not in value:
            text = value[1:-1]
            return value if text == EMPTY or (value[1] in _FIRST and is_json(text)) else text
        try:
            string: str = json.decode(value, type=str)
        except MsgspecError, ValueError:
            raise CommandError(b"the string is not valid Unicode") from None
        text = string.encode()
        return (
            json.encode(string) if text == EMPTY or _CONTROL.search(text) or is_json(text) else text
        )
    if not is_json(value):
        try:
            value.decode()
        except UnicodeDecodeError:
            raise CommandError(b"a string in the value is not valid Unicode") from None
        raise CommandError(
            b"a value may have %d levels, and numbers in the range of a double" % DEEPEST
        )
    return json.format(value, indent=-1)


def stored_text(value: object) -> bytes:
    """Return the text to store for a Python value.

    :raise TypeError: if it contains something that JSON does not have, such as a set.
    :raise ValueError: if it contains NaN, or is too deep.
    """
    # Use the standard library: msgspec is faster, but silently converts sets and NaN.
    text = standard_json.dumps(value, ensure_ascii=False, allow_nan=False)
    try:
        return to_text(text.encode())
    except CommandError as error:
        raise ValueError(str(error)) from None


def whole_number(text: bytes, low: int, high: int) -> int | None:
    """Parse a sign and ASCII digits; None for any other text, or outside ``low`` to ``high``."""
    number = int(text) if _WHOLE_NUMBER.match(text) else None
    return number if number is not None and low <= number <= high else None


def merge(value: bytes, patch: bytes, keeps_nulls: bool = False) -> bytes:
    """Apply a JSON merge patch (RFC 7396). Both texts must pass :func:`is_json`.

    :param keeps_nulls: whether a null is stored, instead of removing its field.
    :raise CommandError: if a name in the patch is evidently meant as a dotted path.
    """
    if patch[:1] != b"{":
        return patch
    merged = raw_fields(value) if value[:1] == b"{" else {}
    changes = raw_fields(patch)
    if b"." in patch:
        _refuse_paths(merged, changes)
    for name, field in changes.items():
        new = bytes(field)
        if new == b"null" and not keeps_nulls:
            merged.pop(name, None)
        elif new[:1] == b"{":
            merged[name] = Raw(merge(bytes(merged.get(name, b"null")), new, keeps_nulls))
        else:
            merged[name] = field
    return json.encode(merged)


def _refuse_paths(stored: dict[str, Raw], changes: dict[str, Raw]) -> None:
    """Refuse a new field such as ``fav.color`` beside a stored object ``fav``."""
    objects: dict[str, dict[str, Raw]] = {}
    for name, change in changes.items():
        head, _, rest = name.partition(".")
        if not rest or name in stored or head not in stored or "@" in name or " " in name:
            continue
        if memoryview(stored[head])[:1].tobytes() != b"{":
            continue
        if head not in objects:
            objects[head] = raw_fields(bytes(stored[head]))
        # In a map of objects, `ann.lee` may be added or removed beside `ann`.
        may_be_sibling = bytes(change).startswith((b"{", b"null"))
        if not may_be_sibling or rest.partition(".")[0] in objects[head]:
            reason = (
                f"`merge` does not read `{name:.80}` as a path: nest the field in the object"
                f" `{head:.80}`, or use `set` to store that literal name"
            )
            raise CommandError(reason.encode())


# -- keys and versions ---------------------------------------------------------------------------


def key_of(text: str) -> bytes:
    """Encode a key for reading or removal. This is more lenient than :func:`writable_key_of`,
    because a classic client may have created the key.

    :raise CommandError: if no dialect can create such a key.
    """
    if not text or " " in text or "\n" in text:
        raise CommandError(b"a key must not be empty, or contain spaces or line breaks")
    return text.encode()


def writable_key_of(text: str) -> bytes:
    """Encode a key to which the JSON dialect writes a value or publishes a message.

    :raise CommandError: if the JSON dialect does not allow writing to such a key.
    """
    if not text or text.endswith("*") or _NOT_IN_KEYS.search(text):
        raise CommandError(b"a key must not contain spaces or control characters, or end in *")
    # HTTP libraries normalize ``.`` and ``..`` in a path, so the URL of such a key would refer to
    # another key.
    if _DOT_SEGMENT.search(text):
        raise CommandError(b"a key must not have a segment . or .. between its slashes")
    return text.encode()


def pattern_of(text: str) -> bytes:
    """Encode a pattern, which is either a key or a prefix followed by ``*``.

    :raise CommandError: if the text is neither, or has ``*`` as an inner segment.
    """
    if text.startswith("*/") or "/*/" in text:
        raise CommandError(
            b"a pattern can have * only at its end: name each segment before it,"
            b" as in rooms/1/messages/*"
        )
    return b"*" if text == "*" else key_of(text.removesuffix("*")) + b"*" * text.endswith("*")


def query_pattern_of(text: str) -> bytes:
    """Encode the pattern of a query or of a removal, which are not meant for single keys.

    :raise CommandError: like :func:`pattern_of`, and if the text lacks the final ``*``.
    """
    pattern = pattern_of(text)
    if not pattern.endswith(b"*"):
        meant = shorten(completed_pattern(text).encode(), _SHOWN_PATTERN)
        raise CommandError(
            b'a pattern must end in *, as in "%b"; for one key, use get or remove' % meant
        )
    return pattern


def completed_pattern(text: str) -> str:
    """Return the pattern that was probably meant: ``posts/*`` for ``posts``, ``posts/`` and
    ``posts/{id}``. A text that begins with a placeholder gets an example, because ``*`` would be
    dangerous advice for a removal."""
    prefix = _PLACEHOLDER.split(text, maxsplit=1)[0]
    if not prefix:
        return "posts/*"
    lacks_separator = prefix == text and text[-1] not in _SEPARATORS
    return f"{prefix}/*" if lacks_separator else f"{prefix}*"


def version_of(entry: LogEntry) -> bytes:
    """Return an entry's version in the JSON dialect: an opaque text that is unique to the entry.

    It includes the timestamp, because a log index can be reused after a failover.
    """
    if entry.key == CONNECTIONS_KEY:
        # `$connections` is local to each node and not logged, so its value serves as its version.
        return b"0-%b" % (entry.value or b"")
    return b"%d-%x" % (entry.index, entry.stamp or entry.version)


def check_length(limits: Limits, pattern: bytes) -> None:
    """Raise CommandError if a key or a pattern is too long."""
    if len(pattern) > limits.key:
        raise CommandError(b"key too long: the limit is %d bytes" % limits.key, ErrorKind.TOO_LARGE)

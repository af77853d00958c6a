"""Names the two faults of a JSON text for which msgspec's own errors give a wrong cause.

One is half of a surrogate pair, such as ``"\\ud83d"``. ``JSON.stringify`` writes it for a string
that was cut within an emoji, but UTF-8 cannot encode it, and msgspec reports a truncated or
malformed text. The other is a nesting that overflows the stack.

To decode the rest of a text that has such halves, replace each with a *mark* of the same length:
the noncharacter U+FDD0, which Unicode reserves for such internal use, and the last three digits.
"""

import re
from contextlib import suppress
from typing import Final

from msgspec import MsgspecError, Raw, Struct, json

from nuntwist.model.json_limits import DEEPEST

TOO_DEEP: Final = f"it is nested too deeply: a value may have {DEEPEST} levels"
MAX_MARKS: Final = 1_000
"""The most halves that are marked in one request, because each takes a step in Python."""
_SHOWN_KEY: Final = 80
_ESCAPE: Final = rb"\ud"
_MARK: Final = "\ufdd0".encode()
_MARKED: Final = re.compile(_MARK + rb"([89a-fA-F][0-9a-fA-F]{2})")
_UP_TO_HALF: Final = re.compile(
    rb"""(?: [^\\]++
           | (?:\\[^u])++
           | \\u[dD][89abAB][0-9a-fA-F]{2} \\u[dD][c-fC-F][0-9a-fA-F]{2}  # a whole pair
           | \\u(?![dD][89a-fA-F])  # no surrogate
         )*+
         \\u[dD] ([89a-fA-F][0-9a-fA-F]{2})""",
    re.VERBOSE,
)


class _Keyed(Struct):
    """The places of keys in a request or in a line of an import."""

    key: str = ""
    value: Raw = Raw(b"null")
    params: _Keyed | None = None
    operations: tuple[_Keyed, ...] = ()


def cause_of(text: bytes, error: Exception | None = None) -> str | None:
    """Explain why a JSON value was refused; None if it has neither of the two faults.

    :param error: what the decoder has raised.
    """
    if isinstance(error, RecursionError):
        return TOO_DEEP
    half = _UP_TO_HALF.match(text)
    return None if half is None else _sentence(half[1])


def cause_with_key(text: bytes, error: Exception) -> str | None:
    """Like :func:`cause_of`, for a request or a line of an import. If a key or its value has half
    of a surrogate pair, the explanation names that key."""
    cause = cause_of(text, error)
    if cause is None or cause == TOO_DEEP:
        return cause
    with suppress(MsgspecError, ValueError, RecursionError):
        message = json.decode(marked(text), type=_Keyed)
        params = message.params or message
        for write in (params, *params.operations):
            key = write.key.encode()
            if key and (found := marked_cause(key) or marked_cause(bytes(write.value))):
                return f"the key {unmarked(write.key):.{_SHOWN_KEY}}: {found}"
    return cause


def mark_halves(text: bytearray, limit: int | None = None) -> None:
    """Replace each half of a surrogate pair with its mark, in place.

    :param limit: the most halves to replace.
    """
    count = position = 0
    while count != limit and (half := _UP_TO_HALF.match(text, position)):
        text[half.start(1) - len(_ESCAPE) : half.start(1)] = _MARK
        position = half.end()
        count += 1


def marked(request: bytes) -> bytes:
    """Return a request with marks in place of its first ``MAX_MARKS`` halves."""
    text = bytearray(request)
    mark_halves(text, MAX_MARKS)
    return bytes(text)


def marked_cause(text: bytes) -> str | None:
    """Explain the first mark in a text; None if it has none."""
    mark = _MARKED.search(text)
    return None if mark is None else _sentence(mark[1])


def unmarked(text: str) -> str:
    """Turn the marks in a name back into escapes, for a message."""
    return _MARKED.sub(lambda mark: _ESCAPE + mark[1], text.encode()).decode()


def _sentence(digits: bytes) -> str:
    escape = (_ESCAPE + digits).decode()
    return f"a string has half of a surrogate pair ({escape}), as when an emoji is cut in two"

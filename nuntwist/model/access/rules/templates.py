"""Templates of keys, such as ``votes/{question}/{user}``, and the keys that are built from them.

A template consists of segments separated by slashes. A variable is identified by the index of its
segment (its *place*), so splitting a key at the slashes gives the values of all variables.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

MAX_SEGMENT: Final = 256
"""The maximum length of a segment that a variable matches, in bytes."""
ME: Final = -1
"""The special segment index that stands for ``{me}``, the id of the current user."""
_VALUE: Final = rb"[^/*{}]{1,%d}" % MAX_SEGMENT
_is_value: Final = re.compile(_VALUE).fullmatch
_VARIABLE: Final = re.compile(r"\{([A-Za-z_]\w*)\}", re.ASCII)
_LITERAL: Final = re.compile(r"[^\s\x00-\x1f\x7f*{}]+")


def _parse(text: str) -> list[bytes | str]:
    """Split a text into literal segments, as bytes, and the names of variables.

    :raise ValueError: if a segment is neither.
    """
    if text.startswith("$"):
        raise ValueError("keys that begin with $ belong to the server")
    parts: list[bytes | str] = []
    for segment in text.split("/"):
        if variable := _VARIABLE.fullmatch(segment):
            parts.append(variable[1])
        elif _LITERAL.fullmatch(segment):
            parts.append(segment.encode())
        else:
            raise ValueError(f"the segment {segment!r} is neither a word nor a whole {{variable}}")
    return parts


class Template:
    """A key template, such as ``votes/{question}/{user}``.

    :raise ValueError: if the text is not a valid template.
    :ivar literals: the text of each segment; None for a variable.
    :ivar places: the segment index of each variable, by name.
    :ivar prefix: the text before the first variable, with which all matching keys begin.
    :ivar regex: matches the keys of the template. If the template begins with a variable, this also
        matches reserved ``$`` keys, which the caller must exclude.
    """

    def __init__(self, text: str) -> None:
        parts = _parse(text)
        self.text = text
        self.literals = tuple(part if isinstance(part, bytes) else None for part in parts)
        self.places = {part: place for place, part in enumerate(parts) if isinstance(part, str)}
        if len(self.places) != self.literals.count(None):
            raise ValueError("a variable may appear only once in a template")
        if "me" in self.places:
            raise ValueError("{me} is only for conditions; give the variable another name")
        self.prefix = text.partition("{")[0].encode()
        self.regex = b"/".join(
            _VALUE if literal is None else re.escape(literal) for literal in self.literals
        )

    def unknown_variable(self, name: str) -> ValueError:
        """Return the error for a condition that uses a variable which this template lacks."""
        subject = "this setting" if self is NO_VARIABLES else "the template"
        return ValueError(f"{subject} has no variable {{{name}}}")

    def overlaps(self, other: Template) -> bool:
        """Whether a key could match both templates."""
        pairs = zip(self.literals, other.literals, strict=False)
        is_as_long = len(self.literals) == len(other.literals)
        return is_as_long and all(None in pair or pair[0] == pair[1] for pair in pairs)

    def is_reached(self, closed: Sequence[bytes], rest: bytes) -> bool:
        """Whether a key that matches this template could begin with a given prefix.

        :param closed: the segments of the prefix up to its last slash.
        :param rest: the part of the prefix after its last slash.
        """
        if len(closed) >= len(self.literals):
            return False
        for literal, segment in zip(self.literals, closed, strict=False):
            if not (_is_value(segment) if literal is None else segment == literal):
                return False
        last = self.literals[len(closed)]
        return bool(not rest or _is_value(rest)) if last is None else last.startswith(rest)


NO_VARIABLES: Final = Template("auth")
"""A placeholder template without variables, for conditions that belong to no key template, such as
``banned`` and ``superusers``."""


@dataclass(frozen=True, slots=True)
class KeyForm:
    """A key or a pattern that is built from the variables of a template.

    :ivar parts: for each segment its literal text, the segment index of a variable, or ``ME``. In a
        pattern, the last part is ``*``.
    """

    parts: tuple[bytes | int, ...]

    @classmethod
    def parse(cls, text: str, template: Template) -> KeyForm:
        """Parse a text such as ``members/{board}/{me}/*``.

        :raise ValueError: if the text is neither a key nor a pattern, or has an unknown variable.
        """
        parts: list[bytes | int] = []
        for part in _parse(text.removesuffix("/*")):
            if isinstance(part, str) and part != "me" and part not in template.places:
                raise template.unknown_variable(part)
            parts.append(part if isinstance(part, bytes) else template.places.get(part, ME))
        return cls((*parts, b"*") if text.endswith("/*") else tuple(parts))

    def fill(self, segments: Sequence[bytes], user: bytes = b"") -> bytes | None:
        """Build the key or pattern; None if it needs a segment that is not given.

        :param segments: the segments of a key that matches the template, or only the leading ones.
        """
        filled = []
        for part in self.parts:
            if isinstance(part, bytes):
                filled.append(part)
            elif part >= len(segments):
                return None
            else:
                filled.append(user if part == ME else segments[part])
        return b"/".join(filled)

    def counting_key(self, segments: Sequence[bytes], template: Template) -> bytes | None:
        """The inverse of :meth:`fill`: return the key of ``template`` that counts the key with the
        given segments; None if there is none. For the form ``votes/{id}/*`` and the template
        ``questions/{id}``, the key ``votes/7/ann`` gives ``questions/7``.

        This form must be a pattern, and must contain every variable of the template.
        """
        if len(segments) < len(self.parts):
            return None
        found = list(template.literals)
        for part, segment in zip(self.parts[:-1], segments, strict=False):
            if isinstance(part, int) and found[part] is None and _is_value(segment):
                found[part] = segment
            elif segment != (found[part] if isinstance(part, int) else part):
                return None
        return b"/".join(segment or b"" for segment in found)

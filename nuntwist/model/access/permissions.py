"""Permission lists: what a user may do with which key.

A list looks like ``rwl cards/*,=title|i =count``. Groups are separated by ``|``; each group has
letters, a space, and patterns separated by commas. The letters are r (read), w (write), i
(increment), x (remove), l (list), a (arbiter: decide conflicts) and s (sync: link another site). A
pattern is written as in the command ``keys`` (see :func:`matches`), or as ``=KEY``, which covers
exactly one key.

In a list without any ``l``, each ``r`` means ``rl``. The special group ``l -`` matches no key, so
it forbids listing the keys that the other groups allow to be read.
"""

from collections.abc import Iterable

from nuntwist.errors import CommandError, ErrorKind
from nuntwist.model.queries.patterns import matches
from nuntwist.model.ranges import NEXT, Ranges, intersection, range_of, union

LETTERS = b"rwixlas"
_NO_KEY = b"-"
_EXACT = b"="
MAX_PATTERNS = 1_000
"""The maximum number of patterns in a list. Each command compares its key with all patterns; at
this limit a read takes about 0.4 ms."""


def _covers(pattern: bytes, key: bytes) -> bool:
    """Whether a pattern of a permission list covers a key."""
    # Test for a trailing star before testing for the ``=`` prefix. The command ``watch a*`` is
    # authorised as a read of the literal key ``a*``. So even if ``=a*`` covered only that one key,
    # the user could watch all keys that begin with ``a``.
    if pattern.endswith(b"*"):
        return key.startswith(pattern[:-1])
    return key == pattern[1:] if pattern.startswith(_EXACT) else matches(pattern, key)


def _covers_any(pattern: bytes, prefix: bytes) -> bool:
    """Whether a pattern of a permission list covers any key that begins with a prefix."""
    if pattern.endswith(b"*"):
        return pattern[:-1].startswith(prefix) or prefix.startswith(pattern[:-1])
    return not pattern.startswith(_EXACT) or pattern[1:].startswith(prefix)


def _ranges_of(patterns: Iterable[bytes]) -> tuple[Ranges, bool]:
    """Return the key ranges that the given patterns cover, and whether the ranges are complete.
    They are incomplete if a pattern is neither a prefix nor an exact key, because such a pattern
    can match keys in any range."""
    ranges = []
    is_exact = True
    for pattern in patterns:
        if pattern.endswith(b"*"):
            ranges.append(range_of(pattern))
        elif pattern.startswith(_EXACT):
            ranges.append((pattern[1:], pattern[1:] + NEXT))
        else:
            is_exact = False
    return union(ranges), is_exact


def check_list(text: bytes) -> None:
    """Validate a permission list before it is set. Lists that are already stored are exempt.

    :raise CommandError: if the list is invalid, has too many patterns, or has a pattern with a
        space, which no key can match.
    """
    if text.count(b",") + text.count(b"|") >= MAX_PATTERNS:
        raise CommandError(
            b"permission list too long: the limit is %d patterns" % MAX_PATTERNS,
            ErrorKind.TOO_LARGE,
        )
    Permissions(text)
    for group in text.split(b"|"):
        patterns = group.strip(b" ").partition(b" ")[2].split(b",")
        if any(b" " in pattern.strip(b" ") for pattern in patterns):
            raise CommandError(b"invalid permission list: put commas between patterns")


class Permissions:
    """A parsed permission list.

    :param text: the list as stored; an empty one allows nothing.
    :raise CommandError: if it is invalid.
    """

    __slots__ = ("_groups", "_ranges", "text")

    def __init__(self, text: bytes = b"") -> None:
        self.text = text
        self._groups: list[tuple[bytes, tuple[bytes, ...]]] = []
        for group in text.split(b"|") if text else ():
            letters, _, patterns = group.strip(b" ").partition(b" ")
            named = tuple(p for part in patterns.split(b",") if (p := part.strip(b" ")))
            if not letters or not named or letters.strip(LETTERS):
                raise CommandError(b"invalid permission list")
            if not letters.strip(b"l"):
                named = tuple(pattern for pattern in named if pattern != _NO_KEY)
            self._groups.append((letters, named))
        if not self.names(b"l"):
            self._groups = [(letters.replace(b"r", b"rl"), keys) for letters, keys in self._groups]
        self._ranges: dict[bytes, tuple[Ranges, bool]] = {}

    def ranges(self, letter: bytes, within: Ranges) -> tuple[Ranges, bool]:
        """Narrow the key ranges ``within`` to the keys that have the permission ``letter``.

        :return: the narrowed ranges, and whether they are exact. If they are not exact, they may
            also contain forbidden keys, so the caller must check each key.
        """
        if letter not in self._ranges:
            given = (p for letters, patterns in self._groups if letter in letters for p in patterns)
            self._ranges[letter] = _ranges_of(given)
        ranges, is_exact = self._ranges[letter]
        covered = intersection(ranges, within)
        return (covered, True) if is_exact or covered == within else (within, False)

    def names(self, letter: bytes) -> bool:
        """Whether the permission ``letter`` occurs in a group."""
        return any(letter in letters for letters, _ in self._groups)

    def reaches(self, letter: bytes, prefix: bytes) -> bool:
        """Whether the permission ``letter`` is granted for any key that begins with ``prefix``."""
        return any(
            letter in letters and any(_covers_any(pattern, prefix) for pattern in patterns)
            for letters, patterns in self._groups
        )

    def allow(self, letter: bytes, key: bytes) -> bool:
        """Whether the permission ``letter`` is granted for ``key``."""
        for letters, patterns in self._groups:
            if letter in letters:
                for pattern in patterns:
                    if _covers(pattern, key):
                        return True
        return False

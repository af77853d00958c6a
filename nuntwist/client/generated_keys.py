"""The keys that ``add`` generates: a prefix, a time in nine digits of base 36, and a suffix."""

import random
import re
from collections.abc import Callable
from typing import Final

_DIGITS: Final = "0123456789abcdefghijklmnopqrstuvwxyz"


class NewKeys:
    """Generates keys that sort by time, in the same format as the JavaScript client.

    :param now: returns the time in milliseconds since 1970.
    """

    def __init__(self, now: Callable[[], int], rng: random.Random) -> None:
        self._now = now
        self._rng = rng
        self._last_ms = 0

    def next(self, prefix: str) -> str:
        """Return a key that begins with a prefix, and sorts after the earlier ones."""
        self._last_ms = time = max(self._now(), self._last_ms + 1)
        return format_key(prefix, time, self._rng.getrandbits(32))


def format_key(prefix: str, time: int, suffix: int) -> str:
    """Return a generated key, given its time in milliseconds and a suffix of 32 bits."""
    digits = "".join(_DIGITS[time // 36**place % 36] for place in reversed(range(9)))
    return f"{prefix}{digits}{suffix:08x}"


def split_key(key: bytes) -> tuple[bytes, int]:
    """Return the prefix and the time of a generated key; the time is 0 for any other key."""
    parts = re.fullmatch(rb"(.*)([0-9a-z]{9})[0-9a-f]{8}", key)
    return (key, 0) if parts is None else (parts[1], int(parts[2], 36))

"""Builds large messages by repeating small parts in their *slots*: the places where a protocol
allows repetition, such as HTTP headers or WebSocket frames."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count, product
from random import Random
from string import ascii_lowercase, digits
from typing import Final

NAME: Final = b"@"
"""A placeholder in a repeated part of a message. Each repetition replaces it with a different
name."""


@dataclass(frozen=True)
class Message:
    """What one connection sends.

    :ivar port: ``HTTP``, ``WebSocket`` or ``TCP``.
    :ivar opening: requests that are sent first, each after the response to the previous one.
    :ivar payload: the bytes that many connections then send at the same moment.
    """

    port: str
    payload: bytes
    opening: tuple[bytes, ...] = ()


class Grammar:
    """Makes the random choices for one message, and fills its slots (places that allow repetition).

    :param token: the credential to send; empty for a client that does not log in.
    :param filled: the slots to fill; all others stay empty.
    :param share: the fraction of each slot's limit to use.
    :ivar slots: the slots that the message's generator has declared, such as with :meth:`many`.
    :ivar story: a description of each filled slot.
    """

    def __init__(
        self, seed: int, token: bytes = b"", filled: Sequence[str] = (), share: float = 1.0
    ) -> None:
        self.token = token
        self.slots: list[str] = []
        self.story: list[str] = []
        self._seed = seed
        self._rng = Random(seed)
        self._filled = filled
        self._share = share

    def one_of[T](self, *options: T) -> T:
        """Choose a random option. For a given seed, the choice is the same whichever slots are
        filled."""
        return self._rng.choice(options)

    def room(self, slot: str, limit: int) -> int:
        """Declare a slot (a place for repeated content), and return how many bytes to put into it.

        The result is 0 unless the slot is among those selected to be filled.
        """
        self.slots.append(slot)
        return int(limit * self._share) if slot in self._filled else 0

    def many(self, slot: str, limit: int, *parts: bytes) -> bytes:
        """Declare a slot, and if it is selected, fill its share of ``limit`` bytes by repeating one
        of ``parts``. Shorter parts are more likely to be chosen."""
        room = self.room(slot, limit)
        if not room:
            return b""
        rng = Random(f"{self._seed} {slot}")
        (part,) = rng.choices(parts, [1 / max(2, len(part)) for part in parts])
        repetitions = _repeated(part, room)
        self.story.append(f"{slot}: {len(repetitions)} x {part[:40]!r}")
        return b"".join(repetitions)

    def pieces(self, slot: str, data: bytes, most: int) -> list[bytes]:
        """Declare a slot, and if it is selected, split the start of ``data`` into up to ``most``
        one-byte pieces. The last piece is the rest of ``data``."""
        cuts = min(self.room(slot, most), len(data))
        if cuts:
            self.story.append(f"{slot}: {cuts} x 1 byte")
        singles = [data[index : index + 1] for index in range(cuts)]
        return [*singles, data[cuts:]]


def _repeated(part: bytes, room: int) -> list[bytes]:
    if NAME not in part:
        return [part] * (room // len(part))
    alphabet = (ascii_lowercase + digits).encode()
    names = (bytes(letters) for size in count(1) for letters in product(alphabet, repeat=size))
    repetitions: list[bytes] = []
    for name in names:
        repetition = part.replace(NAME, name)
        room -= len(repetition)
        if room < 0:
            break
        repetitions.append(repetition)
    return repetitions

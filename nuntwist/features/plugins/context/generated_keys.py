"""Generates the keys of ``context.add``, in the format of the clients' ``add``."""

from secrets import randbits
from typing import Final

from nuntwist.client.generated_keys import format_key


class KeyGenerator:
    """Generates keys that sort in the order of their creation.

    A client keeps its keys in order by advancing their time. A node can add many keys in each
    millisecond, so its times would run ahead. It advances the random part instead, as a ULID does.
    """

    def __init__(self) -> None:
        self._time = 0
        self._suffix = 0

    def next(self, prefix: str, now: int) -> str:
        """Return a new key; ``now`` is in milliseconds since 1970."""
        if now == self._time:
            self._suffix += 1 + randbits(16)
        else:
            self._time = now
            self._suffix = randbits(31)
        carry, suffix = divmod(self._suffix, 1 << 32)
        return format_key(prefix, now + carry, suffix)


GENERATOR: Final = KeyGenerator()
"""All calls share one generator, so that those in the same millisecond keep their order too."""

"""Validates the entries that enter a node without the writer: from an archive or a linked site.

A key or value that no client could have set is refused, because it could break the line protocol
for every client that reads it.
"""

from typing import Final

from nuntwist.base.log_entry import IN_RESOLUTION
from nuntwist.core.protocol.framing import is_text
from nuntwist.errors import SHOWN, CommandError, NodeError, shorten
from nuntwist.model.access.permissions import check_list
from nuntwist.model.database import PERMISSION_PREFIX, RESERVED_NAMES, USER_PREFIX

HIGHEST_VERSION: Final = (1 << 53) - 1
"""The highest version that every JSON parser reads exactly."""


class WrongEntry(NodeError):
    """An entry is invalid; the text is the reason, such as ``the key is empty``."""


def check(key: bytes, value: bytes, version: int) -> None:
    """Check that a client could have set an entry.

    :param version: 0 or more, or IN_RESOLUTION for a key that is locked by an unresolved conflict.
    :raise WrongEntry: if no client could have set it.
    """
    if not key:
        raise WrongEntry("the key is empty")
    if b" " in key or b"\n" in key:
        raise WrongEntry("the key holds a space or a line break")
    if b"\n" in value:
        raise WrongEntry("the value holds a line break")
    if key.startswith(USER_PREFIX) and key.removeprefix(USER_PREFIX) in RESERVED_NAMES:
        raise WrongEntry("no user can have this name")
    if not (0 <= version <= HIGHEST_VERSION or version == IN_RESOLUTION):
        # A number in JSON may have thousands of digits, which must not be copied into the error
        # message.
        shown = version if abs(version) < 1 << 64 else "a number of so many digits"
        raise WrongEntry(f"{shown} is not a version")
    for what, text in (("key", key), ("value", value)):
        if not text.isascii() and not is_text(text):
            raise WrongEntry(f"the {what} is not valid UTF-8")
    if key.startswith(PERMISSION_PREFIX):
        try:
            check_list(value)
        except CommandError as error:
            raise WrongEntry(str(error)) from None


def printable(text: bytes, longest: int = SHOWN) -> bytes:
    """Shorten untrusted text and replace unprintable characters, so that it is one UTF-8 line."""
    letters = text[: 2 * longest].decode("utf-8", "replace")
    return shorten(
        "".join(letter if letter.isprintable() else "?" for letter in letters).encode(), longest
    )

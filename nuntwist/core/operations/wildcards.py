"""Refuses a ``*`` that was meant as a wildcard where it is none, and so would match nothing.

A key may contain ``*``, as in ``certificates/*.example.com``. So a name is refused only if no key
has it. A key that the caller may not use counts as missing, so a refusal does not reveal it.
"""

import re
from typing import Final

from nuntwist.errors import KEY_IS_PATTERN, CommandError, Error, ErrorKind
from nuntwist.model.access.policy import Action, Policy
from nuntwist.model.database import StoredDatabase

MAX_TRIED: Final = 1_000
"""How many keys of a prefix are tried if the caller's rights depend on more than a prefix."""
_BESIDE_SEPARATOR: Final = re.compile(rb"(?<![A-Za-z0-9\x80-\xff])\*|\*(?![A-Za-z0-9\x80-\xff])")
"""Matches a ``*`` unless it has a letter or a digit on both sides, as in the key ``2*3``."""
_WHOLE_SEGMENT: Final = re.compile(rb"(?:^|[/:])\*[/:]")
_INNER_WILDCARD: Final = Error(
    ErrorKind.INVALID,
    b"no key has that name, and a pattern can have * only at its end: use a prefix, such as user:*"
    b" or user:1:*",
)


def refuse_watched_wildcard(
    database: StoredDatabase, policy: Policy, pattern: bytes, resumes: bool
) -> None:
    """Do as :func:`refuse_inner_wildcard` for fewer patterns, because a watch may wait for its key,
    and one that ``resumes`` must learn that its last key was removed."""
    if resumes and not pattern.endswith(b"*"):
        return
    # A new listener of a prefix also resumes, from the current position.
    wildcard = _WHOLE_SEGMENT if resumes else _BESIDE_SEPARATOR
    prefix = pattern.removesuffix(b"*")
    if b"*" in prefix and wildcard.search(prefix):
        refuse_inner_wildcard(database, policy, pattern)


def refuse_inner_wildcard(
    database: StoredDatabase, policy: Policy, pattern: bytes, action: Action = Action.READ
) -> None:
    """Raise CommandError for a pattern such as ``user:*:name``, unless it matches literally."""
    prefix = pattern.removesuffix(b"*")
    if b"*" not in prefix:
        return
    if prefix == pattern:
        keys = [] if database.value(pattern) is None else [pattern]
    elif database.key_index.is_complete:
        allowed, is_exact = policy.ranges(action, pattern)
        keys = database.key_index.scan(allowed, 1 if is_exact else MAX_TRIED)
    else:
        # A request that waits for the sorted keys is checked again when it continues.
        return
    if not any(policy.allows(action, key) for key in keys):
        raise CommandError(_INNER_WILDCARD)


def misplaced_pattern(database: StoredDatabase, key: bytes, is_removal: bool) -> Error | None:
    """Return an error if a call for one key has been given a pattern, and no key has that name.

    Only a removal refuses ``user:*:name``, because a program may read that key before creating it.
    """
    if b"*" not in key or database.value(key) is not None:
        return None
    if key.endswith(b"*"):
        return KEY_IS_PATTERN
    return _INNER_WILDCARD if is_removal and _WHOLE_SEGMENT.search(key) else None

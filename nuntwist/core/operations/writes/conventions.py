"""The deliberate differences between the sources of writes. Everything else is shared.

======================  ================================  =====================================
                        classic                           JSON dialect and REST
======================  ================================  =====================================
keys that get a value   any word; ``$x`` too              no ``$`` first, no ``*`` last, no
                                                          control character, no segment ``..``
a value                 is stored as it is                is JSON, and stored as ``to_text`` says
an increment            has 64 bits                       has 53 bits, as in JavaScript
the condition           is a version number; the          is ``if_version`` or ``if_exists``
                        strategy decides a conflict
a key with an open      gets another conflict             is unavailable
conflict
``$admin``              is a database like others         cannot be written
the result              is ``ok``                         has the version, and a sum
======================  ================================  =====================================

Arbiters and the node itself write like classic clients, but they specify the version to store, and
are exempt from the quota. Only the node may write the keys that belong to the server.

Reads differ too. A classic version counts the writes of a key, while a version in the JSON dialect
identifies a log entry. The classic ``keys cards`` lists the keys that contain that word, while a
pattern in the JSON dialect is a key or a prefix with ``*``.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from nuntwist.core.protocol.calls.requests import WriteSource
from nuntwist.errors import CommandError, ErrorKind
from nuntwist.model.access.policy import Action
from nuntwist.model.database import CONFLICT_PREFIX, CONNECTIONS_KEY
from nuntwist.model.json_values import key_of, to_text, writable_key_of


def _check_json_key(key: bytes, gets_value: bool) -> None:
    (writable_key_of if gets_value else key_of)(key.decode())
    # A key such as "$x" that a classic client has created can be removed, but not set.
    is_servers = key == CONNECTIONS_KEY or key.startswith((b"$$", CONFLICT_PREFIX))
    if key.startswith(b"$") and (gets_value or is_servers):
        raise CommandError(b"keys that begin with $ belong to the server", ErrorKind.FORBIDDEN)


@dataclass(frozen=True, slots=True)
class Conventions:
    """The behaviour that differs between the sources of writes, such as the two wire protocols.

    :ivar stored: returns the text to store for a value; it may raise CommandError.
    :ivar sums: the lowest and the highest result of an increment.
    :ivar no_sum: the error message if an increment finds no number, or its result is out of range.
    :ivar check_key: validates a key, given whether the write stores a value; may raise
        CommandError.
    :ivar counts_versions: whether a write carries a version number of the classic protocol, and so
        can cause a conflict that an arbiter client resolves.
    :ivar is_decided: whether a write specifies the version to store, and is exempt from the quota.
    :ivar shows_result: whether the response has the new version and values.
    :ivar right: the right that these writes need, overriding the right of their ``WriteKind``.
    """

    stored: Callable[[bytes], bytes] = bytes
    sums: tuple[int, int] = (-(2**63), 2**63 - 1)
    no_sum: bytes = b"Key is not numeric"
    check_key: Callable[[bytes, bool], None] | None = None
    counts_versions: bool = True
    is_decided: bool = False
    shows_result: bool = False
    right: Action | None = None


_CLASSIC: Final = Conventions()
CONVENTIONS: Final[dict[WriteSource, Conventions]] = {
    "classic": _CLASSIC,
    "json": Conventions(
        stored=to_text,
        sums=(-(2**53) + 1, 2**53 - 1),
        no_sum=b"the key holds no whole number, or the sum is beyond 2^53",
        check_key=_check_json_key,
        counts_versions=False,
        shows_result=True,
    ),
    "arbiter": replace(_CLASSIC, is_decided=True, right=Action.ARBITRATE),
    "node": replace(_CLASSIC, is_decided=True),
}

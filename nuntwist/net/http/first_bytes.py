"""Classifies a request before it is parsed, because parsing is too costly for a crowd.

Until enough bytes have arrived, a request has a more general kind, and so misses a shortcut.
"""

import re
from enum import Enum
from typing import Final, Literal

from nuntwist.net.tls import TLS_RECORD

_CHECK: Final = rb"/(?:healthz|readyz) "
_WHOLE_CHECK: Final = _CHECK + rb"HTTP/1\.[01]\r\n(?:[^\r\n]{1,200}\r\n){0,30}\r\n\Z"
"""A complete health check, with room for the headers of a browser and a proxy."""
_TOKEN: Final = rb"POST /accounts/token "
_EMPTY_BODY: Final = rb"HTTP/1\.[01]\r\n(?:.*\n){0,30}?(?i:content-length): 0\r"
BODYLESS_KEEP_ALIVE: Final = re.compile(
    rb"[^\r\n]+ HTTP/1\.1\r\n"
    rb"(?:(?!(?i:\s|connection:(?! keep-alive\r)|transfer-encoding|content-length(?!: 0\r)))"
    rb"[^\r\n]+\r\n){0,50}\r\n"
)
"""Matches a complete request that has no body, and after which its connection stays open."""


class UnparsedKind(Enum):
    """The table of queues and refusals. The first row whose pattern matches applies.

    :ivar queue: where the request waits; None if the first of a connection does not wait.
    :ivar early_response: what it may get without being parsed. All but ``health`` are refusals.
    :ivar is_impatient: whether pages give it up and repeat it. A node that is behind skips it if
        its client has left, or the node might never reach one that is still awaited.
    """

    TLS = ("visitors", "no_tls", False, TLS_RECORD)
    UPGRADE = ("admission", "node_full", False, rb"GET /(?!v1/db/)(?:[^ ?]*/)?v1/ws[ ?]")
    GET_CHECK = (None, None, False, b"GET " + _WHOLE_CHECK)
    HEAD_CHECK = (None, "health", True, b"HEAD " + _WHOLE_CHECK)
    OTHER_HEAD_CHECK = ("visitors", "health", True, b"HEAD " + _CHECK)
    FIRST_TOKEN = ("newcomers", "retry_later", True, _TOKEN + _EMPTY_BODY)
    # A renewal can wait for a minute. Among the visitors' requests, those of a crowd would starve
    # the logins that follow them.
    RENEWAL = ("handshakes", None, True, _TOKEN)
    OTHER = ("visitors", None, False, b"")

    def __init__(
        self,
        queue: Literal["visitors", "admission", "handshakes", "newcomers"] | None,
        early_response: Literal["no_tls", "node_full", "retry_later", "health"] | None,
        is_impatient: bool,
        pattern: bytes,
    ) -> None:
        self.queue = queue
        self.early_response = early_response
        self.is_impatient = is_impatient
        self.pattern = pattern


JSON_UPGRADE: Final = re.compile(UnparsedKind.UPGRADE.pattern)
_KIND_OF_GROUP: Final[dict[int | None, UnparsedKind]] = dict(enumerate(UnparsedKind, start=1))
_ANY_KIND: Final = re.compile(b"|".join(kind.pattern + b"()" for kind in UnparsedKind))
"""One match is faster than one for each row. An empty group marks the row that has matched."""


def classify(data: bytes) -> UnparsedKind:
    """Return the kind of the request that begins with these bytes."""
    match = _ANY_KIND.match(data)
    assert match is not None, "the last row matches everything"
    return _KIND_OF_GROUP[match.lastindex]

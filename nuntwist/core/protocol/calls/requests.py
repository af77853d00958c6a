"""Structured arguments of operations."""

from collections.abc import Mapping
from hashlib import sha256
from typing import Annotated, Any, Final, Literal, NamedTuple

from msgspec import Meta, Raw, Struct

from nuntwist.model.queries.query import IndexQuery
from nuntwist.model.versions import ANY_VERSION

MAX_WRITES: Final = 1_000
"""The maximum number of writes in a transaction."""
TIMEOUT_MS: Final = 5000
"""The default time that a write waits for its write concern to be met, in milliseconds."""

type WriteSource = Literal["classic", "json", "arbiter", "node"]
"""Where a write comes from. :mod:`nuntwist.core.operations.writes.conventions` lists how writes
from each source behave differently, for example in their version numbers."""


class Write(Struct, array_like=True, tag=True, gc=False):
    """One change of one key.

    :ivar kind: such as ``set``; see :mod:`nuntwist.core.operations.writes.write_kinds`.
    :ivar value: JSON text if the source is ``json``; otherwise the text to store.
    :ivar by: what ``increment`` adds.
    :ivar if_version: the version that the key must have, as the JSON dialect shows it.
    :ivar if_exists: whether the key must have a value, or must not.
    :ivar ttl_ms: after how many milliseconds the key is removed.
    :ivar ephemeral: whether the key is removed when the session ends.
    :ivar keep_ttl: whether ``set`` keeps the key's current TTL and ephemeral owner. In an
        ``increment``, it restricts ``ttl_ms`` to a key that has no TTL.
    :ivar renew: whether ``set`` only reclaims an ephemeral key after a reconnect: the session's
        own key only moves to the session's present node, a missing key is created unless it was
        disowned, and any other key is refused.
    :ivar version: for the source ``classic``, the version argument of the command. For the sources
        ``arbiter`` and ``node``, the version to store.
    :ivar lifetime: for a write that an admin replays after a failover has lost it, the original
        expiry time of the key (milliseconds since 1970) and the session that owned it.
    :ivar clears_ttl: whether the client has explicitly turned ``keep_ttl`` off, so that ``merge``
        and ``increment`` end the lifetime too. An omitted ``keep_ttl`` is also False.
    """

    source: WriteSource
    kind: str
    key: bytes
    value: bytes | None = None
    by: int = 1
    if_version: str | None = None
    if_exists: bool | None = None
    ttl_ms: int | None = None
    ephemeral: bool = False
    keep_ttl: bool = False
    renew: bool = False
    version: int = ANY_VERSION
    lifetime: tuple[int, bytes] | None = None
    clears_ttl: bool = False


class JobWrite(Write, gc=False):
    """Stores a job that a transaction has scheduled. It needs no right, but must fit in memory.

    Skipping the rights is safe, because no request of a client or a peer is decoded to this type.
    """


class StagedSet(Write, gc=False):
    """A ``set`` that stands for all writes of one key in a function or a plugin's command. No
    request of a client or a peer is decoded to this type.

    :ivar recreates: whether the call has removed the key first, so that nothing of it is kept.
    :ivar owner: the user for the field that the rules name with ``owner``; None for the usual one.
    :ivar patch: the patch, if the call's last write of the key is a merge.
    :ivar drops_file: whether a merge of the call has removed the key's stored file.
    :ivar time: when the call began, in seconds since 1970, for ``created`` and ``updated``.
    """

    recreates: bool = False
    owner: str | None = None
    patch: bytes | None = None
    drops_file: bool = False
    time: float = 0.0


class Transaction(Struct, array_like=True, tag=True):
    """Writes that are applied atomically."""

    writes: list[Write]


class Published(Struct, array_like=True, omit_defaults=True):
    """A message that was sent with the ``publish`` operation, as it is stored in the log.

    :ivar session: the public name of the sender's session.
    :ivar user: the sender's user id, if the sender is a visitor under the access rules.
    """

    session: str
    value: Raw
    user: str = ""


RetryToken = Annotated[str, Meta(pattern=r"^([0-9]{1,19}-[0-9a-f]{1,16})?\Z")]


class Numbering(Struct, array_like=True, gc=False):
    """The sequence number of a write within its session, which makes retries idempotent.

    :ivar once: the number of this write, from 1.
    :ivar answered: the client has the responses to all writes up to this number.
    :ivar again: whether this is a retry, so that the write may have been applied already.
    :ivar backlog: whether the client would rather wait for a rate limit than have the write fail.
    :ivar session: the public name of the session that the numbers belong to; None for the session
        of the connection.
    :ivar age_ms: for a *late retry*, one after more than half an hour, the milliseconds since the
        write was first sent; otherwise 0. Only the records of release 1.4.0 need it.
    :ivar retry_token: for a retry, the token of the login that preceded the first attempt.
    """

    once: int
    answered: int = 0
    again: bool = False
    backlog: bool = False
    session: bytes | None = None
    age_ms: int = 0
    retry_token: RetryToken = ""


def session_name(secret: bytes) -> bytes:
    """Return the public name of a session; empty if its secret is empty.

    Anyone who knows the secret can take over the session, so a node keeps only its hash. Every node
    and the client derive the same name.
    """
    return sha256(secret).hexdigest()[:32].encode() if secret else b""


class Visitor(Struct, forbid_unknown_fields=True):
    """A visitor whom the admin impersonates.

    :ivar user: the user id, such as ``signed:ann``; None for a visitor without one.
    :ivar claims: the claims that the visitor's token would have.
    :ivar force: whether to act despite a ban, and despite the rules of functions.
    """

    user: str | None = None
    roles: tuple[str, ...] = ()
    claims: dict[str, Any] | None = None
    force: bool = False


class Credentials(NamedTuple):
    """The arguments of a login to a database.

    :ivar user: empty when logging in with the database token or with a signed token.
    :ivar session: a secret name with which the client resumes its session after a reconnect; empty
        for none.
    :ivar may_be_new: whether an empty token creates a new anonymous user; False over REST.
    :ivar is_optional: whether the request goes on without a user if its signed token is wrong, as
        that of an HTTP route does. This does not count as a failed login.
    :ivar visitor: whom the session becomes; the credentials must then be the admin's.
    :ivar can_pause: whether the client handles the events ``paused`` and ``resumed``.
    """

    database: bytes
    token: bytes
    user: bytes = b""
    session: bytes = b""
    may_be_new: bool = True
    is_optional: bool = False
    visitor: Visitor | None = None
    can_pause: bool = False


class Question(NamedTuple):
    """The arguments of ``check_access``: an action of a visitor to test against the rules.

    :ivar user: the visitor's user id; None for a visitor without one.
    :ivar action: one of the actions of the rules.
    :ivar key: a key, or a pattern to list.
    :ivar value: as JSON text; None to leave the value unchecked.
    :ivar query: the query with which the pattern is listed, if its options are to be checked too.
    :ivar claims: the claims of the visitor's token; None to skip the ``require`` expressions that
        use them.
    """

    user: bytes | None
    roles: tuple[bytes, ...]
    action: str
    key: bytes
    value: bytes | None
    query: IndexQuery | None = None
    claims: Mapping[str, Any] | None = None


class SessionFilter(NamedTuple):
    """Selects the sessions that the admin's ``sessions`` operation lists.

    :ivar after: only those with a higher id.
    :ivar match: only those with this text in their user, their address or their database.
    :ivar backlog: only those with unsent output.
    """

    limit: int
    after: int
    match: str
    backlog: bool


class Concern(NamedTuple):
    """A write concern.

    :ivar majority: whether a majority of the members must have a write before it is acknowledged;
        otherwise the primary is enough.
    :ivar milliseconds: the timeout; None for the node's default.
    """

    majority: bool
    milliseconds: int | None = None

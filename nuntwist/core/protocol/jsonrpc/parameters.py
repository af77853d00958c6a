"""The parameters of the JSON-RPC methods, as structs that msgspec decodes and validates."""

from collections.abc import Sequence
from typing import Annotated, Any, Final, Literal

from msgspec import UNSET, Meta, Raw, Struct, UnsetType, structs

from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.protocol.calls.requests import (
    Numbering,
    RetryToken,
    Write,
    session_name,
)
from nuntwist.core.protocol.jsonrpc.queries import MISSING, QueryParams
from nuntwist.errors import wrong_parameters
from nuntwist.model.jobs import JobState

MAX_SESSIONS: Final = 200
"""The maximum number of sessions in one response to the method ``sessions``."""
Count = Annotated[int, Meta(ge=0, lt=2**53)]


class Numbered(Struct):
    """The parameters that make a write idempotent; see :class:`Numbering`."""

    once: Count = 0
    answered: Count | None = None
    again: bool = False
    age_ms: Count = 0
    retry_token: RetryToken = ""
    backlog: bool = False
    session: str | None = None


class Change(Struct, forbid_unknown_fields=True, gc=False):
    """One change of a key; :class:`Write` explains the fields."""

    key: str
    op: str = "set"
    value: Raw = MISSING
    by: Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)] | UnsetType = UNSET
    if_version: str | None = None
    if_exists: bool | None = None
    ttl_ms: Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)] | None = None
    ephemeral: bool = False
    keep_ttl: bool | None = None
    renew: bool = False

    def write(self, kind: str, unused: Sequence[str]) -> Write:
        """Build the write.

        :param unused: the fields that this kind of write has no use for.
        :raise CommandError: if one of them is given. An option that is off counts as not given.
        """
        for name in unused:
            given = getattr(self, name)
            if given is not _DEFAULTS[name] and given is not False:
                raise wrong_parameters(f"`{kind}` takes no `{name}`")
        return Write(
            "json",
            kind,
            self.key.encode(),
            bytes(self.value) or None,
            1 if self.by is UNSET else self.by,
            self.if_version,
            self.if_exists,
            self.ttl_ms,
            self.ephemeral,
            self.keep_ttl is True,
            self.renew,
            clears_ttl=self.keep_ttl is False,
        )


_DEFAULTS: Final = {field.name: field.default for field in structs.fields(Change)}


class WriteParams(Change):
    """The parameters of a write of one key. The method's name determines the kind of write, so
    ``op`` must be omitted or equal to that name."""

    op: str = ""
    once: Count = 0
    answered: Count | None = None
    again: bool = False
    age_ms: Count = 0
    retry_token: RetryToken = ""
    backlog: bool = False
    session: str | None = None


class RemoveParams(WriteParams):
    """The parameters of ``remove``, which removes one key, or the keys that match a pattern."""

    key: str = ""
    pattern: str | None = None


def numbering_of(
    params: Numbered | WriteParams, changes: Sequence[Change] = ()
) -> Numbering | None:
    """Return the sequence number that makes a write safe to retry; None if it has none.

    :param changes: what the write changes.
    :raise CommandError: if the parameters contradict each other.
    """
    if (params.age_ms or params.retry_token) and not (params.once and params.again):
        raise wrong_parameters("`age_ms` and `retry_token` need `once` and `again`")
    if not params.once:
        if params.backlog or params.session is not None:
            raise wrong_parameters("`backlog` and `session` need `once`")
        return None
    name = None if params.session is None else session_name(params.session.encode())
    if name is not None and any(change.ephemeral or change.renew for change in changes):
        raise wrong_parameters("a write with `session` cannot have `ephemeral` or `renew`")
    return Numbering(
        params.once,
        params.answered or 0,
        params.again,
        params.backlog,
        name,
        params.age_ms,
        params.retry_token,
    )


class TransactionParams(Numbered, kw_only=True, forbid_unknown_fields=True):
    """The parameters of ``transaction``: changes that are applied atomically."""

    operations: list[Change]


class PluginParams(Numbered, kw_only=True, forbid_unknown_fields=True):
    """The parameters of a command that a plugin provides."""

    key: str
    value: Raw = MISSING


class CallParams(Numbered, kw_only=True, forbid_unknown_fields=True):
    """The parameters of ``call``: the name of an application's function, and a JSON object with its
    arguments."""

    name: Annotated[str, Meta(max_length=64)]
    args: Raw = Raw(b"{}")


class ScheduleParams(CallParams, kw_only=True, forbid_unknown_fields=True):
    """The parameters of ``schedule_job``; ``after`` is in seconds."""

    after: Annotated[float, Meta(ge=0, le=1e12)] = 0
    key: str | None = None


class CancelParams(Numbered, kw_only=True, forbid_unknown_fields=True):
    """The parameters of ``cancel_job``: the key with which a job was scheduled."""

    key: str


class UploadParams(Numbered, kw_only=True, forbid_unknown_fields=True):
    """The parameters of ``upload``. ``value`` is only checked, so that it is refused early."""

    key: str
    size: Count
    type: Annotated[str, Meta(max_length=255)] = ""
    name: Annotated[str, Meta(max_length=4_096)] = ""
    value: Raw = MISSING


class TicketParams(Struct, forbid_unknown_fields=True):
    """The parameters of ``cancel_upload``: the URL that ``upload`` has returned."""

    url: Annotated[str, Meta(max_length=4_096)]


class GetParams(QueryParams):
    """The parameters of ``get``, which reads a key or runs a query."""

    key: str | None = None


class PublishParams(Struct, forbid_unknown_fields=True):
    """The parameters of ``publish``, which sends a message to the current watchers of a key."""

    key: str
    value: Raw


class LoginParams(Struct, forbid_unknown_fields=True):
    """The parameters of ``login``, which authenticates the session and selects a database.

    :ivar token: empty at the first login of an anonymous visitor.
    :ivar session: a secret name with which the client resumes its session after a reconnect.
    :ivar client: ``pause`` if the client handles the event ``paused``. Any other text is accepted.
    """

    database: str
    token: str = ""
    user: str = ""
    session: str = ""
    client: str = ""


class RulesParams(Struct, forbid_unknown_fields=True):
    """The text of a database's access rules; None removes them."""

    text: str | None


class CheckValuesParams(Struct, forbid_unknown_fields=True):
    """The text of the rules to check the values against; None for the stored rules."""

    text: str | None = None


class QuestionParams(Struct, forbid_unknown_fields=True):
    """The parameters of ``check_access``: an action of a visitor to test against the access rules;
    see :class:`Question`."""

    action: Literal["read", "list", "create", "update", "delete", "publish"]
    key: str
    user: str | None = None
    roles: Annotated[list[str], Meta(max_length=1_000)] = []
    value: Raw = MISSING
    claims: dict[str, Any] | None = None


class SessionsParams(Struct, forbid_unknown_fields=True):
    """The parameters of ``sessions``, which select the sessions to list; see
    :class:`SessionFilter`."""

    limit: Annotated[int, Meta(ge=1, le=MAX_SESSIONS)] = 50
    after: Count = 0
    match: str = ""
    backlog: bool = False


class KeyParams(Struct, forbid_unknown_fields=True):
    """The parameters of a method that takes only a key."""

    key: str


class DisconnectParams(Struct, forbid_unknown_fields=True):
    """The parameters of ``disconnect``: the id of the session to close."""

    id: Count


class JobsParams(Struct, forbid_unknown_fields=True):
    """The parameters of ``jobs``: which jobs to list, and whether to return long arguments in full
    instead of truncating them."""

    state: JobState | None = None
    after: str = ""
    full_args: bool = False


class JobParams(Struct, forbid_unknown_fields=True):
    """The job to retry or to discard."""

    id: str

    def call(self, operation: str) -> Call:
        """Build the call of an operation on this job."""
        return Call(operation, (self.id.encode(),), "json-admin")


class FiguresParams(Struct, forbid_unknown_fields=True):
    """The parameters of ``figures``, which returns the node's load measurements that are newer than
    ``after`` (seconds since 1970)."""

    after: float = 0.0


class NoParams(Struct, forbid_unknown_fields=True):
    """The parameters of a method that takes none."""


class LinkParams(Struct, forbid_unknown_fields=True):
    """A replication message from a linked database at another site."""

    text: str


class CommandParams(Struct, forbid_unknown_fields=True):
    """The parameters of ``command``: the text of a command in NunDB's classic protocol."""

    text: str

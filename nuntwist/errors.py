"""Errors: the value that describes a refused request, and the exceptions of a node.

An :class:`Error` has a kind, which code may test, and a message, which only people read. Each
dialect encodes it in its own way. ``CommandError`` is the exception that carries an ``Error``.
``ConfigError`` and ``StartError`` are for the operator: one sentence, and exit status 1.
"""

from enum import Enum
from typing import Final, override

from msgspec import Struct, structs
lazy from OpenSSL.crypto import Error as CertificateError
lazy from OpenSSL.SSL import Error as SSLError

from nuntwist.base.log_entry import LogEntry

SHOWN: Final = 64
"""The maximum number of bytes of invalid input that an error message quotes."""
MAX_SHOWN_KEY: Final = 200
ALREADY_LOGGED: Final = "logged"
type Details = dict[str, str | int | None]


class ErrorKind(Enum):
    """Why a request has failed. The values are stable, because clients depend on them."""

    INVALID = "invalid"
    UNAUTHORIZED = "unauthorized"
    FORBIDDEN = "forbidden"
    NOT_FOUND = "not_found"
    CONFLICT = "conflict"
    TOO_LARGE = "too_large"
    RATE_LIMITED = "rate_limited"
    INTERNAL = "internal"
    UNAVAILABLE = "unavailable"
    OUTCOME_UNKNOWN = "outcome_unknown"

    @property
    def status(self) -> int:
        """The HTTP status of this kind."""
        return _STATUSES[self]


_STATUSES: Final = {
    ErrorKind.INVALID: 400,
    ErrorKind.UNAUTHORIZED: 401,
    ErrorKind.FORBIDDEN: 403,
    ErrorKind.NOT_FOUND: 404,
    ErrorKind.CONFLICT: 409,
    ErrorKind.TOO_LARGE: 413,
    ErrorKind.RATE_LIMITED: 429,
    ErrorKind.INTERNAL: 500,
    ErrorKind.UNAVAILABLE: 503,
    ErrorKind.OUTCOME_UNKNOWN: 504,
}


class Error(Struct, frozen=True, array_like=True, tag=True, omit_defaults=True):
    """Why a request has failed.

    :ivar message: for people, in UTF-8.
    :ivar code: identifies an error that a dialect encodes with a special text or number.
    :ivar retry: whether the client should retry the request. The client reconnects before it
        retries, unless the kind is ``RATE_LIMITED``.
    :ivar index: the position of the refused write within its transaction.
    :ivar current: after a conflict, the entry that the key has, if the client may read it.
    :ivar details: further fields for the client, such as the key template whose rules refused.
    :ivar cause: details of a refusal that only the admin may see. They are never sent to the
        refused client.
    :ivar data: an application's own fields for the client, as the text of a JSON object; or empty.
    :ivar limit: the setting of the limit that has refused the request, for the server log. It is
        empty for a fixed limit, and ``ALREADY_LOGGED`` if the limit has a message of its own.
    """

    kind: ErrorKind
    message: bytes
    code: str = ""
    retry: bool = False
    index: int | None = None
    current: LogEntry | None = None
    details: Details | None = None
    cause: bytes = b""
    data: str = ""
    limit: str = ""

    @property
    def text(self) -> str:
        """The message as text."""
        return self.message.decode("utf-8", "replace")

    @property
    def retry_after_ms(self) -> int | None:
        """The milliseconds after which a rate limit allows the request; None if that is unknown."""
        wait = (self.details or {}).get("retry_after_ms")
        return wait if isinstance(wait, int) else None


NO_DATABASE: Final = Error(ErrorKind.UNAUTHORIZED, b"log in first", "no_database")
NO_SUCH_DATABASE: Final = Error(
    ErrorKind.NOT_FOUND, b"there is no such database", "unknown_database"
)
NOT_ADMIN: Final = Error(ErrorKind.FORBIDDEN, b"Not auth")
DENIED: Final = Error(ErrorKind.FORBIDDEN, b"permission denied", "denied")
SECURE_KEY: Final = Error(ErrorKind.FORBIDDEN, b"permission denied", "secure_key")
INTERNAL: Final = Error(ErrorKind.INTERNAL, b"internal error: see the log of the node")
NOT_MET: Final = Error(ErrorKind.CONFLICT, b"the key does not meet the condition of the write")
KEY_IS_PATTERN: Final = Error(
    ErrorKind.INVALID,
    b"`key` is a pattern, and no key has that name: use query, or remove_matching (removeMatching"
    b" in JavaScript); in REST and the JSON dialect, pass it as `pattern`",
)
NO_PRIMARY: Final = Error(ErrorKind.UNAVAILABLE, b"no primary", retry=True)
NOT_PRIMARY: Final = Error(ErrorKind.UNAVAILABLE, b"not primary", retry=True)
NOT_CAUGHT_UP: Final = Error(
    ErrorKind.UNAVAILABLE,
    b"unavailable: this node has not caught up with its replica set",
    retry=True,
)
NO_MAJORITY: Final = Error(
    ErrorKind.UNAVAILABLE,
    b"unavailable: a majority of the replica set is missing: start those nodes, or see"
    b" nun-db status",
    retry=True,
)
ISOLATED_COPY: Final = Error(
    ErrorKind.UNAVAILABLE,
    b"unavailable: the data directory of this node was copied or moved: see nun-db status",
    retry=True,
)
UNCOMMITTED: Final = Error(
    ErrorKind.UNAVAILABLE,
    b"unavailable: the result depends on a write that no majority has confirmed",
    retry=True,
)
LINKED_FILES: Final = Error(
    ErrorKind.INVALID,
    b"links do not carry files, so a linked database cannot have rules with `file`",
)
SORTING: Final = Error(
    ErrorKind.UNAVAILABLE, b"this node is building its key index: try again soon", retry=True
)
RULES_CHANGED: Final = Error(
    ErrorKind.UNAVAILABLE, b"the rules have changed: log in again", retry=True
)
NOT_RUNNING: Final = Error(ErrorKind.UNAVAILABLE, b"the node is not running")


def outcome_unknown(why: bytes) -> Error:
    """Return the error for a write that may have been applied. Its client can retry it safely with
    the same sequence number."""
    return Error(ErrorKind.OUTCOME_UNKNOWN, b"outcome unknown: " + why, retry=True)


NO_LONGER_PRIMARY: Final = outcome_unknown(b"this node is no longer primary")


def storage_unavailable(why: object, retry: bool = False) -> Error:
    """Return the error for a request that needs a disk which is full or has failed."""
    return Error(ErrorKind.UNAVAILABLE, f"storage unavailable: {why}".encode(), retry=retry)


def wrong_parameters(why: str, details: Details | None = None) -> CommandError:
    """Return the error for parameters that a method of the JSON dialect does not take."""
    return CommandError(Error(ErrorKind.INVALID, why.encode(), "invalid_params", details=details))


def shorten(text: bytes, longest: int = SHOWN) -> bytes:
    """Truncate a client's text for an error message, at a UTF-8 character boundary."""
    if len(text) <= longest:
        return text
    return text[:longest].decode("utf-8", "ignore").encode() + b"..."


def not_met(key: bytes) -> Error:
    """Return the error for a failed condition, for a client that has sent the key itself."""
    text = b'the key "%b" does not meet the condition of the write' % shorten(key, MAX_SHOWN_KEY)
    return Error(ErrorKind.CONFLICT, text)


def naming_key(error: Error, key: bytes) -> Error:
    """Tell only the admin the key of a write that has failed in an application's code, which may
    pass the message on. A request to retry stays as it is, because a cause would turn it into a
    refusal."""
    if error.retry:
        return error
    if error.message == not_met(key).message:
        error = structs.replace(error, message=NOT_MET.message)
    name = b'key "%b"' % shorten(key, MAX_SHOWN_KEY)
    return structs.replace(error, cause=name + b": " + error.cause if error.cause else name)


class NodeError(Exception):
    """The base class of the exceptions of a node and of its command line."""


class CommandError(NodeError):
    """A request is refused; nothing has changed.

    :param error: the error, or only its message in UTF-8.
    :param kind: the kind of the error, if ``error`` is only a message.
    :param limit: see :class:`Error`; also only for a message.
    :ivar error: the error.
    """

    def __init__(
        self, error: Error | bytes, kind: ErrorKind = ErrorKind.INVALID, *, limit: str = ""
    ) -> None:
        self.error = error if isinstance(error, Error) else Error(kind, error, limit=limit)
        self.message = self.error.message
        super().__init__(self.error.text)


class UsageError(ValueError):
    """An application function or a plugin has misused the node's API. Unlike other exceptions from
    such code, this one has its reason sent to the client.

    :param reason: what is wrong. Visitors can see it, so it must not contain a key or a value.
    :param subject: the key or the name in question, which only the node's log shows.
    """

    def __init__(self, reason: str, subject: object = None) -> None:
        super().__init__(reason if subject is None else f"{subject!r:.200}: {reason}")
        self.reason = reason


class StorageUnavailable(NodeError):
    """The log accepts no new writes, or a snapshot could not be written. Nothing has changed."""


class EngineUnavailable(NodeError):
    """A call to the external store of the log, such as NATS or PostgreSQL, has failed or timed out.
    It may still have taken effect."""


class EngineRefuses(EngineUnavailable):
    """The external store of the log is running, but will not accept an entry until its operator
    acts: it is full or read-only, or the entry exceeds one of its limits."""


class LogFailed(NodeError):
    """Writes that were already applied in memory could not be written to the log. The process must
    exit, because only recovery can find out what is on the disk.
    """


class NeedsFullSync(NodeError):
    """This node has applied log entries that the rest of its replica set does not have, so it needs
    a full copy of the state. Nothing has changed."""


class CorruptData(NodeError):
    """The content of a file does not match its checksum. Nothing after ``offset`` was used.

    :param path: the name of the file.
    :param offset: where the damage begins, in bytes.
    :param reason: what is wrong, for the operator.
    """

    def __init__(self, path: str, offset: int, reason: str) -> None:
        super().__init__(f"{path} is damaged at byte {offset}: {reason}")
        self.path = path
        self.offset = offset
        self.reason = reason


class StartError(NodeError):
    """The node cannot start; the text is one sentence for the operator."""


class MissingModule(StartError, ImportError):
    """An optional package is not installed, or this system lacks a module.

    It is an ``ImportError`` too, because a lazy import raises it in any tool that reads all
    attributes of a module, such as freezegun.
    """


class AddressInUse(StartError):
    """The node cannot listen on an endpoint, because another socket has its address.

    :ivar endpoint: the endpoint, as the configuration has it.
    :ivar reason: the operating system's description of the failure.
    :ivar setting: the variable or option with which the operator can choose another address.
    """

    def __init__(self, endpoint: str, reason: str, setting: str) -> None:
        super().__init__(endpoint, reason, setting)
        self.endpoint = endpoint
        self.reason = reason
        self.setting = setting

    @override
    def __str__(self) -> str:
        return (
            f"Cannot listen on {self.endpoint}: {self.reason}. Another node may be running: stop"
            f" it, or set another address with {self.setting}."
        )


class PostgresUnavailable(StartError):
    """PostgreSQL cannot be reached, or has refused a statement. A later attempt may succeed."""


class ConfigError(StartError):
    """A setting is wrong."""


def counted(number: int, singular: str, many: str = "") -> str:
    """Format a number with its noun: ``1 key``, ``2,000 keys``."""
    return f"{number:,} {singular if number == 1 else many or singular + 's'}"


def reason_of(reason: object) -> str:
    """Describe an exception for the operator, such as a failure to listen on an endpoint, without
    error numbers and function names."""
    if isinstance(reason, SSLError | CertificateError):
        return "its key and certificate must match, and be PEM files without a byte order mark"
    if isinstance(reason, LookupError):
        return "systemd passed no such socket"
    if isinstance(reason, TypeError | AttributeError):
        return "it has an argument that this type of endpoint does not take, or lacks one"
    text = getattr(reason, "strerror", None) or str(reason)
    if text.startswith("invalid literal for int()"):
        return f"{text.rpartition(': ')[2]} is not a number"
    return text[:1].lower() + text[1:].rstrip(".")


def damaged_file(error: CorruptData, where: str) -> StartError:
    """Return the start error for a damaged file or S3 object, with advice on how to recover.

    :param where: the data directory.
    """
    if error.path.startswith("s3://"):
        return StartError(
            f"{error}; nothing was changed. Start a member whose replica set has a primary with a"
            " new NUN_S3_PREFIX. On any other node, restore an earlier version of the object, or"
            " read from a good copy with NUN_S3_READ_PREFIX. `nun-db oplog repair --set-aside ID`"
            " gives up the database whose id is in the name of the object."
        )
    return StartError(
        f"{error}; nothing was changed: `nun-db oplog repair`, with NUN_DBS_DIR={where}, says what"
        " can be done and what would be lost; or restore that directory from a backup."
    )


def require_unix(what: str) -> None:
    """Refuse to run on a system without POSIX file locks, such as Windows.

    :param what: the subject of the error message.
    :raise StartError: if the system is not Unix.
    """
    try:
        import fcntl  # noqa: F401
    except ImportError:
        raise MissingModule(
            f"{what} needs Linux, macOS or WSL; on Windows itself only the client works."
        ) from None

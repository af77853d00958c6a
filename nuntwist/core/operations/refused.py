"""The exception that refuses a request. Plugins import it from ``nuntwist.plugins``.

docs/reference/plugins.md has examples.
"""

from collections.abc import Mapping
from typing import Literal

from msgspec import json

from nuntwist.client.errors import NotJSON
from nuntwist.client.values import encode
from nuntwist.errors import CommandError, Error, ErrorKind, UsageError, shorten

MAX_REASON = 500
"""The reason of a refusal is truncated to this many bytes."""
MAX_DATA = 1024
"""The maximum size of the ``data`` of a ``Refused``, in bytes of JSON. It is limited because the
node saves the response, in case the client retries the request."""
REFUSED = "refused"
"""The ``Error.code`` of a ``Refused``."""
PLUGIN_FAILED = "plugin_failed"
"""The ``Error.code`` of a request that is refused because a plugin or a function has raised another
exception, or has run for too long."""
RESERVED_FIELDS = frozenset(
    {"kind", "retry", "retry_after_ms", "index", "key", "value", "version", "stored"}
    | {"title", "status", "detail"}
)
"""The field names that the ``data`` of a ``Refused`` must not use, because the node or the clients
give them a meaning. The last three belong to REST error responses."""


class Refused(CommandError):
    """Raise this in a transaction, a validator or a command to refuse the whole request.

    A listener raises it for an expected failure, which is then logged without a traceback.

    :param reason: one sentence, which is sent to the client.
    :param kind: the kind of error that the client sees, which decides the HTTP status.
    :param data: fields for the caller's code, which finds them in the ``data`` of its error.
    :raise ValueError: if ``data`` is not JSON, has more than 1 KiB as JSON, or has a reserved
        field such as ``kind``.
    """

    def __init__(
        self,
        reason: str,
        kind: Literal["invalid", "forbidden", "not_found", "conflict", "rate_limited"] = "invalid",
        *,
        data: Mapping[str, object] | None = None,
    ) -> None:
        # A line break would end the response early in the line-based classic dialect.
        text = " ".join(reason.split()).encode("utf-8", "replace")
        fields = "" if data is None else _encode_data(data)
        super().__init__(Error(ErrorKind(kind), shorten(text, MAX_REASON), REFUSED, data=fields))


def _encode_data(data: object) -> str:
    """Check the data of a refusal, and return it as ``Error.data``."""
    if not isinstance(data, Mapping):
        raise UsageError("the data of Refused must be a dict")
    # Decode the text again, so that the names are checked as the client will read them.
    try:
        fields = json.decode(encode(dict(data)))
    except NotJSON as error:
        raise UsageError("the data of Refused is not a JSON value") from error
    if reserved := RESERVED_FIELDS.intersection(fields):
        raise UsageError(f'the field "{min(reserved)}" is reserved in the data of Refused')
    text = json.encode(fields)
    if len(text) > MAX_DATA:
        raise UsageError(f"the data of Refused may have {MAX_DATA:,} bytes as JSON")
    return text.decode() if fields else ""

"""The parameters that name a query function, and the calls that read or watch its result."""

from hashlib import blake2b
from typing import Annotated

from msgspec import Meta, MsgspecError, Raw, Struct, json

from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.protocol.calls.results import Returned
from nuntwist.errors import wrong_parameters
from nuntwist.model.json_values import raw_fields


class FunctionParams(Struct, forbid_unknown_fields=True):
    """The name of a query function, and a JSON object with its arguments."""

    name: Annotated[str, Meta(max_length=64)]
    args: Raw = Raw(b"{}")


def window_name(function: bytes, arguments: bytes) -> bytes:
    """Return the id of a subscription. It ignores white space and the order of the arguments.

    :raise CommandError: if the arguments are not a JSON object.
    """
    try:
        fields = raw_fields(json.format(arguments, indent=-1))
    except MsgspecError, ValueError, RecursionError:
        raise wrong_parameters("`args` must be a JSON object") from None
    text = json.encode([function, sorted(fields.items())])
    # Subscribers share a run by this hash, so it must be long enough to resist collisions.
    return b"call " + blake2b(text, digest_size=20).hexdigest().encode()


def read_call(params: FunctionParams) -> Call:
    """Build the call that runs a query function once."""
    return Call("read_call", (params.name.encode(), bytes(params.args)), "json-call", _returned)


def _returned(returned: Returned, *_: object) -> bytes:
    return b'{"value":%b,"position":"%b"}' % returned

"""Decides whether the primary can run a call that another node has sent.

Operations assume that the parser has validated their arguments. A forwarded call was parsed by
another node, which may have other plugins or another version, so its arguments are validated again
here.
"""

import inspect
from collections.abc import Container
from typing import Final

from nuntwist.cluster.forwarding.requests import decode_call
from nuntwist.core.pipeline.registry import Registry
from nuntwist.core.protocol.calls.call import Call, DeclaredOperation
from nuntwist.core.protocol.calls.requests import Transaction, Write
from nuntwist.core.protocol.classic.commands import BY_WORD, ArgumentKind
from nuntwist.core.protocol.framing import is_text

_NUMBERS: Final = (ArgumentKind.VERSION, ArgumentKind.NUMBER)


class CallChecker:
    """Decodes and checks forwarded calls.

    :param registry: the operations that this node knows.
    """

    def __init__(self, registry: Registry) -> None:
        self._operations = registry.operations
        self._kinds = registry.write_kinds
        self._parameters: dict[str, list[tuple[str, type]]] = {}

    def decode(self, data: bytes, is_alone: bool) -> Call | None:
        """Decode a call; return None if it is malformed, unknown, or not allowed to be forwarded.

        :param is_alone: whether this is the only call in its request. A call that can block is
            accepted only then.
        """
        call = decode_call(data)
        if call is None:
            return None
        operation = self._operations.get(call.operation)
        if operation is None or not operation.writes:
            return None
        if operation.waits and (not is_alone or call.numbering is not None):
            return None
        # If the secondary's parser has refused a write that carries a client's sequence number, the
        # write is forwarded with the error and without arguments. The primary stores the error, so
        # that a retry with the same number gets the same response.
        is_refused = call.error is not None and call.operation == "write"
        fits = is_refused or self._arguments_fit(call, operation)
        return call if fits and (not call.name or _words_fit(call)) else None

    def _arguments_fit(self, call: Call, operation: DeclaredOperation) -> bool:
        """Whether the call's arguments match the type annotations of the operation's function, and
        are valid."""
        if (parameters := self._parameters.get(call.operation)) is None:
            _session, *rest = inspect.signature(operation.run, eval_str=True).parameters.values()
            parameters = [(parameter.name, parameter.annotation) for parameter in rest]
            self._parameters[call.operation] = parameters
        if len(call.arguments) != len(parameters):
            return False
        for argument, (name, expected) in zip(call.arguments, parameters, strict=True):
            if not isinstance(argument, expected) or not _is_valid(name, argument, self._kinds):
                return False
        return True


def _is_valid(name: str, argument: object, kinds: Container[str]) -> bool:
    """Whether an argument is one that this node's own parsers could have produced."""
    if isinstance(argument, Write):
        return (
            argument.kind in kinds
            and argument.source in ("classic", "json")
            and argument.lifetime is None
            and is_text(argument.key)
            and (argument.source == "json" or is_text(argument.value or b""))
        )
    if isinstance(argument, Transaction):
        return all(_is_valid(name, write, kinds) for write in argument.writes)
    # Keys and names must be UTF-8. Values are forwarded unchecked, and are validated when they are
    # written.
    return not isinstance(argument, bytes) or name == "value" or is_text(argument)


def _words_fit(call: Call) -> bool:
    """Whether the words of a command match its declared arguments. The audit log relies on that to
    hide secrets."""
    command = BY_WORD.get(call.name.encode())
    return command is None or [isinstance(word, int) for word in call.words] == [
        argument.kind in _NUMBERS for argument in command.arguments
    ]

"""The registry of everything a client can request: operations, commands and methods.

Built-in parts, the application layer and plugins are added in the same way. The dispatcher,
``help``, REST, the OpenAPI description and the reference (``make docs``) all read this one
registry.
"""

from dataclasses import replace
from typing import Final

from nuntwist.core.protocol.calls.call import INVALID, DeclaredOperation
from nuntwist.core.protocol.classic.commands import BY_WORD, ClassicCommand
from nuntwist.core.protocol.jsonrpc.methods import METHODS, Method
from nuntwist.errors import Error, ErrorKind

APPLICATION_OPERATIONS: Final = (
    *("call", "read_call", "watch_call", "functions", "function_errors"),
    *("jobs", "schedule_job", "cancel_job", "retry_job", "discard_job"),
    *("upload", "cancel_upload", "file_url"),
)
"""The operations that the JSON dialect names, but only the application layer implements."""
PLUGIN_OPERATION: Final = "plugin "
"""Precedes the name of a plugin's command in the names of its operations."""
_NO_APPLICATION_LAYER: Final = Error(ErrorKind.NOT_FOUND, b"this node has no application layer")


class Registry:
    """The operations of one node.

    :ivar operations: by name.
    :ivar commands: the classic commands, by name and by alias.
    :ivar methods: the methods of the JSON dialect, by name.
    :ivar write_kinds: the names of the kinds of writes, such as ``set`` and ``merge``.
    """

    def __init__(self) -> None:
        self.operations = {INVALID: DeclaredOperation(lambda session: None, reads=False)}
        refusal = DeclaredOperation(lambda *_: _NO_APPLICATION_LAYER, reads=False)
        self.operations |= dict.fromkeys(APPLICATION_OPERATIONS, refusal)
        self.commands: dict[bytes, ClassicCommand] = dict(BY_WORD)
        self.methods: dict[str, Method] = dict(METHODS)
        self.write_kinds: set[str] = set()

    def add(self, *subjects: object) -> None:
        """Register each method of these objects that has the decorator
        :func:`nuntwist.core.protocol.calls.call.operation`."""
        for subject in subjects:
            for name, method in vars(type(subject)).items():
                declared = getattr(method, "operation", None)
                if isinstance(declared, DeclaredOperation):
                    self.operations[name] = replace(declared, run=getattr(subject, name))

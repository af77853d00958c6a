"""nuntwist: a real-time, replicated, in-memory key-value database on Twisted.

A program builds a node with ``NodeService(NodeConfig(...))``; see docs/guide/embed.md. These
names are imported when they are first used, so that ``import nuntwist`` does not load Twisted.
``__init__.pyi`` declares them for type checkers.
"""

from importlib import import_module

__version__ = "3.0.0"

_MODULES = {
    "LocalDatabase": "nuntwist.model.plugin_arguments.local_database",
    "NodeConfig": "nuntwist.config",
    "NodeService": "nuntwist.composition",
    "make_tac_service": "nuntwist.tap",
}
__all__ = [*_MODULES]


def __getattr__(name: str) -> object:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    if name == "NodeService":
        import_module("nuntwist.errors").require_unix("A node")
    return getattr(import_module(_MODULES[name]), name)

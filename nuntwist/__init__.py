"""nuntwist: a real-time, replicated, in-memory key-value database on Twisted.

A program builds a node with ``NodeService(NodeConfig(...))``; see docs/guide/twistd.md. These
names are imported when they are first used, so that ``import nuntwist`` does not load Twisted.
"""

from nuntwist.base.version import __version__ as __version__
lazy from nuntwist.composition import NodeService
lazy from nuntwist.config import NodeConfig
lazy from nuntwist.model.plugin_arguments.local_database import LocalDatabase
lazy from nuntwist.tap import make_tac_service

__all__ = ["LocalDatabase", "NodeConfig", "NodeService", "make_tac_service"]


def __dir__() -> list[str]:
    """Leave out the lazy names. Pytest imports this package in every project, and tools such as
    freezegun read each listed attribute of every module, which would load a whole node."""
    return [name for name in globals() if name not in __all__]

"""Opens the log store that NUN_OPLOG names: NATS, PostgreSQL or a plugin (docs/extend.md)."""

from __future__ import annotations

from importlib import import_module
from typing import Final

from nuntwist.errors import StartError
from nuntwist.interfaces import Engine, ISharedLogKind, find_plugin

BUILT_IN: Final = {
    "nats": ("nats", "nats"),
    "tls": ("nats", "nats"),
    "postgresql": ("postgresql", "postgres"),
    "postgres": ("postgresql", "postgres"),
}
"""For each URL scheme, the module whose ``KIND`` opens the engine, and its pip extra."""


def open_engine(url: str, set_name: str, reactor: object) -> Engine:
    """Connect to the engine of a URL, as :meth:`ISharedLogKind.open` does.

    :raise StartError: if the scheme is unknown, a package is missing, or the engine is unusable.
    """
    scheme = url.partition("://")[0]
    asked = f"engine {scheme!r}, which NUN_OPLOG asks for"
    kind: ISharedLogKind
    if scheme in BUILT_IN:
        module, extra = BUILT_IN[scheme]
        try:
            kind = import_module(f"nuntwist.cluster.shared_log.{module}").KIND
        except ImportError:
            raise StartError(f"The {asked}, needs: pip install 'nuntwist[{extra}]'.") from None
    else:
        kind = find_plugin(ISharedLogKind, dict.fromkeys(BUILT_IN), scheme, asked)
    return kind.open(url, set_name, reactor)

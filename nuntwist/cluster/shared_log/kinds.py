"""Opens the log store that NUN_OPLOG names: NATS, PostgreSQL or a plugin
(docs/reference/plugins.md)."""

from importlib import import_module
from typing import Final

from twisted.internet.base import ReactorBase

from nuntwist.errors import StartError
from nuntwist.interfaces import Engine, ILossMarker, ISharedLog, ISharedLogKind
from nuntwist.plugin_loading import find_plugin, verify_plugin

BUILT_IN: Final = {
    "nats": ("nats", "nats"),
    "tls": ("nats", "nats"),
    "postgresql": ("postgresql", "postgres"),
    "postgres": ("postgresql", "postgres"),
}
"""Maps each URL scheme to the module that implements that log store, and to the pip extra that
installs its dependencies."""


def open_engine(url: str, set_name: str, reactor: ReactorBase) -> Engine:
    """Connect to the log store (NATS, PostgreSQL or a plugin) that a URL names; see
    :meth:`ISharedLogKind.open`.

    :raise StartError: if the scheme is unknown, a package is missing, or the store is unusable.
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
    return _verified(kind.open(url, set_name, reactor), scheme)


def _verified(engine: object, scheme: str) -> Engine:
    if not isinstance(engine, Engine):
        raise StartError(f"The engine {scheme} must return an Engine from open().")
    try:
        for log in (engine.entries, engine.checkpoints):
            verify_plugin(ISharedLog, log, f"A log of the engine {scheme}")
        if engine.loss_marker is not None:
            verify_plugin(ILossMarker, engine.loss_marker, f"The marker of the engine {scheme}")
    except StartError:
        engine.close()
        raise
    return engine

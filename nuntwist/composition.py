"""Adds the application layer (:mod:`nuntwist.app.layer`) to the database, as a list of parts.

No module of the database imports that layer, or this module. :mod:`nuntwist.programs` has the
longer lists of the nodes that own their process.
"""

from collections.abc import Callable, Iterable
from typing import Any

from nuntwist.errors import require_unix

# This precedes the imports that would fail with a less helpful error.
require_unix("A node")

# ruff: noqa: E402
from nuntwist.app.layer import ApplicationPart, RulesDeployment
from nuntwist.config import NodeConfig
from nuntwist.errors import ConfigError
from nuntwist.interfaces import IOplog
from nuntwist.server.service import DatabaseService
from nuntwist.server.volume_check import VolumeCheck


class NodeService(DatabaseService):
    """A node as a Twisted service, whose children are its listeners, timers and workers.

    Nothing is opened before the service is started. Give it a parent with ``setServiceParent``, or
    call ``startService`` and ``stopService`` yourself. It installs no signal handlers and
    no log observer for its messages, and does not notify systemd. It leaves the garbage collector,
    the reactor, the limit of open files and ``faulthandler`` as they are. If its engine has another
    cluster secret, it logs that, and stops only its own service.

    :param config: the configuration. Each node needs its own data directory and addresses.
    :param reactor: the reactor to run on; None for the global one.
    :param plugins: objects that provide ICommandProvider, IWriteValidator or IChangeListener. They
        run after the installed plugins that ``config.plugins`` names.
    :param oplog_factory: returns the operation log, not yet opened. It gets the positional
        arguments of :class:`nuntwist.plugins.FileOplog`, which is the default. It cannot be
        combined with workers. Prefer an ``IOplogKind``, whose ``built_in()`` also follows the
        node's memory budget and its checks after a power cut.
    :ivar node: the node, after the start.
    :raise ConfigError: if a setting needs a process of its own, as ``function_timeout`` does.
    """

    def __init__(
        self,
        config: NodeConfig,
        reactor: Any = None,
        *,
        plugins: Iterable[object] = (),
        oplog_factory: Callable[..., IOplog] | None = None,
    ) -> None:
        _check_embedded_settings(config)
        super().__init__(config, reactor, plugins=plugins, oplog_factory=oplog_factory)
        self.parts = [VolumeCheck(), ApplicationPart(self), RulesDeployment(self)]


def _check_embedded_settings(config: NodeConfig) -> None:
    """Raise ConfigError for a setting that has an effect only if the node owns its process."""
    names = ["log_format"]
    # Workers have their own processes, in which they apply the other two settings.
    if config.workers == 1:
        names.append("log_level")
        if config.function_timeout:
            names.append("function_timeout")
    defaults = NodeConfig()
    for name in names:
        if getattr(config, name) != getattr(defaults, name):
            raise ConfigError(
                f"An embedded node cannot apply {name}, because logging and signals belong to your"
                " program: remove the setting, or build the node with make_tac_service."
            )

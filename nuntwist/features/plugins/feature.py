"""Adds the validators, commands and change listeners of plugins to a core."""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from nuntwist.core.core import Core
from nuntwist.core.operations.local_session import NodeSession
from nuntwist.features.files.transfers import FileTransfers
from nuntwist.features.plugins.change_listeners import ListenerRunner
from nuntwist.features.plugins.commands import PluginCommands
from nuntwist.features.plugins.in_process.local_database import InProcessDatabase
from nuntwist.features.plugins.in_process.local_requests import LocalRequests
from nuntwist.interfaces import IApplication, IChangeListener, ICommandProvider, IWriteValidator


def add_plugins(
    core: Core, plugins: Sequence[Any], apps: Mapping[bytes, IApplication], files: FileTransfers
) -> LocalRequests:
    """Add validators, commands, listeners, and the in-process access to the data.

    :param apps: the applications whose jobs a command may schedule, by the name of their database.
    :raise StartError: if a command is declared wrongly.
    """
    for validator in filter(IWriteValidator.providedBy, plugins):
        core.validators.add(validator)
    commands = PluginCommands(core.registry, core.reads, core.writer, core.plugin_calls, apps)
    for provider in filter(ICommandProvider.providedBy, plugins):
        commands.add(provider)
    open_session = partial(NodeSession, core.pipeline)
    requests = LocalRequests(
        open_session,
        core.catalogue,
        core.node_state,
        core.registry,
        core.limits.max_message_bytes,
        files,
        core.secrets,
    )
    # Listeners run only in the main process.
    listeners = [] if core.is_worker else filter(IChangeListener.providedBy, plugins)
    runners = [
        ListenerRunner(
            listener=listener,
            database=InProcessDatabase(listener.database, lambda: requests, core.clock),
            open_session=open_session,
            catalogue=core.catalogue,
            journal=core.journal,
            node_state=core.node_state,
            scheduler=core.pipeline.scheduler,
            calls=core.plugin_calls,
        )
        for listener in listeners
    ]
    core.add_parts(*runners, requests)
    return requests

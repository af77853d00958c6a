"""Finds the plugins that are enabled, and checks how they are declared."""

import inspect
import re
from collections.abc import Sequence
from typing import Any, Final

from twisted.logger import Logger
from twisted.plugin import getPlugins

from nuntwist.base.manual import manual
from nuntwist.errors import StartError
from nuntwist.features.plugins.commands import Command
from nuntwist.interfaces import IApplication, IChangeListener, ICommandProvider, IWriteValidator
from nuntwist.plugin_loading import verify_plugin

_logger = Logger()
INTERFACES: Final = (ICommandProvider, IWriteValidator, IChangeListener, IApplication)
_PATTERN: Final = re.compile(r"\*|[^\s*$][^\s*]*\*?")


def find_plugins(names: Sequence[str]) -> list[Any]:
    """Return the installed plugins with the given names, in that order.

    :raise StartError: if one is not installed.
    """
    found = [plugin for interface in INTERFACES if names for plugin in getPlugins(interface)]
    installed = {str(getattr(plugin, "name", plugin)): plugin for plugin in found}
    for name in names:
        if name not in installed:
            raise StartError(
                f"There is no plugin {name!r} with commands, a validator or a listener, which"
                f" NUN_PLUGINS asks for; there are: {', '.join(sorted(installed)) or 'none'}."
                " A plugin is an instance in a module of twisted/plugins, of a class with"
                " @implementer(IPlugin, ...). A storage, a log or an election has its own setting."
                f" See {manual('reference/plugins.md', 'Loading')}."
            )
    return [installed[name] for name in names]


def check_plugins(plugins: Sequence[Any]) -> None:
    """Check the plugins of a node.

    :raise StartError: if one provides no interface, lacks an attribute of its interface, or has the
        same name as another plugin.
    """
    names = set()
    for plugin in plugins:
        about = f"The plugin {getattr(plugin, 'name', type(plugin).__name__)}"
        provided = [interface for interface in INTERFACES if interface.providedBy(plugin)]
        if not provided and inspect.isclass(plugin):
            raise StartError(f"{about} is a class; pass an instance, as in {plugin.__name__}().")
        if not provided:
            raise StartError(
                f"{about} is not an object that provides ICommandProvider, IWriteValidator or"
                " IChangeListener, nor an App. Declare its interfaces with @implementer."
            )
        for interface in provided:
            # ``_check_functions`` has a better message for an async validator.
            verify_plugin(interface, plugin, about, may_be_async=interface.names())
        if not isinstance(plugin.name, str):
            raise StartError(f"{about} needs a string as its name.")
        if plugin.name in names:
            raise StartError(
                f"{about} is loaded twice, or another plugin has the same name. If you pass a"
                " plugin as an object, leave it out of NUN_PLUGINS."
            )
        names.add(plugin.name)
        if IApplication in provided and plugin.name[:1] in "$":
            raise StartError(f"{about} needs the name of a database, which does not begin with $.")
        if any("patterns" in interface for interface in provided):
            _check_keys(plugin, about)
        _check_functions(plugin, about)
        _logger.info(
            "the plugin {name} is on, and provides {interfaces}",
            name=plugin.name,
            interfaces=", ".join(interface.__name__ for interface in provided),
        )


def _check_functions(plugin: Any, about: str) -> None:
    functions = [plugin.validate] if IWriteValidator.providedBy(plugin) else []
    if ICommandProvider.providedBy(plugin):
        commands = plugin.commands
        if not isinstance(commands, Sequence) or not all(
            type(command) is Command for command in commands
        ):
            raise StartError(f"{about} needs a list of nuntwist.plugins.Command as its commands.")
        functions += [command.run for command in commands]
    if any(map(inspect.iscoroutinefunction, functions)):
        raise StartError(f"{about} has a validator or a command that is async, but none may wait.")


def _check_keys(plugin: Any, about: str) -> None:
    is_for_all = plugin.database is None and not IChangeListener.providedBy(plugin)
    if not (is_for_all or (isinstance(plugin.database, str) and plugin.database[:1] not in "$")):
        raise StartError(f"{about} needs the name of a database, which does not begin with $.")
    patterns = plugin.patterns
    if not isinstance(patterns, list | tuple) or not all(
        isinstance(pattern, str) and _PATTERN.fullmatch(pattern) for pattern in patterns
    ):
        raise StartError(
            f"{about} needs a list of patterns such as cards/*. A * may appear only at the end of"
            " one, and none may begin with $."
        )

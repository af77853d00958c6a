"""Finds a Twisted plugin by its name, and verifies that an object implements an interface."""

import inspect
from annotationlib import Format
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from twisted.logger import Logger
from twisted.plugin import getPlugins
from zope.interface.interface import Method

from nuntwist.errors import CorruptData, StartError

_logger = Logger("nuntwist.plugins")


def find_plugin(kind: Any, built_in: Mapping[str, Any], name: str, asked: str) -> Any:
    """Find an implementation by name.

    :param kind: the interface of the plugins, which must have the attribute ``name``.
    :param built_in: built-in implementations, by name; a plugin cannot replace them.
    :param asked: for the error message: describes what is wanted, and which setting names it.
    :raise StartError: if there is none, or it does not implement the interface.
    """
    found = built_in.get(name)
    if found is not None:
        return found
    plugins = {_name_of(plugin): plugin for plugin in getPlugins(kind)}
    if name not in plugins:
        names = ", ".join([*built_in, *sorted(plugins)])
        raise StartError(
            f"There is no {asked}; there are: {names}. A plugin is an instance in a module of"
            f" twisted/plugins, of a class with @implementer(IPlugin, {kind.__name__}). If that"
            " module cannot be imported, the error is earlier in the server log."
        )
    verify_plugin(kind, plugins[name], f"The plugin {name}")
    return plugins[name]


def _name_of(plugin: Any) -> str:
    if not hasattr(plugin, "name"):
        return f"a {type(plugin).__name__} without a name"
    # The settings that select a plugin ignore case.
    return str(plugin.name).lower()


@contextmanager
def starting(about: str) -> Iterator[None]:
    """Log an unexpected exception of a plugin at the start, and raise a StartError that names it.

    :param about: names the plugin, as the subject of a sentence.
    """
    try:
        yield
    except StartError, CorruptData:
        raise
    except Exception as error:
        _logger.failure("a plugin has failed at the start")
        raise StartError(f"{about} has raised {type(error).__name__}: {error}") from None


def verify_plugin(
    interface: Any,
    plugin: object,
    about: str,
    *,
    may_be_async: Collection[str] = (),
    methods_only: bool = False,
) -> None:
    """Check that an object has all that an interface declares.

    Unlike zope's ``verifyObject``, this also finds an ``async`` method that would never run.

    :param about: names the object, as the subject of a sentence.
    :param may_be_async: the names of the methods whose caller accepts a coroutine.
    :param methods_only: whether to skip the other attributes, which ``open`` may have yet to set.
    :raise StartError: if something is missing, or a method takes other arguments.
    """
    if plugin is None:
        raise StartError(f"{about} is None; the plugin must return an {interface.__name__}.")
    declared = dict(interface.namesAndDescriptions(all=True))
    methods = {name: method for name, method in declared.items() if isinstance(method, Method)}
    needed = methods if methods_only else declared
    if missing := sorted(name for name in needed if not hasattr(plugin, name)):
        raise StartError(f"{about} lacks these attributes: {', '.join(missing)}.")
    for name, method in methods.items():
        function = getattr(plugin, name)
        signature = f"{interface.__name__}.{name}{method.getSignatureString()}"
        if not (_accepts(function, method.required) and _accepts(function, method.positional)):
            raise StartError(f"{about} has a {name} that cannot be called as {signature}.")
        if inspect.iscoroutinefunction(function) and name not in may_be_async:
            raise StartError(
                f"{about} has an async {name}, but {signature} must be a plain method. It can start"
                " a coroutine with Deferred.fromCoroutine."
            )


def _accepts(function: Any, arguments: Collection[str]) -> bool:
    try:
        # A decorator may supply some arguments, so only the outermost function counts.
        # Its hints may use names that only type checkers import.
        signature = inspect.signature(
            function, follow_wrapped=False, annotation_format=Format.FORWARDREF
        )
        signature.bind(*arguments)
    except TypeError:
        return False
    except ValueError:
        pass  # Some functions in C have no signature.
    return True

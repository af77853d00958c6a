"""Refuses a command line if click would silently ignore a part of it."""

import math
import re
from typing import Any, Final, override

import click

OF_A_NODE: Final = ("user", "pwd", "host", "ca_file", "timeout")
"""The global options that specify how to connect to a node."""
_UNUSED: Final = {
    "start": ("host", "ca_file", "timeout"),
    "init": OF_A_NODE,
    "dev": OF_A_NODE,
    "serve": OF_A_NODE,
    "types": OF_A_NODE,
    "pack": OF_A_NODE,
    "accept-loss": OF_A_NODE,
    "domain": OF_A_NODE,
    "accounts backup": (*OF_A_NODE, "app"),
    "accounts delete": ("app",),
    "accounts import": (*OF_A_NODE, "app"),
    "accounts restore": (*OF_A_NODE, "app"),
    "accounts set-email": (*OF_A_NODE, "app"),
    "accounts set-password": (*OF_A_NODE, "app"),
    "oplog stat": OF_A_NODE,
    "oplog verify": OF_A_NODE,
    "oplog dump": OF_A_NODE,
    "oplog recover": OF_A_NODE,
    "oplog repair": OF_A_NODE,
    "oplog replay": ("dbs_dir",),
}
"""For each subcommand, the global options that it does not use."""
_MAY_BE_EMPTY: Final = frozenset({"from_", "to", "equal", "after", "host"})
"""The options that may be empty: an empty bound is a valid string, an empty cursor means the
beginning, and an empty URL gets a better error message later."""
_NEGATIVE_NUMBER: Final = re.compile(r"-[0-9][0-9.eE+-]*")


class Seconds(click.FloatRange):
    """A click type for a duration in seconds, of up to one day. Unlike ``FloatRange``, it refuses
    ``nan``."""

    def __init__(self, may_be_zero: bool) -> None:
        super().__init__(0, 86_400, min_open=not may_be_zero)

    @override
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        seconds = super().convert(value, param, ctx)
        if math.isnan(seconds):
            self.fail("nan is not a number of seconds", param, ctx)
        return seconds


def check(command: click.Command, arguments: list[str]) -> None:
    """Check the options of a whole command line, before any of it runs.

    :raise UsageError: if an option is unknown, repeated, empty, or of no use to the subcommand.
    """
    context = click.Context(command, info_name="nun-db")
    before: list[click.Option] = []
    while True:
        options, arguments = _options(context, arguments)
        if any(option.is_eager for option in options):
            return
        if not isinstance(command := context.command, click.Group):
            break
        before += options
        subcommand = command.get_command(context, arguments[0]) if arguments else None
        if subcommand is None:
            return
        context = click.Context(subcommand, context, arguments.pop(0))
    path = _path(context)
    for option in before:
        if option.name in _UNUSED.get(path, ()):
            raise click.UsageError(f"{path} does not use {option.opts[0]}", context)


def _path(context: click.Context) -> str:
    return context.command_path.removeprefix("nun-db ")


def _options(context: click.Context, words: list[str]) -> tuple[list[click.Option], list[str]]:
    """Parse the words of one command; return its given options, and the remaining words."""
    if context.command.context_settings.get("ignore_unknown_options"):
        # Commands set ``ignore_unknown_options`` to accept negative numbers, but click then also
        # accepts a mistyped option as an argument. So mask the numbers, and parse strictly here.
        words = ["0" if _NEGATIVE_NUMBER.fullmatch(word) else word for word in words]
    values, rest, order = context.command.make_parser(context).parse_args(list(words))
    options = [parameter for parameter in order if isinstance(parameter, click.Option)]
    for option in options:
        name = option.name or ""
        value = values[option.name or ""]
        if options.count(option) > 1 and not (option.multiple or option.is_flag):
            raise click.UsageError(f"{option.opts[0]} is given more than once", context)
        # Refuse an empty value. It usually comes from an unset shell variable, and would silently
        # select the default: an empty --token would log in as the admin. ``start`` is exempt,
        # because the node validates its own settings.
        if value == "" and name not in _MAY_BE_EMPTY and _path(context) != "start":
            raise click.UsageError(f"{option.opts[0]} must not be empty", context)
    return options, rest


def refuse_unused(reason: str, *names: str) -> None:
    """Refuse global options, or options of the running subcommand, that would have no effect.

    :param reason: the case in which they have no effect, such as "with --count".
    :param names: the names of their parameters.
    :raise UsageError: if one of them is on the command line.
    """
    context: click.Context | None = click.get_current_context()
    while context is not None:
        for option in context.command.params:
            source = context.get_parameter_source(option.name or "")
            if option.name in names and source is click.core.ParameterSource.COMMANDLINE:
                raise click.UsageError(f"{option.opts[0]} cannot be used {reason}")
        context = context.parent


def require_tls(*urls: str) -> None:
    """Refuse ``--ca-file`` unless one of the URLs uses TLS, because the option would wrongly
    suggest that the connection is encrypted."""
    if not any(url.lower().startswith(("https:", "wss:")) for url in urls):
        refuse_unused("without an https:// URL", "ca_file")

"""The command line ``nun-db``.

``main`` reads the options before the subcommand into a `nuntwist.cli.client.RemoteNode`, which
subcommands get as the object of click's context. A subcommand is a click command in the module that
does its work. The module is imported when the subcommand is used, because the parts of a node take
long to load:

- ``start`` turns this process into a node.
- ``exec`` has ``create-db``, ``exec`` and ``signing-keys``, which send commands and print the
  answer as ``Response "..."``.
- ``transfer`` has ``backup``, ``restore`` and ``export``; ``import_data`` has ``import``. Archives
  move in pieces between a node and ``files``.
- ``oplog`` reads and repairs the log in a data directory.

``client`` speaks with a node, and ``output`` prints.

Whatever goes wrong raises an exception, and ``main`` turns it into one sentence on standard error
and status 1. Standard output holds the answer and nothing else.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from importlib import import_module
from typing import Final

import click

from nuntwist import __version__
from nuntwist.cli.output import complain, flush, shown
from nuntwist.errors import NuntwistError

_SUBCOMMANDS: Final = {
    "start": ("start:start", "Run a node"),
    "create-db": ("exec:create_db", "Create a database"),
    "exec": ("exec:run_commands", "Run commands"),
    "signing-keys": ("exec:signing_keys", "Set the keys of signed tokens"),
    "backup": ("transfer:backup", "Copy databases of a node into a file"),
    "restore": ("transfer:restore", "Put a backup into a node, or check it"),
    "export": ("transfer:export", "Write a database as lines of JSON"),
    "import": ("import_data:import_data", "Copy lines or another server into a node"),
    "oplog": ("oplog:oplog", "Read, check or repair the log of a node"),
    "help": ("help", "Explain a subcommand"),
}
"""Where each subcommand is (module:function), and what ``--help`` says of it."""


class _Subcommands(click.Group):
    """Imports a subcommand when it is used."""

    def list_commands(self, context: click.Context) -> list[str]:
        return list(_SUBCOMMANDS)

    def get_command(self, context: click.Context, name: str) -> click.Command | None:
        module, _, function = _SUBCOMMANDS.get(name, ("", ""))[0].partition(":")
        if not function:
            return super().get_command(context, name)
        command: click.Command = getattr(import_module(f"nuntwist.cli.{module}"), function)
        return command

    def format_commands(self, context: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands"):
            formatter.write_dl([(name, text) for name, (_, text) in _SUBCOMMANDS.items()])


@click.group(cls=_Subcommands, no_args_is_help=False, context_settings={"show_default": True})
@click.option("--user", "-u", help="Name of the admin  [NUN_USER; default: nun]")
@click.option("--pwd", "-p", help="Password of the admin  [NUN_PWD; default: nun-pwd]")
@click.option("--host", "-h", default="http://127.0.0.1:3013", help="URL of the node")
@click.option("--ca-file", help="PEM file of certificates to trust for https, not the system's")
@click.option(
    "--timeout",
    default=10.0,
    type=click.FloatRange(0, 86_400, min_open=True),
    help="Seconds to wait for the answer",
)
@click.option("--strict", is_flag=True, help="Status 1 when any command is answered with an error")
@click.version_option(__version__, "--version", "-V", message="nun-db %(version)s")
@click.pass_context
def nun_db(
    context: click.Context,
    user: str | None,
    pwd: str | None,
    host: str,
    ca_file: str | None,
    timeout: float,
    strict: bool,
) -> None:
    """Run a node, send it commands, move its data, or repair its log.

    An answer is printed as Response "...". The status is 0 when the node has answered, whatever
    it said; 1 when it did not, or refused user and password. A password given as an option can be
    seen in the list of processes: prefer NUN_PWD.
    """
    from nuntwist.cli.client import RemoteNode

    context.obj = RemoteNode(
        host,
        user or os.environ.get("NUN_USER") or "nun",
        pwd or os.environ.get("NUN_PWD") or "nun-pwd",
        # A shell does not expand "~" after "--ca-file=".
        ca_file and os.path.expanduser(ca_file),
        timeout,
    )


@nun_db.command("help")
@click.argument("subcommand", nargs=-1)
def _help(subcommand: tuple[str, ...]) -> int:
    """Explain nun-db, or one of its subcommands."""
    return _run([*subcommand, "--help"])


def main(arguments: Sequence[str] | None = None) -> int:
    """Run ``nun-db``.

    :param arguments: without the program's name; None for those of the process.
    :return: the exit status.
    """
    status = 0
    try:
        status = _run(list(sys.argv[1:] if arguments is None else arguments))
        flush()
    except OSError as error:
        # Otherwise Python tries to write the rest at its end, and complains.
        with open(os.devnull, "w") as nowhere:
            os.dup2(nowhere.fileno(), sys.stdout.fileno())
        # A closed pipe is no error: a reader such as head may have read enough.
        if not isinstance(error, BrokenPipeError):
            status = complain(f"Cannot write the answer: {error.strerror}.")
    return status


def _run(arguments: list[str]) -> int:
    """As :func:`main`; raises OSError if standard output cannot be written."""
    try:
        # Avoid click's main(), which uses other exit statuses and prints more than a sentence.
        with nun_db.make_context("nun-db", arguments) as context:
            return nun_db.invoke(context) or 0
    except click.exceptions.Exit as ended:
        return ended.exit_code
    except click.UsageError as error:
        said = error.format_message().rstrip(".")
        path = error.ctx.command_path if error.ctx else "nun-db"
        return complain(said if said.endswith("?") else f"{said}; see {path} --help.")
    except NuntwistError as error:
        return complain(f"{str(error).rstrip('.')}.")
    except UnicodeEncodeError:
        return complain("The command line is not valid UTF-8.")
    except OSError as error:
        if error.filename is None:
            raise
        return complain(f"{shown(str(error.filename))} cannot be read: {error.strerror}.")
    except KeyboardInterrupt:
        return complain("Interrupted.")

"""``nun-db start``: runs ``twistd -n nundb`` in this process."""

import os
import sys

import click
lazy from twisted.scripts import twistd

from nuntwist.tap import Options


@click.command()
@click.pass_context
def start(context: click.Context, /, **options: str | None) -> None:
    """Run a node in this process until SIGTERM or Ctrl-C.

    The brackets show the environment variable that an option overrides, and its default. Put --user
    and --pwd before the word start. Without credentials the node listens on 127.0.0.1 only.
    """
    before = context.find_root().params
    for name, variable in (("user", "NUN_USER"), ("pwd", "NUN_PWD")):
        # Pass credentials in the environment; twistd may print its arguments.
        if before[name] is not None:
            os.environ[variable] = before[name]
    given = [f"--{name.replace('_', '-')}={t}" for name, t in options.items() if t is not None]
    sys.argv = [sys.argv[0], "--nodaemon", "--pidfile=", "nundb", *given]
    twistd.run()


for _name, _short, _, _help in Options.optParameters:
    if _name not in ("user", "pwd"):
        _forms = [f"--{_name}", *([f"-{_short}"] if _short else [])]
        start.params.append(click.Option(_forms, help=_help))

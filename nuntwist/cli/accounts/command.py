"""``nun-db accounts``: runs the accounts server, which needs the optional dependencies
``nuntwist[accounts]``."""

from __future__ import annotations

import os

import click

from nuntwist.cli.accounts.backup import backup, restore
from nuntwist.cli.accounts.extra import require_extra
from nuntwist.cli.accounts.listing import list_accounts
from nuntwist.cli.accounts.password import set_password


@click.group(invoke_without_command=True)
@click.option(
    "--app",
    metavar="DIR",
    help="The application whose rules.toml gives the forms a name and a style sheet; by default"
    " NUN_APP.",
)
@click.pass_context
def accounts(context: click.Context, app: str | None) -> None:
    """Run the accounts server, which signs visitors in with a code, a password, GitHub or Google.

    Its settings are the environment variables that begin with ACCOUNTS_.
    """
    if context.invoked_subcommand is not None:
        return
    require_extra()
    if app is not None:
        os.environ["NUN_APP"] = app
    from nuntwist.accounts.server import serve
    from nuntwist.server.notify import READY, notify

    serve(on_ready=lambda: notify(READY, os.environ))


accounts.add_command(backup)
accounts.add_command(list_accounts)
accounts.add_command(restore)
accounts.add_command(set_password)

"""``nun-db accounts``: runs the accounts server, which needs the optional dependencies
``nuntwist[accounts]``."""

import os
import sys

import click

from nuntwist.accounts.config import MALLOC_VARIABLES, postgres_location
from nuntwist.cli.accounts.address import set_email
from nuntwist.cli.accounts.deletion import delete
from nuntwist.cli.accounts.extra import require_extra, require_postgres_extra
from nuntwist.cli.accounts.importing import import_users
from nuntwist.cli.accounts.listing import list_accounts
from nuntwist.cli.accounts.password import set_password
from nuntwist.cli.backups.accounts import backup, restore
from nuntwist.storage.volumes import require_volume
lazy from nuntwist.accounts.server import serve
lazy from nuntwist.server.notify import READY, WATCHDOG, notify


@click.group(
    commands=[backup, delete, import_users, list_accounts, restore, set_email, set_password],
    invoke_without_command=True,
)
@click.option(
    "--app",
    metavar="DIR",
    help="The application whose rules.toml gives the forms a name and a style sheet; by default"
    " NUN_APP.",
)
@click.pass_context
def accounts(context: click.Context, app: str | None) -> None:
    """Run the accounts server, which signs visitors in with a code, a password, GitHub or Google.

    Its settings are the environment variables that begin with ACCOUNTS_. The accounts are in
    ACCOUNTS_DATA or ACCOUNTS_POSTGRES_URL. Without these, the subcommands use the accounts of
    nun-db serve, in NUN_OPLOG or NUN_DBS_DIR.
    """
    if context.invoked_subcommand is not None:
        return
    require_extra()
    if postgres_location(os.environ):
        require_postgres_extra()
    elif directory := os.environ.get("ACCOUNTS_DATA"):
        require_volume(directory, "the accounts", os.environ)
    if MALLOC_VARIABLES.keys() - os.environ.keys():
        # Start this command again, so that glibc reads the variables.
        command = [sys.executable, *sys.orig_argv[1:]]
        os.execve(sys.executable, command, os.environ | MALLOC_VARIABLES)
    if app is not None:
        os.environ["NUN_APP"] = app
    serve(
        on_ready=lambda: notify(READY, os.environ), heartbeat=lambda: notify(WATCHDOG, os.environ)
    )

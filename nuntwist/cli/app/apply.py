"""``nun-db apply``: stores the rules of an application, and creates its database if necessary."""

from __future__ import annotations

import secrets
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import click

from nuntwist import client
from nuntwist.access.rules import parser
from nuntwist.cli.admin import read_rules, report_invalid_values, warn_of_rules
from nuntwist.cli.app.functions import load_functions
from nuntwist.cli.app.release_check import check_release
from nuntwist.cli.classic_client import RemoteNode
from nuntwist.cli.output import CliError, printable, say
from nuntwist.cli.python_client import admin, client_errors
from nuntwist.cli.rule_lines import check_rules
from nuntwist.server.application import RULES_FILE

folder_argument: Final = click.argument(
    "folder",
    metavar="[DIR]",
    default=".",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
)
database_option: Final = click.option(
    "--db", "-d", "name", default="app", envvar="NUN_APP_DB", help="The database  [NUN_APP_DB]"
)


@click.command()
@folder_argument
@database_option
@click.option("--check", is_flag=True, help="Only report stored values and jobs that would not fit")
@click.pass_obj
def apply(node: RemoteNode, folder: Path, name: str, check: bool) -> None:
    """Store the rules of the application in DIR, and create its database if it is missing.

    Repeating this changes nothing. Functions and pages are not sent: a node loads them with --app.

    With --check, change nothing, and exit with 1 if a stored value does not fit the schemas in DIR
    or a stored job does not fit its functions. This loads .env and the functions.
    """
    text = checked_rules(folder)
    with client_errors():
        # Use the longer timeout, because the node reads every stored value to check it against the
        # rules.
        calls = admin(replace(node, timeout=node.step_timeout), node.urls)
        if check:
            _refuse_new_loopholes(calls, name, text)
            check_release(calls, name, text, load_functions(folder))
        elif not store_rules(calls, name, text):
            say(f"The rules of {printable(name)} are up to date.")


def checked_rules(folder: Path) -> str:
    """Return the text of an application's rules. They may have loopholes, because only the node
    knows whether they are new.

    :raise CliError: if the rules are missing or invalid.
    """
    file = folder / RULES_FILE
    if not file.is_file():
        raise CliError(printable(f"There is no {file}; nun-db init creates an application."))
    text = read_rules(str(file))
    check_rules(str(file), text, allow_loopholes=True)
    return text


def _refuse_new_loopholes(calls: client.Admin, name: str, text: str) -> None:
    """Raise CliError if rules have a loophole, unless the database has these rules already."""
    if not parser.parse(text, allow_loopholes=True).loopholes:
        return
    with suppress(client.NotFound):
        if calls.get_rules(name) == text:
            return
    check_rules(RULES_FILE, text)


def store_rules(calls: client.Admin, name: str, text: str, prints_token: bool = True) -> bool:
    """Give a database rules, creating it if necessary, and print what was done.

    :param prints_token: whether to print the token of a new database.
    :return: False if the database had these rules already.
    :raise CliError: if the rules are new and have a loophole.
    :raise NuntwistError: the client's error, if the node refuses or cannot be reached.
    """
    _refuse_new_loopholes(calls, name, text)
    warn_of_rules(text)
    try:
        if calls.get_rules(name) == text:
            return False
    except client.NotFound:
        token = secrets.token_hex(16)
        calls.create_database(name, token)
        secret = f" Its secret token, for back ends: {token}" if prints_token else ""
        say(f"Created the database {printable(name)}.{secret}")
    calls.set_rules(name, text)
    say(f"Set the rules of {printable(name)}.")
    report_invalid_values(calls, name)
    return True

"""``nun-db apply``: stores the rules of an application, and creates its database if necessary."""

import os
import secrets
from dataclasses import replace
from pathlib import Path

import click

from nuntwist import client
from nuntwist.app.folder import RULES_FILE
from nuntwist.base.addresses import is_postgresql
from nuntwist.cli.accounts.extra import require_postgres_extra
from nuntwist.cli.admin import check_change, report_invalid_values, warn_of_rules
from nuntwist.cli.app.folder import checked_rules
from nuntwist.cli.app.functions import load_functions
from nuntwist.cli.app.options import database_option, folder_argument
from nuntwist.cli.app.release_check import check_release
from nuntwist.cli.classic_client import RemoteNode
from nuntwist.cli.output import CliError, printable, remark, say
from nuntwist.cli.python_client import admin, client_errors, sentence, when_replicated
from nuntwist.cli.rule_lines import check_rules
from nuntwist.cluster.shared_log.losses import REMEDY
from nuntwist.model.access.rules import parser
lazy from nuntwist.programs.serve.stored_set import StoredSet


@click.command()
@folder_argument
@database_option
@click.option("--check", is_flag=True, help="Only report stored values and jobs that would not fit")
@click.option("--initial", is_flag=True, help="Keep the rules of a database that has some")
@click.pass_obj
def apply(node: RemoteNode, folder: Path, name: str, check: bool, initial: bool) -> None:
    """Store the rules of the application in DIR, and create its database if it is missing.

    Repeating this changes nothing. Functions and pages are not sent: a node loads them with --app.

    With --check, change nothing, and exit with 1 if a stored value does not fit the schemas in DIR
    or a stored job does not fit its functions. A value above max_bytes causes only a warning. This
    loads .env and the functions.

    With NUN_OPLOG=postgresql://..., this succeeds without a node if the replica set has no data
    yet, so it can be the release command of the first deployment too.
    """
    text = checked_rules(folder)
    with client_errors():
        if _is_first_deployment(node):
            check_rules(RULES_FILE, text)
            if check:
                load_functions(folder)
            say("The first instance will store the rules.")
            return
        # Use the longer timeout, because the node reads every stored value to check it against the
        # rules.
        calls = admin(replace(node, timeout=node.step_timeout), node.urls)
        if check:
            _refuse_new_loopholes(calls, name, text)
            check_release(calls, name, text, load_functions(folder))
        elif initial and _stored_rules(calls, name) not in (None, text):
            remark(
                f"Warning: {printable(name)} keeps rules that differ from {RULES_FILE}; to replace"
                f" them, run nun-db apply {printable(str(folder))}"
            )
        else:
            check_change(calls, name, text)
            if not store_rules(calls, name, text):
                say(f"The rules of {printable(name)} are up to date.")


def _is_first_deployment(node: RemoteNode) -> bool:
    """Whether no node responds, and PostgreSQL shows that the replica set has no data.

    :raise NodeError: if no node responds, and the replica set has data or cannot be read.
    """
    if not is_postgresql(os.environ.get("NUN_OPLOG", "")):
        return False
    try:
        admin(node, node.urls).status()
    except client.Unavailable as error:
        unreachable = sentence(error)
    else:
        return False
    require_postgres_extra()
    with StoredSet.from_environment() as stored:
        if stored.has_lost_writes():
            raise CliError(f"PostgreSQL has lost acknowledged writes of {stored}. {REMEDY}.")
        if stored.is_restoring():
            raise CliError(f"The restore into {stored} is unfinished: repeat nun-db restore-app.")
        if stored.has_data():
            raise CliError(
                f"{unreachable} There is data in {stored}, so only a running instance can check and"
                " store the rules. Set NUN_URL to the application's URL, or start an instance"
                " without this command first."
            )
        say(printable(f"No node responds at {node.host}, and {stored} has no data yet."))
    return True


def _refuse_new_loopholes(calls: client.Admin, name: str, text: str) -> None:
    """Raise CliError if rules have a loophole, unless the database has these rules already."""
    if not parser.parse(text, allow_loopholes=True).loopholes:
        return
    if _stored_rules(calls, name) != text:
        check_rules(RULES_FILE, text)


def _stored_rules(calls: client.Admin, name: str) -> str | None:
    try:
        return calls.get_rules(name)
    except client.NotFound:
        return None


def store_rules(calls: client.Admin, name: str, text: str) -> bool:
    """Give a database rules, creating it if necessary, and print what was done.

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
        say(f"Created the database {printable(name)}. Its secret token, for back ends: {token}")
    when_replicated(lambda: calls.set_rules(name, text))
    say(f"Set the rules of {printable(name)}.")
    report_invalid_values(calls, name, text)
    return True

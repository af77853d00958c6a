"""``nun-db accounts delete``. It first has a node remove the user's keys, and deletes the account
last, so that an interrupted command can be repeated."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import replace
from urllib.parse import quote, urlencode

import click
from msgspec import json

from nuntwist.accounts.config import sign_up_policy
from nuntwist.cli.accounts import store
from nuntwist.cli.classic_client import CommandRefused, RemoteNode
from nuntwist.cli.output import CliError, printable, say
from nuntwist.cli.python_client import confirm, require_terminal, yes_option
from nuntwist.cli.usage import OF_A_NODE, refuse_unused


@click.command()
@click.argument("account")
@click.option(
    "--db",
    "-d",
    "database",
    default="app",
    envvar=["ACCOUNTS_DATABASE", "NUN_APP_DB"],
    metavar="NAME",
    help="The application's database  [ACCOUNTS_DATABASE or NUN_APP_DB]",
)
@click.option("--account-only", is_flag=True, help="Keep the user's keys, and contact no node")
@yes_option
def delete(account: str, database: str, account_only: bool, yes: bool) -> None:
    """Delete ACCOUNT with its data, and end its sessions.

    ACCOUNT is an address or a user id. The application's function delete_account runs first, as
    that user, even if the user is banned. This needs a running node and the admin's credentials.
    If the function fails, nothing changes.
    """
    if account_only:
        refuse_unused("with --account-only", "database", *OF_A_NODE)
    if not yes:
        require_terminal("Deleting an account")
    with store.django_on(store.find_writable()):
        from django.core.exceptions import ValidationError

        from nuntwist.accounts import administration
        from nuntwist.accounts.current_account import user_claims

        try:
            found = administration.describe_account(account)
        except ValidationError as error:
            raise CliError(printable(" ".join(error.messages))) from None
        user = f"account:{found.id}"
        if not yes:
            data = "but keep its keys" if account_only else f"and its data in {database}"
            confirm(f"Delete {user} ({found.email}) {data}?")
        if not account_only:
            _call_function(database, user, user_claims(found.id, found))
            say(printable(f"Ran the function delete_account as {user}."))
        administration.delete_account(found.id)
    say(printable(f"Deleted {user} ({found.email}), and ended its sessions."))
    say("Tokens that were already issued stay valid for up to five minutes, unless you ban the id.")
    _warn_of_return(found.email)


def _call_function(database: str, user: str, claims: Mapping[str, object]) -> None:
    """Call ``delete_account`` as a user, with the admin's authority; raise CliError if it fails."""
    visitor = {"user": user, "claims": claims, "force": True}
    query = urlencode({"visitor": json.encode(visitor)})
    path = f"/v1/db/{quote(database, safe='')}/call?{query}"
    try:
        _node().post_json(path, {"name": "delete_account"})
    except CliError as error:
        if isinstance(error, CommandRefused) and error.code == 401:
            raise CliError("The login is refused: check NUN_USER and NUN_PWD.") from None
        raise CliError(
            f"The account is not deleted, because the call of delete_account in"
            f" {printable(database)} has failed. {error} Correct that and try again, or add"
            " --account-only to delete the account and keep its keys."
        ) from None


def _node() -> RemoteNode:
    """Return the node that ``--host`` names, or else the one that the accounts server uses."""
    context = click.get_current_context().find_root()
    node: RemoteNode = context.obj
    if context.get_parameter_source("host") is not click.core.ParameterSource.DEFAULT:
        return node
    return replace(node, host=os.environ.get("ACCOUNTS_NODE") or node.host)


def _warn_of_return(email: str) -> None:
    policy = sign_up_policy(os.environ)
    if "ACCOUNTS_SIGN_UP" not in os.environ:
        # The server may read the setting from a file that this command does not know.
        say("If sign-up is open, as it is by default, the person can return under a new id.")
    elif policy.is_open or policy.lists(email.rpartition("@")[2]):
        say("Sign-up is open to this address, so the person can return under a new id.")

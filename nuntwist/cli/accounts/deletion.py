"""``nun-db accounts delete``. It first has a node remove the user's keys, and deletes the account
last, so that an interrupted command can be repeated."""

import os
from collections.abc import Mapping
from dataclasses import replace
from http import HTTPStatus
from typing import Final
from urllib.parse import quote, urlencode

import click
from msgspec import json
lazy from django.core.exceptions import ValidationError

from nuntwist.accounts.config import sign_up_policy
from nuntwist.cli.accounts import store
from nuntwist.cli.classic_client import CommandRefused, RemoteNode, admin_password
from nuntwist.cli.output import CliError, printable, say
from nuntwist.cli.python_client import confirm, require_terminal, yes_option
from nuntwist.cli.usage import OF_A_NODE, refuse_unused

# These can be imported only after Django is set up.
lazy from nuntwist.accounts import administration
lazy from nuntwist.accounts.current_account import user_claims

_OUTCOME_UNKNOWN: Final = (
    "The account is not deleted, but delete_account may run if the node has received the call."
)
_REMEDY: Final = "and try again. To delete the account without that call, add --account-only."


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
    If the function fails, nothing changes. For the id of a deleted account, it runs again.

    The node is that of --host or NUN_URL, or else that of ACCOUNTS_NODE.
    """
    if account_only:
        refuse_unused("with --account-only", "database", *OF_A_NODE)
    if not yes:
        require_terminal("Deleting an account")
    node = _node()
    location = store.find_writable()
    with store.django_on(location):
        try:
            found = administration.describe_account(account)
        except ValidationError as error:
            raise CliError(printable(" ".join(error.messages))) from None
        user = f"account:{found.id}"
        keys = f"the database {database} at {node.host}"
        if not yes:
            # Both places are named, because a leftover NUN_URL may point to another deployment.
            data = "but keep its keys" if account_only else f"and its keys from {keys}"
            confirm(f"Delete {user} ({found.email or 'deleted'}) from {location}, {data}?")
        if not account_only:
            _call_function(node, database, user, user_claims(found.id, found))
            say(printable(f"Ran the function delete_account in {keys}."))
        administration.delete_account(found.id)
    if not found.email:
        say(printable(f"The account of {user} had been deleted already."))
        return
    say(printable(f"Deleted {user} ({found.email}), and ended its sessions."))
    lifetime = store.token_lifetime()
    tokens = f"Tokens that were already issued stay valid for up to {lifetime}"
    say(f"{tokens}, unless the id is banned.")
    _warn_of_return(found.email)


def _call_function(
    node: RemoteNode, database: str, user: str, claims: Mapping[str, object]
) -> None:
    """Call ``delete_account`` as a user, with the admin's authority; raise CliError if it fails."""
    visitor = {"user": user, "claims": claims, "force": True}
    query = urlencode({"visitor": json.encode(visitor)})
    path = f"/v1/db/{quote(database, safe='')}/call?{query}"
    try:
        node.post_json(path, {"name": "delete_account"})
    except KeyboardInterrupt:
        raise CliError(f"Interrupted. {_OUTCOME_UNKNOWN} Run the command again.") from None
    except CliError as error:
        raise CliError(_explain(error, database)) from None


def _explain(error: CliError, database: str) -> str:
    """Return what a failed call means for the account, and what the operator can do."""
    status = error.code if isinstance(error, CommandRefused) else None
    if status == HTTPStatus.UNAUTHORIZED:
        return f"The login is refused: {_node().login_advice}."
    if status is None or status >= HTTPStatus.BAD_GATEWAY:
        return f"{error} {_OUTCOME_UNKNOWN} Check the node and NUN_URL, {_REMEDY}"
    call = f"the call of delete_account in {printable(database)}"
    return f"Nothing has changed, because {call} has failed. {error} Correct that, {_REMEDY}"


def _node() -> RemoteNode:
    """Return the node that ``--host`` names, or else the one that the accounts server uses."""
    context = click.get_current_context().find_root()
    node: RemoteNode = context.obj
    if context.get_parameter_source("host") is not click.core.ParameterSource.DEFAULT:
        return node
    host = os.environ.get("ACCOUNTS_NODE") or node.host
    return replace(node, host=host, password=admin_password(context.params["pwd"], [host]))


def _warn_of_return(email: str) -> None:
    policy = sign_up_policy(os.environ)
    if "ACCOUNTS_SIGN_UP" not in os.environ:
        # The server may read the setting from a file that this command does not know.
        say("If sign-up is open, the person can return under a new id.")
    elif policy.is_open or policy.lists(email.rpartition("@")[2]):
        say("Sign-up is open to this address, so the person can return under a new id.")

"""``nun-db accounts list``. It reads the SQLite file, so it needs none of the server's settings
except ``ACCOUNTS_DATA``, and no running server."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from typing import Final

import click

from nuntwist.cli.accounts.backup import DATABASE, data_directory
from nuntwist.cli.output import CliError, printable, say_json, say_table

_FIELDS: Final = ("user", "email", "created", "last_sign_in")
# The join omits unfinished sign-ins, which have no identity, and deleted accounts, which have no
# user.
_QUERY: Final = """
    SELECT identity.id, user.email,
        strftime('%Y-%m-%dT%H:%M:%SZ', user.date_joined),
        strftime('%Y-%m-%dT%H:%M:%SZ', user.last_login)
    FROM accounts_identity AS identity JOIN auth_user AS user ON user.id = identity.user_id
    ORDER BY user.email
"""


@click.command("list")
@click.argument("text", default="")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object for each account")
def list_accounts(text: str, as_json: bool) -> None:
    """List the accounts in ACCOUNTS_DATA, or those with the user id TEXT or TEXT in their address.

    The server may be running. Guests are not stored, so they are not listed.
    """
    path = data_directory().absolute() / DATABASE
    try:
        # This mode creates no database. Unlike "ro", it leaves no temporary files behind.
        with closing(sqlite3.connect(f"{path.as_uri()}?mode=rw", uri=True)) as database:
            rows = database.execute(_QUERY).fetchall()
    except sqlite3.Error as error:
        raise CliError(printable(f"{path} cannot be read: {error}.")) from None
    accounts = []
    for identity, email, created, last_sign_in in rows:
        user = f"account:{identity}"
        if text in (user, identity) or text.lower() in email.lower():
            accounts.append((user, email, created, last_sign_in))
    if text and not accounts:
        raise CliError(printable(f"No account matches {text}."))
    if as_json:
        for account in accounts:
            say_json(dict(zip(_FIELDS, account, strict=True)))
    else:
        say_table(("USER", "EMAIL", "CREATED", "LAST SIGN-IN"), accounts)

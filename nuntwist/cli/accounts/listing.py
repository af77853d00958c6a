"""``nun-db accounts list``. It reads the database itself, so it needs no running server, and
only the settings that say where the accounts are."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import click

from nuntwist.accounts.addresses import normalized, spellings
from nuntwist.accounts.config import SQLITE_FILE, PostgresLocation
from nuntwist.accounts.profiles import login_of
from nuntwist.cli.accounts import store
from nuntwist.cli.output import CliError, printable, say_json, say_table

_FIELDS: Final = ("user", "email", "created", "last_sign_in", "providers")
# The join omits unfinished sign-ins, which have no identity, and deleted accounts, which have no
# user. An account has a row for each of its providers.
_QUERY: Final = """
    SELECT accounts_identity.id, email, {created}, {last_sign_in},
        provider, uid, CAST(extra_data AS text)
    FROM accounts_identity JOIN auth_user ON auth_user.id = accounts_identity.user_id
    LEFT JOIN socialaccount_socialaccount AS connected ON connected.user_id = auth_user.id
    ORDER BY email, connected.id
"""
_SQLITE_TIME: Final = "strftime('%Y-%m-%dT%H:%M:%SZ', {})"
_POSTGRES_TIME: Final = """to_char({} AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"')"""


@click.command("list")
@click.argument("text", default="")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object for each account")
def list_accounts(text: str, as_json: bool) -> None:
    """List the accounts, or those with the user id TEXT or TEXT in their address.

    The server may be running. Guests are not stored, so they are not listed. The exit status is 1
    if no account matches TEXT.
    """
    data = store.find()
    rows = _read_postgres(data) if isinstance(data, PostgresLocation) else _read_sqlite(data)
    part = normalized(text)
    accounts = []
    for (identity, email, created, last_sign_in), providers in _group_providers(rows).items():
        user = f"account:{identity}"
        if text in (user, identity) or any(part in spelling for spelling in spellings(email)):
            accounts.append((user, email, created, last_sign_in, providers))
    if text and not accounts:
        raise CliError(printable(f"No account matches {text}."))
    if as_json:
        for account in accounts:
            say_json(dict(zip(_FIELDS, account, strict=True)))
    else:
        table = [(*fields, ",".join(providers) or None) for *fields, providers in accounts]
        say_table(("USER", "EMAIL", "CREATED", "LAST SIGN-IN", "PROVIDERS"), table)


def _group_providers(rows: list[Any]) -> dict[tuple[Any, ...], list[str]]:
    """Map the columns of each account to its providers, such as ``github:octocat``."""
    accounts: dict[tuple[Any, ...], list[str]] = {}
    for *account, provider, uid, reported in rows:
        providers = accounts.setdefault(tuple(account), [])
        if provider is not None:
            login = login_of(uid, json.loads(reported))
            providers.append(f"{provider}:{login}")
    return accounts


def _query(time_format: str) -> str:
    created = time_format.format("auth_user.date_joined")
    last_sign_in = time_format.format("auth_user.last_login")
    return _QUERY.format(created=created, last_sign_in=last_sign_in)


def _read_sqlite(directory: Path) -> list[Any]:
    path = directory.absolute() / SQLITE_FILE
    try:
        # This mode creates no database. Unlike "ro", it leaves no temporary files behind.
        with closing(sqlite3.connect(f"{path.as_uri()}?mode=rw", uri=True)) as database:
            return database.execute(_query(_SQLITE_TIME)).fetchall()
    except sqlite3.Error as error:
        raise CliError(printable(f"{path} cannot be read: {error}.")) from None


def _read_postgres(location: PostgresLocation) -> list[Any]:
    with store.existing_schema(location).connection() as connection:
        connection.execute(f"SET search_path = {location.schema}")
        return connection.execute(_query(_POSTGRES_TIME)).fetchall()

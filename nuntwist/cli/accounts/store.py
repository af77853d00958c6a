"""Finds the accounts for a subcommand, in a directory or in PostgreSQL, and opens them."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

lazy import django
lazy from django.conf import settings
lazy from django.db import Error, connections

from nuntwist.accounts.config import SQLITE_FILE, PostgresLocation, data_path, postgres_location
from nuntwist.cli.accounts.extra import require_extra, require_postgres_extra
from nuntwist.cli.node_directory import node_directory
from nuntwist.cli.output import CliError, printable
lazy from nuntwist.accounts import database
lazy from nuntwist.accounts.postgresql import AccountsSchema


def find() -> Path | PostgresLocation:
    """Return where the environment says that the accounts are.

    :raise NodeError: if it names no place, or an invalid one.
    """
    return postgres_location(os.environ) or _data_directory()


def find_writable() -> Path | PostgresLocation:
    """Return where the accounts are, for a subcommand that changes them. Only a server or a restore
    creates a database, so that a misspelt setting cannot put accounts where no server reads them.

    :raise NodeError: if the database does not exist, or cannot be written.
    """
    data = find()
    if isinstance(data, PostgresLocation):
        existing_schema(data)
    elif not os.access(data / SQLITE_FILE, os.W_OK):
        remedy = "Check ACCOUNTS_DATA and your rights, or start the server once."
        raise CliError(printable(f"{data / SQLITE_FILE} is missing or not writable. {remedy}"))
    return data


def served_directory() -> Path:
    """Return the directory in which ``nun-db serve`` keeps the accounts, or would keep them.

    :raise NodeError: if the variable that names it is invalid.
    """
    if value := os.environ.get("ACCOUNTS_DATA"):
        return data_path(value)
    return Path(os.path.abspath(Path(node_directory(), "accounts")))


def _data_directory() -> Path:
    """Return the directory that ``ACCOUNTS_DATA`` names, or else that of ``nun-db serve``.

    :raise CliError: if the environment names neither.
    """
    directory = served_directory()
    # Any node can have NUN_DBS_DIR, also one whose accounts server keeps its data elsewhere.
    is_served = bool(os.environ.get("NUN_DBS_DIR")) and os.path.isdir(directory)
    if not (os.environ.get("ACCOUNTS_DATA") or is_served):
        raise CliError(
            "Set ACCOUNTS_DATA to the directory of the accounts server's data, which is"
            " .nuntwist/accounts under nun-db dev. Or set NUN_DBS_DIR to that of a nun-db serve"
            " that has started with accounts. For accounts in PostgreSQL, set NUN_OPLOG or"
            " ACCOUNTS_POSTGRES_URL."
        )
    return directory


def schema_at(location: PostgresLocation) -> AccountsSchema:
    """Return the schema at a location, without connecting; raise NodeError if it is invalid."""
    require_postgres_extra()
    return AccountsSchema(location)


def existing_schema(location: PostgresLocation) -> AccountsSchema:
    """Return the schema at a location; raise NodeError if it is unreachable or has no tables."""
    schema = schema_at(location)
    if not schema.exists():
        raise CliError(
            f"There are no accounts in {location}: check {location.variable} and NUN_SET_NAME, or"
            " start the server once."
        )
    return schema


@contextmanager
def django_on(store: Path | PostgresLocation, backup_file: Path | None = None) -> Iterator[None]:
    """Set up Django for a ``with`` block. A process can do this only once.

    :param backup_file: an SQLite file to open as the second database.
    :raise CliError: if a query fails.
    """
    require_extra()
    os.environ["DJANGO_SETTINGS_MODULE"] = "nuntwist.accounts.settings"
    if isinstance(store, Path):
        os.environ["ACCOUNTS_DATA"] = str(store.absolute())
    # These settings are required, but a subcommand serves no page and sends no mail.
    os.environ["ACCOUNTS_ORIGIN"] = "http://localhost"
    os.environ["ACCOUNTS_MAIL"] = "print"
    if backup_file is not None:
        settings.DATABASES["backup"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": backup_file}
    django.setup()
    try:
        yield
    except Error as error:
        raise CliError(printable(database.describe(error))) from None
    finally:
        connections.close_all()
        database.close_pool()


def token_lifetime() -> str:
    """Return how long the server's tokens last, for a message."""
    seconds = os.environ.get("ACCOUNTS_TOKEN_SECONDS", "")
    if seconds.isdecimal():
        return f"{seconds} seconds"
    # The server may read the setting from a file that this command does not know.
    return "five minutes (or ACCOUNTS_TOKEN_SECONDS)"

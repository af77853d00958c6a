"""Copies the accounts between PostgreSQL and an SQLite file, which is the format of a backup.

Django's default database is PostgreSQL, and the alias ``BACKUP`` names the file.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Any, Final

from django.apps import apps
from django.core.management import call_command
from django.core.management.color import no_style
from django.db import DEFAULT_DB_ALIAS, connection, connections, router, transaction

from nuntwist.accounts import database
from nuntwist.accounts.postgresql import AccountsSchema

BACKUP: Final = "backup"
BATCH_ROWS: Final = 1000
_FILLED_BY_MIGRATIONS: Final = ("auth.Permission", "contenttypes.ContentType")


def export_accounts() -> str:
    """Copy the accounts as of one moment into the empty file, and return their secret."""
    _migrate_file()
    with transaction.atomic(), transaction.atomic(BACKUP):
        with connection.cursor() as cursor:
            cursor.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY")
            cursor.execute("SET LOCAL idle_in_transaction_session_timeout = 0")
        _copy_rows(DEFAULT_DB_ALIAS, BACKUP)
        return database.stored_secret()


def import_accounts(schema: AccountsSchema, secret: str, may_replace: Callable[[], bool]) -> bool:
    """Create the accounts in PostgreSQL from the file and its secret, in one transaction.

    :param may_replace: returns whether to discard existing accounts, which no server may be using.
    :returns: False if accounts exist and are not replaced.
    """
    # The backup may come from an older release.
    _migrate_file()
    with database.changing_schema(schema), connection.cursor() as cursor:
        tables = connection.introspection.table_names()
        if tables and not may_replace():
            return False
        for table in tables:
            cursor.execute(f"DROP TABLE {connection.ops.quote_name(table)} CASCADE")
        database.create_tables(schema, secret)
        _copy_rows(BACKUP, DEFAULT_DB_ALIAS)
        for statement in connection.ops.sequence_reset_sql(no_style(), _models()):
            cursor.execute(statement)
    return True


class _FileRouter:
    """Sends all queries to the file."""

    def db_for_read(self, model: object, **hints: object) -> str:
        return BACKUP

    db_for_write = db_for_read


@contextmanager
def _queries_to_file() -> Iterator[None]:
    router.routers.append(_FileRouter())
    try:
        yield
    finally:
        router.routers.pop()


def _migrate_file() -> None:
    # Some migrations of django-allauth would otherwise update the default database.
    with _queries_to_file():
        call_command("migrate", database=BACKUP, verbosity=0)


def _models() -> list[Any]:
    return [model for model in apps.get_models() if model._meta.label not in _FILLED_BY_MIGRATIONS]


def _copy_rows(source: str, target: str) -> None:
    """Copy all tables. Both databases check the foreign keys only at the commit."""
    destination = connections[target]
    quote = destination.ops.quote_name
    for model in _models():
        fields = model._meta.concrete_fields
        columns = ", ".join(quote(field.column) for field in fields)
        placeholders = ", ".join("%s" for _ in fields)
        # Django's bulk_create would overwrite the times of creation.
        insert = f"INSERT INTO {quote(model._meta.db_table)} ({columns}) VALUES ({placeholders})"
        rows = model.objects.using(source).values_list().iterator(BATCH_ROWS)
        converted = (_converted(row, fields, destination) for row in rows)
        with destination.cursor() as cursor:
            while batch := list(islice(converted, BATCH_ROWS)):
                cursor.executemany(insert, batch)


def _converted(row: tuple[object, ...], fields: Any, destination: Any) -> list[Any]:
    pairs = zip(fields, row, strict=True)
    return [field.get_db_prep_save(database.storable(value), destination) for field, value in pairs]

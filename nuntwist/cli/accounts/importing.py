"""``nun-db accounts import``. It writes to the database through Django, so it needs no running
server, and only the settings that say where the accounts are."""

from pathlib import Path
from typing import Final

import click

from nuntwist.accounts.config import PostgresLocation
from nuntwist.accounts.user_file import ListedUser, UserFile, read_users
from nuntwist.cli.accounts import store
from nuntwist.cli.backups.archive_files import reading
from nuntwist.cli.output import (
    CliError,
    interruptible,
    printable,
    progress,
    remark,
    say_json,
    say_table,
)
from nuntwist.cli.text_input import input_name
from nuntwist.errors import counted

# These can be imported only after Django is set up.
lazy from nuntwist.accounts import database, importing

_FIELDS: Final = ("user", "email", "status")
# The signal may arrive during the commit.
_INTERRUPTED: Final = "The import was interrupted, and has created all accounts or none: repeat it."


@click.command("import")
@click.argument("file")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object for each account")
def import_users(file: str, as_json: bool) -> None:
    """Create an account for each user in FILE, and print the user ids.

    FILE is CSV with a header, or JSON Lines; - is standard input. Its fields are email and
    optionally id, which makes the user account:ID. The addresses count as verified. If any line is
    bad, nothing is imported. Existing accounts are never changed. The server may be running.
    """
    data = store.find_writable()
    with interruptible(_INTERRUPTED):
        with reading(file) as source:
            parsed = read_users(source, input_name(file))
        _import(parsed, data)
    if parsed.errors:
        for line in sorted(parsed.errors):
            remark(printable(f"Line {line}: {parsed.errors[line]}"))
        bad_lines = counted(len(parsed.errors), "bad line")
        raise CliError(f"Nothing was imported: correct or remove the {bad_lines}.")
    existing = sum(user.exists for user in parsed.users)
    created = counted(len(parsed.users) - existing, "account")
    try:
        _print_users(parsed.users, as_json)
    finally:
        # The accounts exist even if the output cannot be written.
        remark(printable(f"Created {created} in {data}; {existing:,} existed already."))


def _import(file: UserFile, data: Path | PostgresLocation) -> None:
    with store.django_on(data):
        # The tables may be those of an older release, as after a restore.
        database.set_up()
        with progress("Importing", importing.PASSES * len(file.users)) as bar:
            # Show a percentage, because the steps are not users.
            bar.show_pos = False
            importing.import_users(file, bar.update)


def _print_users(users: list[ListedUser], as_json: bool) -> None:
    rows = (
        (f"account:{user.id}", user.email, "existed" if user.exists else "created")
        for user in users
    )
    if as_json:
        for row in rows:
            say_json(dict(zip(_FIELDS, row, strict=True)))
    else:
        say_table([name.upper() for name in _FIELDS], rows)

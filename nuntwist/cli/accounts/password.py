"""``nun-db accounts set-password``. It writes to the SQLite file through Django, so it needs none
of the server's settings except ``ACCOUNTS_DATA``, and no running server."""

from __future__ import annotations

import os
import sys

import click

from nuntwist.cli.accounts.backup import DATABASE, data_directory
from nuntwist.cli.accounts.extra import require_extra
from nuntwist.cli.output import CliError, printable, say

MAX_LINE = 4096


@click.command("set-password")
@click.argument("email")
@click.option("--create", is_flag=True, help="Create the account if it does not exist")
def set_password(email: str, create: bool) -> None:
    """Set the password of the account EMAIL in ACCOUNTS_DATA, and end its sessions.

    The password is asked for, or read from standard input. The server may be running, and accepts
    passwords if it has ACCOUNTS_PASSWORDS=on.
    """
    require_extra()
    path = data_directory() / DATABASE
    if not os.access(path, os.W_OK):
        remedy = "Check ACCOUNTS_DATA and your rights, or start the server once."
        raise CliError(printable(f"{path} is missing or not writable. {remedy}"))
    _set_up_django()
    from django.core.exceptions import ValidationError
    from django.db import DatabaseError, connection

    from nuntwist.accounts.passwords import set_as_operator

    try:
        set_as_operator(email, _read_password, create=create)
    except ValidationError as error:
        raise CliError(printable(" ".join(error.messages))) from None
    except UnicodeError:
        raise CliError("The address and the password must be UTF-8.") from None
    except DatabaseError as error:
        raise CliError(printable(f"{path} cannot be changed: {error}.")) from None
    finally:
        connection.close()
    say(printable(f"The password of {email} is set."))


def _set_up_django() -> None:
    import django

    os.environ["DJANGO_SETTINGS_MODULE"] = "nuntwist.accounts.settings"
    # These settings are required, but this command serves no page and sends no mail.
    os.environ["ACCOUNTS_ORIGIN"] = "http://localhost"
    os.environ["ACCOUNTS_MAIL"] = "print"
    django.setup()


def _read_password() -> str:
    if sys.stdin is None:
        raise CliError("Give the password on standard input.")
    if sys.stdin.isatty():
        return str(click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True))
    return sys.stdin.buffer.readline(MAX_LINE).decode().rstrip("\r\n")

"""``nun-db accounts set-password``. It writes to the database through Django, so it needs no
running server, and only the settings that say where the accounts are."""

import sys

import click
lazy from django.core.exceptions import ValidationError

from nuntwist.cli.accounts import store
from nuntwist.cli.output import CliError, printable, say
from nuntwist.cli.text_input import read_line

# These can be imported only after Django is set up.
lazy from nuntwist.accounts.passwords import set_as_operator

MAX_LINE = 4096


@click.command("set-password")
@click.argument("email")
@click.option("--create", is_flag=True, help="Create the account if it does not exist")
def set_password(email: str, create: bool) -> None:
    """Set the password of the account EMAIL, and end its sessions.

    GitHub and Google are disconnected from the account. The password is asked for, or read from
    standard input. The server may be running, and accepts passwords if it has
    ACCOUNTS_PASSWORDS=on.
    """
    data = store.find_writable()
    with store.django_on(data):
        try:
            disconnected = set_as_operator(email, _read_password, create=create)
        except ValidationError as error:
            raise CliError(printable(" ".join(error.messages))) from None
        except UnicodeError:
            raise CliError("The address and the password must be UTF-8.") from None
    say(printable(f"The password of {email} is set."))
    for label in disconnected:
        say(printable(f"Disconnected {label}. The user can connect it again after a code."))


def _read_password() -> str:
    if sys.stdin is None or not sys.stdin.isatty():
        return read_line(MAX_LINE)
    try:
        return str(click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True))
    except click.Abort:
        raise CliError("The password was not set.") from None

"""``nun-db accounts set-email``. It writes to the database through Django, so it needs no running
server, and only the settings that say where the accounts are."""

import click
lazy from django.core.exceptions import ValidationError

from nuntwist.cli.accounts import store
from nuntwist.cli.output import CliError, printable, say

# These can be imported only after Django is set up.
lazy from nuntwist.accounts.administration import change_address


@click.command("set-email")
@click.argument("account")
@click.argument("email")
def set_email(account: str, email: str) -> None:
    """Change the address of ACCOUNT to EMAIL, and keep its user id.

    ACCOUNT is the current address or the user id. Its sessions, pending codes, password and
    providers are removed, and whoever receives mail at EMAIL can sign in with a code. The server
    may be running.
    """
    with store.django_on(store.find_writable()):
        try:
            account_id, old_email, new_email = change_address(account, email)
        except ValidationError as error:
            raise CliError(printable(" ".join(error.messages))) from None
    say(printable(f"Changed the address of account:{account_id} from {old_email} to {new_email}."))
    say("Its sessions, pending codes, password and providers are removed.")
    lifetime = store.token_lifetime()
    say(f"Tokens that were already issued stay valid for up to {lifetime}.")

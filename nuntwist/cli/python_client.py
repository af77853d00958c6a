"""Helpers for the subcommands that use the Python client: login, options and confirmation."""

import logging
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final, override

import click

from nuntwist import client
from nuntwist.cli.classic_client import RemoteNode
from nuntwist.cli.output import CliError, printable, remark
from nuntwist.cli.usage import refuse_unused

REPLICATION_DELAYS: Final = (0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 4.0)
"""The seconds between the attempts to use a new database on a secondary that lags."""

json_option: Final = click.option("--json", "as_json", is_flag=True, help="Print JSON Lines")
yes_option: Final = click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation")
database_option: Final = click.option(
    "--db", "--db-name", "-d", "name", required=True, metavar="NAME", help="Name of the database"
)
token_option: Final = click.option(
    "--token", "-t", envvar="NUN_TOKEN", help="Log in with this token, not as admin  [NUN_TOKEN]"
)


class _StderrHandler(logging.Handler):
    """Prints the client's log messages, such as a lost connection, on standard error."""

    @override
    def emit(self, record: logging.LogRecord) -> None:
        remark(sentence(record.getMessage()))


def sentence(message: object) -> str:
    """Turn a message of the client or of a node into a sentence that is safe to print."""
    text = printable(str(message).strip().rstrip("."))
    # Capitalise only an ordinary word: the case of a key or a URL matters.
    is_word = text.partition(" ")[0].isalpha()
    return f"{text[:1].upper()}{text[1:]}." if is_word else f"{text}."


@contextmanager
def client_errors(verbose: bool = False) -> Iterator[None]:
    """Turn the errors of the client into ``CliError``.

    :param verbose: whether to print the client's log messages on standard error.
    """
    context = click.get_current_context()
    for value in (*context.params.values(), *vars(context.obj).values()):
        if isinstance(value, str):
            # This raises UnicodeEncodeError for an argument that is not UTF-8.
            value.encode()
    logger = logging.getLogger("nuntwist.client")
    handler = _StderrHandler() if verbose else logging.NullHandler()
    level = logger.level
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    try:
        yield
    except client.Unauthorized as error:
        advice = "check the token" if context.params.get("token") else context.obj.login_advice
        raise CliError(sentence(f"the login is refused ({error}): {advice}")) from None
    except client.NuntwistError as error:
        raise CliError(sentence(error)) from None
    finally:
        logger.removeHandler(handler)
        logger.setLevel(level)


@contextmanager
def database(name: str, token: str | None, verbose: bool = False) -> Iterator[client.Database]:
    """Connect to a database: with a token if one is given, otherwise with user and password.

    :param verbose: as for :func:`client_errors`.
    :raise CliError: if the login or a call is refused, or no node responds.
    """
    context = click.get_current_context()
    node: RemoteNode = context.obj
    user = node.user
    secret = node.password
    if context.find_root().params["pwd"]:
        # The option --pwd overrides NUN_TOKEN.
        refuse_unused("with --pwd", "token")
    elif token:
        # Send a user name with the token only if --user was given. Ignore NUN_USER, which is the
        # name of the admin.
        user = context.find_root().params["user"]
        secret = token
    with client_errors(verbose):
        try:
            db = client.connect(
                node.urls, name, user=user, token=secret, timeout=node.timeout, ca_file=node.ca_file
            )
        except client.NotFound:
            raise CliError(f"There is no database {printable(name)}.") from None
        with db:
            yield db


def admin(node: RemoteNode, urls: Sequence[str]) -> client.Admin:
    """Create an admin client for ``urls``, with the credentials and options of ``node``."""
    return client.Admin(urls, node.user, node.password, timeout=node.timeout, ca_file=node.ca_file)


def when_replicated[Result](call: Callable[[], Result]) -> Result:
    """Make an admin's call on a database that may just have been created, and return its result.

    A load balancer may send the call to a node that does not have the database yet.
    """
    for seconds in REPLICATION_DELAYS:
        with suppress(client.NotFound):
            return call()
        time.sleep(seconds)
    return call()


def require_terminal(action: str) -> None:
    """Refuse an action that needs confirmation if standard input is not a terminal.

    :param action: the subject of the sentence, such as "Dropping a database".
    """
    if sys.stdin is None or not sys.stdin.isatty():
        raise CliError(f"{action} needs --yes when standard input is not a terminal.")


def confirm(question: str) -> None:
    """Ask for confirmation on standard error, and read the answer from standard input.

    :raise CliError: unless the answer is yes.
    """
    print(f"{printable(question)} [y/N] ", end="", file=sys.stderr, flush=True)
    try:
        answer = sys.stdin.readline()
    except UnicodeDecodeError:
        answer = ""
    if answer.strip().lower() not in ("y", "yes"):
        raise CliError("Nothing was removed.")

"""``nun-db link`` and ``conflicts``: manage a database's replication with other deployments (linked
sites), and list the keys that several sites have written concurrently."""

import getpass
import sys
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any, Final

import click
from msgspec import Raw, json

from nuntwist import client
from nuntwist.cli.classic_client import RemoteNode
from nuntwist.cli.output import CliError, printable, say, say_json, say_table
from nuntwist.cli.python_client import (
    admin,
    client_errors,
    confirm,
    database_option,
    json_option,
    require_terminal,
    yes_option,
)
from nuntwist.cli.text_input import read_line
from nuntwist.cli.usage import Seconds
from nuntwist.errors import counted
lazy from nuntwist.features.links.status import MAX_SKEW

POLL_SECONDS: Final = 0.2
"""The interval at which ``link add`` checks whether the link has connected."""
MAX_TOKEN: Final = 1 << 16
"""The maximum length of a token on standard input, in bytes."""


@click.group(no_args_is_help=False)
def link() -> None:
    """Add, remove or show the links of a database to other sites."""


@link.command("add")
@database_option
@click.argument("url")
@click.argument("user")
@click.option(
    "--wait",
    default=5.0,
    type=Seconds(may_be_zero=True),
    help="Seconds to wait for the link to connect",
)
@json_option
@click.pass_obj
def add_link(node: RemoteNode, name: str, url: str, user: str, wait: float, as_json: bool) -> None:
    """Link a database to the database of the same name at URL.

    If the other site is a replica set, URL lists all its members, separated by commas. USER is a
    user of that database with the permissions "s *". Its token is read from standard input.

    The exit status is 1 if the link has not connected within --wait seconds. The link is still
    stored, and the node keeps retrying.
    """
    token = read_token(f"{user} at the other site")
    with client_errors():
        calls = admin(node, node.urls)
        calls.link_database(name, url, user, token)
        state = _wait_for_connection(calls, name, url, wait)
    if as_json:
        say_json(state)
    if not state["connected"]:
        problem = printable(state["problem"] or f"no response within {wait:g} s").rstrip(".")
        raise CliError(f"The link is stored, but has not connected: {problem}.")
    if not as_json:
        say(printable(f"Linked {name} to {url}."))


def read_token(owner: str) -> str:
    """Read a token from standard input. It is not an argument, because other users of the machine
    can see command-line arguments.

    :param owner: whose token it is, for the prompt.
    :raise CliError: if the token is missing, too long or not UTF-8.
    """
    if sys.stdin is None or not sys.stdin.isatty():
        token = read_line(MAX_TOKEN)
    else:
        try:
            token = getpass.getpass(printable(f"Token of {owner}: "))
        except EOFError:
            token = ""
        except UnicodeDecodeError:
            raise CliError("The token is not UTF-8 text.") from None
    if not token.strip():
        raise CliError(f"Give the token of {printable(owner)} on standard input.")
    return token.strip()


def _wait_for_connection(
    calls: client.Admin, database: str, url: str, seconds: float
) -> dict[str, Any]:
    """Return the state of a link as soon as it is connected, or after ``seconds``.

    A connection error does not end the wait, because another member of the remote replica set may
    accept the link.
    """
    deadline = time.monotonic() + seconds
    while True:
        links: list[dict[str, Any]] = calls.link_state(database)["links"]
        state = next((link for link in links if link["name"] == url), None)
        if state is None:
            raise CliError("The link was removed before it had connected.")
        if state["connected"] or time.monotonic() >= deadline:
            return state
        time.sleep(POLL_SECONDS)


@link.command("rm")
@database_option
@click.argument("link_name", metavar="LINK")
@json_option
@yes_option
@click.pass_obj
def remove_link(node: RemoteNode, name: str, link_name: str, as_json: bool, yes: bool) -> None:
    """Remove LINK, a name shown by "link status". The keys are kept, and it can be added again.

    If LINK is "all", the database also discards its conflicts and its sync state, so the other
    sites refuse to link with it again. This asks for confirmation.
    """
    is_all = link_name == "all"
    if is_all and not yes:
        require_terminal("Removing all links")
        confirm(f"Remove all links of {name}? Its data cannot be linked to those sites again.")
    with client_errors():
        admin(node, node.urls).unlink_database(name, link_name)
    if as_json:
        say_json({"name": link_name, "removed": True})
    else:
        say(printable(f"Removed {'all links' if is_all else f'the link {link_name}'} of {name}."))


@link.command("status")
@database_option
@json_option
@click.pass_obj
def link_status(node: RemoteNode, name: str, as_json: bool) -> None:
    """Show the links of a database, and why those that are down do not connect.

    LAG is the age of the oldest change that the other site has not confirmed.
    """
    with client_errors():
        state = admin(node, node.urls).link_state(name)
    if as_json:
        for link_state in state["links"]:
            say_json(link_state)
        return
    rows = [
        (
            link["name"],
            link["direction"],
            link["user"],
            "yes" if link["connected"] else "no",
            _moment(link["last_contact"]),
            f"{link['lag']:.1f} s",
            link["problem"] or "",
        )
        for link in state["links"]
    ]
    say_table(("LINK", "DIRECTION", "USER", "CONNECTED", "LAST CONTACT", "LAG", "PROBLEM"), rows)
    for link_state in state["links"]:
        if abs(skew := link_state.get("clock_skew") or 0.0) > MAX_SKEW:
            how = f"{abs(skew):.0f} s {'ahead of' if skew > 0 else 'behind'}"
            say(
                printable(
                    f"The clock of {link_state['name']} is {how} this site's; set both by NTP."
                )
            )
    if state["conflicts"]:
        found = counted(state["conflicts"], "conflict")
        say(printable(f"The database has {found}; see nun-db conflicts -d {name}."))


@click.command()
@database_option
@json_option
@click.pass_obj
def conflicts(node: RemoteNode, name: str, as_json: bool) -> None:
    """List the keys to which sites have written different values concurrently.

    Clients read the winning value. Any write to the key resolves the conflict at all sites.
    """
    with client_errors():
        for conflict in _all_conflicts(admin(node, node.urls), name):
            if as_json:
                say_json(conflict)
                continue
            say(printable(conflict["key"]))
            _say_value("winner", conflict["winner"])
            for sibling in conflict["losers"]:
                _say_value("loser", sibling)


def _all_conflicts(calls: client.Admin, database: str) -> Iterator[dict[str, Any]]:
    after = None
    while True:
        batch = calls.conflicts(database, after=after, type=Raw)
        yield from batch["conflicts"]
        if (after := batch["next"]) is None:
            return


def _say_value(outcome: str, written: dict[str, Any]) -> None:
    site = "this site" if written["local"] else "other site"
    value = printable(json.encode(written["value"]).decode())
    say(f"  {outcome:6}  {_moment(written['time'])}  {site:10}  {value}")


def _moment(seconds: float | None) -> str:
    """Format a Unix time as UTC. A time from a remote deployment may be out of range, and is then
    shown as a number."""
    if seconds is None:
        return "-"
    try:
        return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    except OverflowError, ValueError, OSError:
        return str(seconds)

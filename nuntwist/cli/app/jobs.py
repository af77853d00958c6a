"""``nun-db jobs``: lists, retries and discards the stored jobs of an application."""

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

import click

from nuntwist import client
from nuntwist.cli.app.options import database_option
from nuntwist.cli.classic_client import RemoteNode
from nuntwist.cli.output import say, say_json, say_table
from nuntwist.cli.python_client import (
    admin,
    client_errors,
    confirm,
    json_option,
    require_terminal,
    yes_option,
)
from nuntwist.errors import counted

_state_option: Final = click.option(
    "--state",
    type=click.Choice(["scheduled", "running", "failed", "held", "missing"]),
    help="Select the jobs in this state",
)


@click.group(no_args_is_help=False)
def jobs() -> None:
    """List, retry or discard the stored jobs of an application."""


@jobs.command("list")
@database_option
@_state_option
@json_option
@click.pass_obj
def list_jobs(node: RemoteNode, name: str, state: str | None, as_json: bool) -> None:
    """List the stored jobs, in the order in which they are due."""
    with client_errors():
        found = admin(node, node.urls).jobs(name, state=state)
    if as_json:
        for job in found:
            say_json(job)
        return
    for job in found:
        job["due"] = f"{datetime.fromtimestamp(job['due'] / 1000, UTC):%Y-%m-%dT%H:%M:%SZ}"
    columns = ("id", "name", "state", "due", "attempts", "key", "cron", "error")
    rows = ([job[column] for column in columns] for job in found)
    say_table([column.upper() for column in columns], rows)


@jobs.command()
@database_option
@_state_option
@click.argument("ids", nargs=-1)
@click.pass_obj
def retry(node: RemoteNode, name: str, state: str | None, ids: Sequence[str]) -> None:
    """Run jobs again, or release held ones. Name them by their ids, or with --state."""
    with client_errors():
        remote = admin(node, node.urls)
        ids = _selected(remote, name=name, state=state, ids=ids)
        for job_id in ids:
            remote.retry_job(name, job_id)
    say(f"scheduled {counted(len(ids), 'job')}")


@jobs.command()
@database_option
@_state_option
@yes_option
@click.argument("ids", nargs=-1)
@click.pass_obj
def discard(node: RemoteNode, name: str, state: str | None, yes: bool, ids: Sequence[str]) -> None:
    """Remove jobs. Name them by their ids, or with --state."""
    with client_errors():
        remote = admin(node, node.urls)
        ids = _selected(remote, name=name, state=state, ids=ids)
        if ids and state is not None and not yes:
            require_terminal("Discarding jobs by their state")
            confirm(f"Discard {counted(len(ids), 'job')}?")
        for job_id in ids:
            remote.discard_job(name, job_id)
    say(f"discarded {counted(len(ids), 'job')}")


def _selected(
    remote: client.Admin, *, name: str, state: str | None, ids: Sequence[str]
) -> Sequence[str]:
    if bool(ids) == (state is not None):
        raise click.UsageError("Give either the ids of jobs or --state.")
    return ids or [job["id"] for job in remote.jobs(name, state=state)]

"""``nun-db accept-loss``: lets a replica set continue after PostgreSQL has lost writes."""

import os

import click

from nuntwist.base.addresses import is_postgresql
from nuntwist.cli.accounts.extra import require_postgres_extra
from nuntwist.cli.output import CliError, say
lazy from nuntwist.cluster.shared_log.postgresql import ABOVE_HEAD
lazy from nuntwist.programs.serve.stored_set import StoredSet


@click.command("accept-loss")
def accept_loss() -> None:
    """Give up, for good, the acknowledged writes that PostgreSQL has lost in a failover.

    Run this with the NUN_OPLOG and NUN_SET_NAME of the instances. They then restart, and serve what
    PostgreSQL has. To keep the writes instead, run backup-app in an instance that still has them.
    """
    if not is_postgresql(os.environ.get("NUN_OPLOG", "")):
        raise CliError("Set NUN_OPLOG=postgresql://... and NUN_SET_NAME as for the instances.")
    require_postgres_extra()
    with StoredSet.from_environment() as stored:
        if stored.has_entries_above_head():
            raise CliError(f"Cannot accept a loss of {stored}: {ABOVE_HEAD}")
        if stored.has_lost_writes():
            stored.accept_loss()
            say(f"Accepted the loss: {stored} continues with the data in PostgreSQL.")
        elif stored.accepted_losses():
            say(f"The last loss of {stored} is accepted already.")
        else:
            raise CliError(f"No node has reported a loss of {stored}; check NUN_SET_NAME.")

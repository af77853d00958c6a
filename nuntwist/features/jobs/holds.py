"""Holds the jobs of a restored database."""

from twisted.logger import Logger

from nuntwist.base.log_entry import SET
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.model.catalogue import STAGED
from nuntwist.model.database import JOBS_HELD_KEY, StoredDatabase

_logger = Logger()


def hold_jobs(state: StateMachine, database: StoredDatabase) -> None:
    """Keep the background jobs of a restored database from running until the admin releases them,
    because they may already have run since the backup was made.

    :raise CommandError: if writes are refused.
    """
    if database.jobs:
        state.change(database, SET, JOBS_HELD_KEY, b"")
        _logger.warn(
            "the restored jobs of the database {name} are held, except for repeating ones; retry"
            " or discard them with nun-db jobs",
            name=database.name.removeprefix(STAGED).decode(),
        )

"""Ends the process after an error from which only a restart can recover."""

from typing import NoReturn

from twisted.logger import Logger

from nuntwist.server.process_setup import exit_now


def exit_after_log_failure(logger: Logger, reason: str) -> NoReturn:
    """Exit at once after a failed write to the log, because only recovery can determine which
    entries have reached the disk.
    """
    try:
        logger.critical(
            "the log could not be written, so this process exits; every acknowledged write is"
            " in the log. Check the disk, then start the node again: {reason}",
            reason=reason,
        )
    finally:
        exit_with_failure()


def exit_after_exception(logger: Logger, error: Exception) -> NoReturn:
    """Exit at once, because the data in memory may differ from the log."""
    try:
        if isinstance(error, MemoryError):
            logger.critical(
                "out of memory during a write, so this process exits; every acknowledged write"
                " is in the log. Give the node more memory or lower NUN_MAX_MEMORY, then start"
                " it again"
            )
        else:
            logger.failure(
                "an unexpected error has interrupted a write, so this process exits; every"
                " acknowledged write is in the log. Start the node again"
            )
    finally:
        # Logging may fail too when no memory is left.
        exit_with_failure()


def exit_with_failure() -> NoReturn:
    """End the process at once, with status 1."""
    exit_now(1)

"""Helpers that tests share. No module here contains a test or imports one."""

import logging


def _raise_again(record: logging.LogRecord) -> bool:
    raise AssertionError(record.getMessage())


# The client only logs an error in its bookkeeping, which would hide it from tests and simulations.
logging.getLogger("nuntwist.client.bookkeeping").addFilter(_raise_again)

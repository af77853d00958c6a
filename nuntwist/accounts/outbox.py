"""Sends e-mails in the background, so that a response does not reveal whether one was sent.

The queue is in memory. Every e-mail in it has passed the rate limits, which bound its length.
"""

from __future__ import annotations

import logging
from concurrent.futures import Future, ThreadPoolExecutor

from django.core.mail import EmailMessage

SENDING_THREADS = 4
_senders = ThreadPoolExecutor(SENDING_THREADS, thread_name_prefix="outbox")
_logger = logging.getLogger(__name__)


def send_later(message: EmailMessage) -> None:
    """Queue an e-mail. If it cannot be sent, that is logged, and it is not tried again."""

    def log_outcome(sending: Future[int]) -> None:
        if error := sending.exception():
            log_failure(error)

    _senders.submit(message.send).add_done_callback(log_outcome)


def log_failure(error: BaseException) -> None:
    """Tell the operator that a code was not sent."""
    _logger.error("A code was not sent: %r. If this repeats, check ACCOUNTS_MAIL.", error)


def close() -> None:
    """Wait until the queued e-mails are sent. Python does this by itself at a normal exit."""
    _senders.shutdown()

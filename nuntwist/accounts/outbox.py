"""Sends e-mails in the background, so that a response does not reveal whether one was sent.

The queue is in memory. Every e-mail in it has passed rate limits, which bound its length.
"""

import errno
import logging
from concurrent.futures import Future, ThreadPoolExecutor, wait

from django.conf import settings
from django.core.mail import EmailMessage

from nuntwist.accounts.config import MAIL_PORTS

SENDING_THREADS = 8
STOP_SECONDS = 4
"""How long a stop waits for queued e-mails. The process must exit before it is killed."""
ALTERNATIVE_PORT = 2525
"""Many mail services offer STARTTLS on this port too, because hosting providers seldom block it."""
_unsent: set[Future[int]] = set()
_senders = ThreadPoolExecutor(SENDING_THREADS, thread_name_prefix="outbox")
_logger = logging.getLogger(__name__)


def send_later(message: EmailMessage) -> None:
    """Queue an e-mail. If it cannot be sent, that is logged, and it is not tried again."""
    sending = _senders.submit(message.send)
    _unsent.add(sending)
    sending.add_done_callback(_finish)


def _finish(sending: Future[int]) -> None:
    _unsent.remove(sending)
    if not sending.cancelled() and (error := sending.exception()):
        log_failure(error)


def log_failure(error: BaseException) -> None:
    """Tell the operator that an e-mail was not sent."""
    advice = "If this repeats, check ACCOUNTS_MAIL."
    if _may_be_blocked(error):
        url = settings.CONFIG.mail
        port = url.port or MAIL_PORTS[url.scheme]
        advice += f" Your hosting provider may block port {port}."
        if port != ALTERNATIVE_PORT:
            advice += f" Try smtp+starttls://USER:PASSWORD@HOST:{ALTERNATIVE_PORT}."
    _logger.error("An e-mail was not sent: %r. %s", error, advice)


def _may_be_blocked(error: BaseException) -> bool:
    """Whether an error is one that a firewall causes by dropping packets."""
    # Only the error of the server's last address is raised. On a machine without IPv6, that error
    # hides the timeouts of the IPv4 addresses.
    if isinstance(error, OSError) and error.errno == errno.ENETUNREACH:
        return True
    # smtplib reports a timeout on an open connection as a disconnection.
    return isinstance(error, TimeoutError) or isinstance(error.__context__, TimeoutError)


def close() -> None:
    """Wait a short time for the queued e-mails, and then drop and log the rest."""
    late = wait(_unsent.copy(), STOP_SECONDS).not_done
    _senders.shutdown(wait=False, cancel_futures=True)
    if late:
        _logger.error("Codes not sent before the stop: %d. Their users must ask again.", len(late))

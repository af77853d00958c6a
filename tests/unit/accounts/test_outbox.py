"""What the server log advises when an e-mail was not sent."""

import errno
from urllib.parse import urlsplit

import pytest

from nuntwist.accounts import outbox
from tests.support.accounts_server import Server
from tests.support.accounts_server import server as server  # a fixture

ALTERNATIVE = " Try smtp+starttls://USER:PASSWORD@HOST:2525."


@pytest.mark.parametrize(
    ("url", "error", "ending"),
    [
        ("smtps://ann:hush@mail.test", TimeoutError(), f"port 465.{ALTERNATIVE}"),
        ("smtp+starttls://mail.test", OSError(errno.ENETUNREACH, ""), f"port 587.{ALTERNATIVE}"),
        ("smtp+starttls://mail.test:2525", TimeoutError(), "may block port 2525."),
        ("smtps://mail.test", ConnectionRefusedError(), "check ACCOUNTS_MAIL."),
        ("smtps://mail.test", ValueError(), "check ACCOUNTS_MAIL."),
    ],
)
def test_another_port_is_advised_only_if_this_one_may_be_blocked(
    server: Server, caplog: pytest.LogCaptureFixture, url: str, error: Exception, ending: str
) -> None:
    server.configure(mail=urlsplit(url))
    outbox.log_failure(error)
    (message,) = caplog.messages
    assert message.endswith(ending)
    assert "hush" not in message

"""A mail server that never responds, as behind a hosting provider's firewall."""

import socket
from urllib.parse import urlsplit

import pytest
from django.conf import settings

from tests.support.accounts_server import Browser, Server
from tests.support.accounts_server import server as server  # a fixture


@pytest.mark.parametrize("scheme", ["smtps", "smtp+starttls"])
def test_a_timeout_names_the_port_and_advises_another(
    server: Server, caplog: pytest.LogCaptureFixture, scheme: str
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        host, port = silent.getsockname()
        server.configure(mail=urlsplit(f"{scheme}://{host}:{port}"))
        encryption = {"use_ssl": scheme == "smtps", "use_tls": scheme != "smtps"}
        options = {"host": host, "port": port, "timeout": 0.05, **encryption}
        mailer = {"BACKEND": "nuntwist.accounts.smtp.SmtpBackend", "OPTIONS": options}
        server.monkeypatch.setattr(settings, "MAILERS", {"default": mailer})
        assert Browser("10.0.0.1").ask("ann@a.test").status_code == 503
    assert f"may block port {port}. Try smtp+starttls://USER:PASSWORD@HOST:2525." in caplog.text

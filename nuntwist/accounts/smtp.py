"""Django's backend for SMTP, which trusts the same authorities as the rest of nuntwist."""

import ssl
from functools import cached_property
from typing import override

from django.core.mail.backends.smtp import EmailBackend

from nuntwist.base.tls import client_context


class SmtpBackend(EmailBackend):
    """Sends e-mails to the server of ``ACCOUNTS_MAIL``."""

    @cached_property
    @override
    def ssl_context(self) -> ssl.SSLContext:
        """The context for ``smtps`` and ``smtp+starttls``."""
        return client_context()

"""Runs the accounts server: migrates its database, and serves HTTP behind a reverse proxy."""

import logging
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import Error
from waitress.channel import HTTPChannel
from waitress.server import create_server

from nuntwist.accounts import outbox
from nuntwist.accounts.config import (
    THREADS,
    AccountsStartError,
    AccountsUnreachable,
    require_sign_up,
)
from nuntwist.accounts.headers import ReducingParser
from nuntwist.accounts.static_files import serve_static_files
from nuntwist.base.addresses import join_address

# These modules can be imported only after Django is set up.
lazy from nuntwist.accounts import database, sessions
lazy from nuntwist.accounts.guards import limit_requests

CLEAN_SECONDS = 60
CHECK_SECONDS = 1
_logger = logging.getLogger(__name__)


def serve(
    on_ready: Callable[[], None],
    heartbeat: Callable[[], None] = lambda: None,
    listener: socket.socket | None = None,
    on_waiting: Callable[[], None] | None = None,
) -> None:
    """Serve until the process gets SIGINT or SIGTERM. The environment has the settings.

    :param on_ready: called when the server accepts connections.
    :param heartbeat: called every second from then on, so that a supervisor notices a freeze.
    :param listener: a listening socket to use instead of ``ACCOUNTS_ADDRESS``.
    :param on_waiting: if given, the start waits out an outage of PostgreSQL, and calls this after
        each attempt.
    :raises StartError: a setting is invalid, or the data or the address cannot be used.
    """
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    os.umask(0o077)
    os.environ["DJANGO_SETTINGS_MODULE"] = "nuntwist.accounts.settings"
    django = get_wsgi_application()
    _set_up_database(on_waiting)
    if not (settings.CONFIG.is_development or "ACCOUNTS_SIGN_UP" in os.environ):
        _logger.warning("Anybody can sign up, because ACCOUNTS_SIGN_UP is not set.")
    application = serve_static_files(limit_requests(django))
    server = _listen(application, settings.CONFIG.address, listener)
    print(f"The accounts server listens on {_address_of(server)}.", flush=True)
    threading.Thread(target=_clean_forever, daemon=True).start()
    if settings.SCHEMA is not None:
        # These need separate threads, because only the second ends a wait for a frozen server.
        _repeat(database.replace_broken_connections)
        _repeat(settings.SESSION_LOCKS.check_server)
    on_ready()
    # The heartbeat does not queue behind requests. Otherwise a flood could cause a restart, which
    # would also reset the rate limits.
    _repeat(heartbeat)
    server.run()
    outbox.close()
    if settings.SCHEMA is None:
        database.close_pool()


def _clean_forever() -> None:
    while True:
        try:
            sessions.delete_expired()
        except Error as error:
            _logger.error("Expired sessions were not deleted. %s", database.describe(error))
        database.release_connection()
        time.sleep(CLEAN_SECONDS)


def _set_up_database(on_waiting: Callable[[], None] | None) -> None:
    schema = settings.SCHEMA
    while True:
        try:
            if schema and not (settings.CONFIG.is_development or schema.exists()):
                require_sign_up(os.environ)
            database.set_up()
            return
        except AccountsUnreachable as error:
            if not (on_waiting and schema and schema.is_temporary(error)):
                raise
            _logger.warning("%s The accounts server keeps trying.", error)
            on_waiting()
        time.sleep(CHECK_SECONDS)


def _repeat(function: Callable[[], None]) -> None:
    """Call a function every ``CHECK_SECONDS``, in a new thread."""

    def run() -> None:
        while True:
            function()
            time.sleep(CHECK_SECONDS)

    threading.Thread(target=run, daemon=True).start()


def _listen(application: Any, address: str, listener: socket.socket | None) -> Any:
    # Waitress has no option for this, and creates a server for each address of a host name.
    HTTPChannel.parser_class = ReducingParser
    addresses = address.replace(",", " ")
    where: dict[str, Any] = {"listen": addresses} if listener is None else {"sockets": [listener]}
    try:
        return create_server(
            application,
            **where,
            threads=THREADS,
            connection_limit=900,
            # With the database's files, the descriptors can exceed the 1,024 that select allows.
            asyncore_use_poll=True,
            # Connections beyond this backlog, or beyond the kernel's own limit, are dropped.
            backlog=65_535,
            max_request_header_size=32 << 10,
            max_request_body_size=16 << 10,
            # Forwarding headers are trusted from any address, so only the proxy may have access to
            # this port.
            trusted_proxy="*",
            trusted_proxy_headers={"x-forwarded-for", "x-forwarded-host", "x-forwarded-proto"},
        )
    except OSError as error:
        raise AccountsStartError(f"Cannot listen on {address}: {error.strerror}.") from None
    except ValueError:
        raise AccountsStartError(
            "ACCOUNTS_ADDRESS must be HOST:PORT, such as 127.0.0.1:3020."
        ) from None


def _address_of(server: Any) -> str:
    # If the host name resolves to several addresses, waitress returns a different server class.
    if hasattr(server, "effective_listen"):
        host, port = server.effective_listen[0]
    else:
        host, port = server.effective_host, server.effective_port
    return join_address(host, port)

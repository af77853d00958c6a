"""Runs the accounts server: migrates its database, and serves HTTP behind a reverse proxy.

Several parsers of waitress, Django and Python take seconds for a crafted header, and no other
thread runs meanwhile. So the head of each request is first reduced to what this server uses.
"""

from __future__ import annotations

import logging
import os
import re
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
from waitress.parser import HTTPRequestParser, ParsingError
from waitress.server import create_server

from nuntwist.accounts import outbox
from nuntwist.accounts.config import THREADS, AccountsStartError, AccountsUnreachable

CLEAN_SECONDS = 60
CHECK_SECONDS = 1
MAX_HEADERS = 200
MAX_PATH_BYTES = 200
MAX_HEADER_BYTES = 500
"""The limit for the part of a header that this server uses, except for its cookies."""
_REQUEST_LINE = re.compile(rf"[A-Z]+ /[!->@-~]{{0,{MAX_PATH_BYTES - 1}}}(\?[!-~]*+)? HTTP/1\.[01]")
_HEADER_LINE = re.compile(r"([\w!#$%&'*+.^`|~-]++):([^\r\n]*+)", re.ASCII)
_UNCHANGED_HEADERS = (
    "connection",
    "content-length",
    "expect",
    "host",
    "origin",
    "transfer-encoding",
    "x-csrftoken",
    "x-forwarded-proto",
)
_OWN_COOKIE = re.compile(
    r""";[ ]*+ (
        (?:__Host-)?session=[a-z0-9]{32}
        | csrftoken=[A-Za-z0-9]{32}
        | (?:__Host-)?(?:guest|unverified-guests|messages)=[\w.:|-]{1,2048}+
    ) (?=[ ]*+;)""",
    re.ASCII | re.VERBOSE,
)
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
    application = get_wsgi_application()
    # These modules can be imported only after Django is set up.
    from nuntwist.accounts import database
    from nuntwist.accounts.guards import limit_requests

    _set_up_database(on_waiting)
    server = _listen(limit_requests(application), settings.CONFIG.address, listener)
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
    # The models can be imported only after Django is set up.
    from nuntwist.accounts import database, sessions

    cleaners = [sessions.delete_long_unfinished, sessions.delete_expired]
    while True:
        try:
            for clean in cleaners:
                clean()
            cleaners = [sessions.delete_expired]
        except Error as error:
            _logger.error("Expired sessions were not deleted. %s", database.describe(error))
        database.release_connection()
        time.sleep(CLEAN_SECONDS)


def _set_up_database(on_waiting: Callable[[], None] | None) -> None:
    from nuntwist.accounts import database

    while True:
        try:
            database.set_up()
            return
        except AccountsUnreachable as error:
            if not (on_waiting and settings.SCHEMA and settings.SCHEMA.is_temporary(error)):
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


def reduce_head(head: str) -> str:
    """Return the request line and the headers of a request, with only what this server uses.

    :raises ParsingError: the head is malformed, or exceeds a limit. Waitress then sends 400.
    """
    # Waitress replaces an oversized head with one that lacks the final empty line.
    request_line, *lines = head.removesuffix("\r\n").removesuffix("\r\n").split("\r\n")
    if not _REQUEST_LINE.fullmatch(request_line):
        raise ParsingError(f"A request needs HTTP/1.1, and a path of up to {MAX_PATH_BYTES} bytes.")
    if len(lines) > MAX_HEADERS:
        raise ParsingError(f"A request may have {MAX_HEADERS} headers.")
    headers: dict[str, list[str]] = {}
    for line in lines:
        # Skipping a malformed line could make the proxy and this server disagree about the body.
        header = _HEADER_LINE.fullmatch(line)
        if header is None:
            raise ParsingError("A header is malformed.")
        headers.setdefault(header[1].lower(), []).append(header[2].strip(" \t"))
    cookies = _own_cookies(";".join(headers.pop("cookie", [])))
    reduced = [request_line, f"cookie:{cookies}"]
    for name, values in headers.items():
        value = _used_part(name, ", ".join(values))
        if value is None:
            continue
        if len(value) > MAX_HEADER_BYTES:
            raise ParsingError(f"The header {name} may have {MAX_HEADER_BYTES} bytes.")
        reduced.append(f"{name}:{value}")
    return "\r\n".join(reduced) + "\r\n\r\n"


def _used_part(name: str, value: str) -> str | None:
    """Return the part of a header that this server uses; None if it does not use the header."""
    if name == "content-type":
        # Forms are always in UTF-8, but Django would use any codec that a parameter names.
        return value.partition(";")[0]
    if name in ("x-forwarded-for", "x-forwarded-host"):
        # The proxy has added the last entry, and the client may have sent the others.
        return value.rpartition(",")[2].lstrip(" \t")
    if name in ("referer", "user-agent"):
        # Only the referrer's origin is checked, and only the start of the user agent is stored.
        return value[:MAX_HEADER_BYTES]
    return value if name in _UNCHANGED_HEADERS else None


def _own_cookies(header: str) -> str:
    """Return a Cookie header with only the cookies that this server can have set. The values are
    checked too, because another program on the domain may use the same names."""
    cookies = _OWN_COOKIE.findall(f";{header};")
    # As in Django, the last cookie of a name counts.
    by_name = {cookie.partition("=")[0]: cookie for cookie in cookies}
    return "; ".join(by_name.values())


class ReducingParser(HTTPRequestParser):
    """The request parser of waitress, behind :func:`reduce_head`."""

    def parse_header(self, header_plus: bytes) -> None:
        """Parse the request line and the headers."""
        head = reduce_head(header_plus.decode("latin-1"))
        super().parse_header(head.encode("latin-1"))


def _listen(application: Any, address: str, listener: socket.socket | None) -> Any:
    # Waitress has no option for this, and creates a server for each address of a host name.
    HTTPChannel.parser_class = ReducingParser
    where: dict[str, Any] = {"listen": address} if listener is None else {"sockets": [listener]}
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
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

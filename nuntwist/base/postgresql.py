"""Connects to PostgreSQL, for the engine and for the accounts. This needs the extra
``postgres``."""

from __future__ import annotations

import hashlib
import re
from contextlib import suppress
from typing import Any, Final

import psycopg
from psycopg.conninfo import conninfo_to_dict

CONNECT_SECONDS: Final = 2
"""How long each host of the URL is tried, unless the URL has ``connect_timeout``."""
SERVER_KEEPALIVES: Final = """
SET tcp_user_timeout = '10s';
SET tcp_keepalives_idle = 5; SET tcp_keepalives_interval = 1; SET tcp_keepalives_count = 5
"""
"""With these statements, the server releases the locks of a client that has vanished."""
CLIENT_KEEPALIVES: Final = {
    "tcp_user_timeout": 10_000,
    "keepalives_idle": 5,
    "keepalives_interval": 1,
    "keepalives_count": 5,
}
"""With these parameters of libpq, a statement fails if its server has vanished."""
SHARED_SESSIONS: Final = (
    "a connection does not keep its session, as behind PgBouncer in transaction or statement mode;"
    " connect to the server itself, or set pool_mode = session"
)


def parse_url(url: str, variable: str) -> dict[str, Any]:
    """Return the parameters of libpq for a URL.

    :param variable: the setting that holds the URL, for the error.
    :raise ValueError: if the URL is invalid. The message omits the URL, which may hold a password.
    """
    with suppress(psycopg.Error, ValueError):
        given: dict[str, Any] = conninfo_to_dict(url)
        # If a password has an unencoded special character, libpq parses part of it as the host,
        # database, port or user. Reject such a URL, because error messages show these fields.
        shown = "{host}{dbname}".format_map({"host": "", "dbname": ""} | given)
        ports = given.get("port", "")
        user = given.get("user", "")
        if "@" not in shown and "?" not in user and re.fullmatch(r"[\d,]*", ports):
            defaults = {"connect_timeout": CONNECT_SECONDS, "application_name": "nuntwist"}
            return defaults | given | {"target_session_attrs": "primary"}
    raise ValueError(
        f"{variable} is not a valid URL of PostgreSQL. Percent-encode the special characters of a "
        "password."
    )


def connect(parameters: dict[str, Any]) -> psycopg.Connection[Any]:
    """Open a connection in autocommit mode, on which each side notices if the other vanishes.

    :raise psycopg.Error: if that fails.
    """
    connection = psycopg.connect(autocommit=True, **CLIENT_KEEPALIVES | parameters)
    try:
        connection.execute(SERVER_KEEPALIVES)
    except psycopg.Error:
        connection.close()
        raise
    return connection


def explain(error: BaseException, parameters: dict[str, Any]) -> str:
    """Describe an error in one line, without passwords and without the content of rows."""
    primary = error.diag.message_primary if isinstance(error, psycopg.Error) else None
    text = primary or str(error)
    for secret in ("password", "sslpassword"):
        if parameters.get(secret):
            text = text.replace(parameters[secret], "***")
    return " ".join(text.split())


def lock_number(*names: str) -> int:
    """Return the number of the advisory lock that some names identify."""
    digest = hashlib.sha256(repr(names).encode()).digest()
    return int.from_bytes(digest[:8], signed=True)

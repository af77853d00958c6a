"""Connects to PostgreSQL, for the engine and for the accounts. This needs the extra ``postgres``.

libpq chooses a host only when it connects, and has no timeout for a statement. After a failover, a
connection would therefore stay with a server that is frozen or read-only.
:class:`PostgresConnector` interrupts such connections, so that their users connect again.
"""

import hashlib
import os
import re
import socket
import ssl
import threading
import time
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, override

import psycopg
from psycopg.conninfo import conninfo_to_dict
from psycopg.errors import ConnectionTimeout

from nuntwist.base.manual import manual

RESPONSE_SECONDS: Final = 5.0
"""The timeout of the statements that set up or check a connection."""
CONNECT_SECONDS: Final = 2
"""How long each host of the URL is tried, unless the URL has ``connect_timeout``."""
RETURN_SECONDS: Final = 3600.0
"""For this long after a move to another address, that move may turn out to be a mistake."""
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
BUNDLE_NAMES: Final = ("ca-certificates.crt", "ca-bundle.crt")
"""The names that Debian and Red Hat give to the file with all trusted certificate authorities."""
SHARED_SESSIONS: Final = (
    "a connection does not keep its session, as behind PgBouncer in transaction or statement mode;"
    " connect to the server itself, or set pool_mode = session"
)
NO_RESPONSE: Final = (
    "it does not respond, waits for its standby, or is a pooler without a free connection"
)
MORE_CONNECTIONS: Final = "Allow more connections in PostgreSQL, or use fewer; see " + manual(
    "operations/instances.md", "Connections"
)
# libpq reports no SQLSTATE for a failed connection attempt, so only the text identifies the cause.
_NO_FREE_CONNECTION: Final = re.compile(
    "too many (clients|connections)|remaining connection slots|no more connections allowed"
)
_SERVER_STATE: Final = """
SELECT extract(epoch FROM pg_postmaster_start_time()),
    current_setting('transaction_read_only')::bool
"""


def _parse_url(url: str, variable: str) -> dict[str, Any]:
    """Return the parameters of libpq for a URL, or raise ValueError."""
    with suppress(psycopg.Error, ValueError):
        given: dict[str, Any] = conninfo_to_dict(url)
        # If a password has an unencoded special character, libpq parses part of it as the host,
        # database, port or user. Reject such a URL, because error messages show these fields.
        shown = "{host}{dbname}".format_map({"host": "", "dbname": ""} | given)
        ports = given.get("port", "")
        user = given.get("user", "")
        if "@" not in shown and "?" not in user and re.fullmatch(r"[\d,]*", ports):
            defaults = {"connect_timeout": CONNECT_SECONDS, "application_name": "nuntwist"}
            return CLIENT_KEEPALIVES | defaults | given | _system_authorities(given)
    raise ValueError(
        f"{variable} is not a valid URL of PostgreSQL. Percent-encode the special characters of a "
        "password."
    )


def _system_authorities(given: dict[str, Any]) -> dict[str, str]:
    """Return the parameters that replace ``sslrootcert=system``, if that is in effect. The OpenSSL
    in psycopg's wheel would look for the authorities in a directory that does not exist."""
    # That OpenSSL does read a directory which the operator has named.
    if os.environ.get("SSL_CERT_DIR") or not _trusts_system(given):
        return {}
    # With "system", libpq defaults to this mode and refuses any other. With a file, it would accept
    # a weaker mode, and so the certificate of anybody's domain.
    mode = given.get("sslmode", os.environ.get("PGSSLMODE", "verify-full"))
    file = _authorities_file()
    if mode != "verify-full" or file is None:
        return {}
    return {"sslrootcert": file, "sslmode": mode}


def _trusts_system(given: dict[str, Any]) -> bool:
    """Whether the URL, or else the environment, sets ``sslrootcert=system``."""
    # A service in the URL overrides the environment, and may name a private authority.
    if "sslrootcert" in given or "service" in given:
        return given.get("sslrootcert") == "system"
    defaults = {option.keyword: option.val for option in psycopg.pq.Conninfo.get_defaults()}
    return defaults[b"sslrootcert"] == b"system"


def _authorities_file() -> str | None:
    """Return the file with the certificate authorities that Python trusts, if there is one."""
    paths = ssl.get_default_verify_paths()
    if paths.cafile or not paths.capath:
        return paths.cafile
    # A portable build of Python may find only the system's directory.
    bundles = (Path(paths.capath, name) for name in BUNDLE_NAMES)
    return next((str(bundle) for bundle in bundles if bundle.is_file()), None)


class PostgresConnection(psycopg.Connection[Any]):
    """A connection that another thread can interrupt.

    :ivar server: the time at which its server has started. Unlike the address, that changes with
        every failover, also behind a proxy.
    :ivar is_writable: whether the server accepted writes at the last :meth:`read_server_state`.
    """

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.server: object = None
        self.is_writable = False
        # With a duplicate of libpq's socket, ``interrupt`` never uses a closed descriptor.
        self._socket = socket.socket(fileno=os.dup(self.fileno()))
        self._socket_lock = threading.Lock()
        weakref.finalize(self, self._socket.close)

    def read_server_state(self) -> None:
        """Update ``server`` and ``is_writable``, or raise psycopg.Error."""
        with self.limited():
            ((self.server, is_read_only),) = self.execute(_SERVER_STATE, prepare=False)
        self.is_writable = not is_read_only

    def has_ended(self) -> bool:
        """Whether an idle connection is closed. A server sends nothing on such a connection unless
        it is closing it, so any readable data counts as closed."""
        with self._socket_lock:
            try:
                self._socket.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
            except OSError as error:
                return not isinstance(error, BlockingIOError)
        return True

    @contextmanager
    def limited(self) -> Iterator[None]:
        """Interrupt the statements of a ``with`` block after ``RESPONSE_SECONDS``.

        :raise psycopg.errors.ConnectionTimeout: if they were interrupted for that reason.
        """
        deadline = time.monotonic() + RESPONSE_SECONDS
        timer = threading.Timer(RESPONSE_SECONDS, self.interrupt)
        timer.daemon = True
        timer.start()
        try:
            yield
        except psycopg.OperationalError:
            if time.monotonic() >= deadline:
                raise ConnectionTimeout(NO_RESPONSE) from None
            raise
        finally:
            timer.cancel()

    def interrupt(self) -> None:
        """Make all statements fail in this process, without cancelling one in the server."""
        with self._socket_lock, suppress(OSError), self._socket:
            self._socket.shutdown(socket.SHUT_RDWR)

    @override
    def close(self) -> None:
        super().close()
        self.interrupt()


class PostgresConnector:
    """Opens connections for a URL, and keeps them all on the server that accepts writes.

    Any thread may use it. Its methods block.

    :param variable: the setting that holds the URL, for the error.
    :ivar parameters: the parameters of libpq. The host that has last accepted writes is the first.
    :raise ValueError: if the URL is invalid. The message omits the URL, which may hold a password.
    """

    def __init__(self, url: str, variable: str) -> None:
        self.parameters = _parse_url(url, variable)
        self._connections: weakref.WeakSet[PostgresConnection] = weakref.WeakSet()
        self._lock = threading.Lock()
        self._writable_server: object = None  # The server that has last accepted writes.
        self._writable_address = ""  # The IP address of that server.
        self._follows_name_until = 0.0

    def connect(self, **options: Any) -> PostgresConnection:
        """Open a connection in autocommit mode, on which each side notices if the other vanishes.
        It may be read-only if no host accepts writes.

        :param options: further arguments of ``psycopg.connect``.
        :raise psycopg.Error: if that fails.
        """
        connection = self._open("primary", options)
        if connection.is_writable:
            return connection
        try:
            writable = self._open("read-write", options)
        except psycopg.Error:
            if self._may_read_from(connection):
                return connection
            connection.close()
            raise
        connection.close()
        return writable

    def _may_read_from(self, read_only: PostgresConnection) -> bool:
        """Whether a read-only server has no known successor, as when its disk is full. A former
        primary would serve old data, such as sessions that have ended since."""
        if self._writable_server is None:
            return not self.has_several_hosts(read_only)
        return read_only.server == self._writable_server

    def has_several_hosts(self, connection: psycopg.Connection[Any]) -> bool:
        """Whether the URL lists several hosts, or else the environment or a service file does."""
        used = connection.info.get_parameters()
        return any(
            "," in self.parameters.get(key, os.environ.get(variable, "")) + used.get(key, "")
            for key, variable in (("host", "PGHOST"), ("hostaddr", "PGHOSTADDR"))
        )

    def check(self, connection: PostgresConnection, may_be_stale: bool = False) -> None:
        """Interrupt all connections to the server of this one, if that server does not respond, or
        if another one accepts the writes now. Call this about once a second.

        :param may_be_stale: whether to leave even a writable server if the URL leads to another.
        :raise psycopg.Error: if the connection has failed.
        """
        try:
            connection.read_server_state()
        except ConnectionTimeout:
            for other in self._all_connections():
                if other.server == connection.server:
                    other.interrupt()
            raise
        if connection.is_writable and not may_be_stale:
            self._leave_other_servers(connection)
        else:
            with suppress(psycopg.Error):
                self._open("read-write", {}).close()

    def has_name_moved_again(self, connection: PostgresConnection) -> bool:
        """Whether this connector has lately moved to a server at another address, and the host name
        has changed again. Without the first condition, a name that is wrong for a moment would draw
        working connections away from the right server."""
        used = connection.info
        if time.monotonic() >= self._follows_name_until or not used.hostaddr:
            return False
        try:
            found = socket.getaddrinfo(used.host, used.port, type=socket.SOCK_STREAM)
        except OSError:
            return False
        return all(address[0] != used.hostaddr for *_, address in found)

    def explain(self, error: BaseException) -> str:
        """Describe an error in one line, without passwords and without the content of rows."""
        primary = error.diag.message_primary if isinstance(error, psycopg.Error) else None
        text = primary or str(error)
        for secret in ("password", "sslpassword"):
            if self.parameters.get(secret):
                text = text.replace(self.parameters[secret], "***")
        text = " ".join(text.split())
        if _NO_FREE_CONNECTION.search(text):
            return f"it has no free connection ({text}). {MORE_CONNECTIONS}"
        return text

    def _open(self, target: str, options: dict[str, Any]) -> PostgresConnection:
        required = {"autocommit": True, "target_session_attrs": target}
        connection = PostgresConnection.connect(**self.parameters | options | required)
        try:
            with connection.limited():
                connection.execute(SERVER_KEEPALIVES)
            connection.read_server_state()
        except psycopg.Error:
            connection.close()
            raise
        if connection.is_writable:
            # Otherwise each new connection would wait for the timeout of a lost first host.
            self.parameters = with_host_first(self.parameters, connection.info)
            self._leave_other_servers(connection)
        with self._lock:
            self._connections.add(connection)
        return connection

    def _all_connections(self) -> list[PostgresConnection]:
        with self._lock:
            return list(self._connections)

    def _leave_other_servers(self, connection: PostgresConnection) -> None:
        address = connection.info.hostaddr
        is_other = self._writable_server not in (None, connection.server)
        if is_other and address != self._writable_address:
            self._follows_name_until = time.monotonic() + RETURN_SECONDS
        self._writable_address = address
        self._writable_server = connection.server
        for other in self._all_connections():
            if other.server != connection.server:
                other.interrupt()


def with_host_first(parameters: dict[str, Any], used: psycopg.ConnectionInfo) -> dict[str, Any]:
    """Return the parameters with their lists of hosts and ports rotated to the used host."""
    wanted = {"host": used.host, "hostaddr": used.hostaddr, "port": str(used.port)}
    lists = {key: parameters[key].split(",") for key in wanted if "," in parameters.get(key, "")}
    for place in range(min(map(len, lists.values()), default=0)):
        # An empty item stands for the default.
        if all(items[place] in (wanted[key], "") for key, items in lists.items()):
            rotated = {key: ",".join(items[place:] + items[:place]) for key, items in lists.items()}
            return parameters | rotated
    return parameters


def lacks_connections(error: BaseException) -> bool:
    """Whether PostgreSQL or PgBouncer may have reached its limit of connections. With a full pool,
    PgBouncer accepts the login, and holds the first statement."""
    text = str(error)
    return NO_RESPONSE in text or _NO_FREE_CONNECTION.search(text) is not None


def lock_number(*names: str) -> int:
    """Return the number of the advisory lock that some names identify."""
    digest = hashlib.sha256(repr(names).encode()).digest()
    return int.from_bytes(digest[:8], signed=True)

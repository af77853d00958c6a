"""Reads and checks the environment variables of the accounts server, and opens its directory.

This module does not import Django. docs/reference/accounts.md lists the variables.
"""

import math
import os
import re
import secrets
import sys
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass, field
from email.errors import MessageError
from email.utils import unquote
from ipaddress import ip_address
from pathlib import Path
from typing import override
from urllib.parse import SplitResult, urlsplit
lazy from email.headerregistry import Address

from nuntwist.accounts.sign_up import SignUpPolicy
from nuntwist.base.addresses import has_credentials, is_postgresql
from nuntwist.base.flushing import sync_directory, write_then_rename
from nuntwist.base.quotes import ONLY_QUOTES, QUOTED_PATH, is_only_quotes, is_quoted_path
from nuntwist.base.service_links import is_service_link
from nuntwist.errors import NodeError

WORKING_THREADS = 32
MAX_QUEUED = 40
"""How many requests may queue for their turn at an external service, and how many for the hashing
of a password. Each occupies a thread."""
THREADS = WORKING_THREADS + 2 * MAX_QUEUED
POOL_SIZE = 2
"""With this default, four instances fit into the 22 connections of a small managed PostgreSQL."""
MALLOC_VARIABLES = {"GLIBC_TUNABLES": "glibc.malloc.arena_max=1:glibc.malloc.tcache_count=0"}
"""Makes all threads share their freed memory. With glibc's arenas and per-thread caches, the server
keeps up to 35 MiB more after a burst. glibc reads the variable only when a program starts."""
READY = b"r"
"""What the server sends to its node every second, once it accepts requests."""
WAITING = b"w"
"""What it sends before that, while it waits for PostgreSQL."""
SQLITE_FILE = "accounts.sqlite3"
SECRET_FILE = "secret"
DATA_FILES = (SECRET_FILE, SQLITE_FILE)
PENDING = "restored"
"""The folder in ``ACCOUNTS_DATA`` with restored accounts that ``nun-db serve`` must switch to."""
LOOPBACK_NAMES = ("localhost", "127.0.0.1", "[::1]")
MAIL_PORTS = {"smtp": 25, "smtps": 465, "smtp+starttls": 587}
VARIABLES = (
    "ACCOUNTS_ADDRESS",
    "ACCOUNTS_DATA",
    "ACCOUNTS_DATABASE",
    "ACCOUNTS_GITHUB_ID",
    "ACCOUNTS_GITHUB_SECRET",
    "ACCOUNTS_GITHUB_URL",
    "ACCOUNTS_GOOGLE_ID",
    "ACCOUNTS_GOOGLE_SECRET",
    "ACCOUNTS_GUESTS_AN_HOUR",
    "ACCOUNTS_MAIL",
    "ACCOUNTS_MAILS_A_DAY",
    "ACCOUNTS_NODE",
    "ACCOUNTS_ORIGIN",
    "ACCOUNTS_PASSWORDS",
    "ACCOUNTS_POSTGRES_POOL",
    "ACCOUNTS_POSTGRES_URL",
    "ACCOUNTS_SENDER",
    "ACCOUNTS_SIGN_UP",
    "ACCOUNTS_TOKEN_SECONDS",
)


class AccountsStartError(NodeError):
    """The accounts server cannot start; the message is one sentence for the operator."""


class AccountsUnreachable(AccountsStartError):
    """A connection to the database of the accounts cannot be opened, or has failed."""


@dataclass(frozen=True)
class PostgresLocation:
    """Where accounts are in PostgreSQL.

    :ivar variable: the setting that holds the URL, for messages.
    """

    url: str = field(repr=False)
    schema: str
    variable: str

    @override
    def __str__(self) -> str:
        return f"the schema {self.schema} in PostgreSQL"


@dataclass(frozen=True)
class Config:
    """The settings of the accounts server."""

    origin: str
    host: str
    """The origin's host, with brackets if it is an IPv6 address."""
    address: str
    store: Path | PostgresLocation
    """The directory with the SQLite file and the secret, or the place of both in PostgreSQL."""
    pool_size: int
    app: Path | None
    node_url: str
    database: str
    sender: str
    mail: SplitResult | None = field(repr=False)
    """The URL of the mail server, or None if the codes are printed."""
    clients: dict[str, dict[str, str]] = field(repr=False)
    """The OAuth client id and secret for each enabled sign-in provider (GitHub or Google)."""
    github_url: str | None
    guests_an_hour: int
    mails_a_day: int
    passwords: bool
    sign_up: SignUpPolicy
    token_seconds: int

    @property
    def is_development(self) -> bool:
        """Whether this is a development setup: the application's origin is a loopback address
        without TLS."""
        return self.origin.startswith("http:") and self.host in LOOPBACK_NAMES


def read(environ: Mapping[str, str]) -> Config:
    """Return the settings in an environment. An empty variable counts as missing, except for
    ``ACCOUNTS_SIGN_UP``.

    :raises StartError: a variable is unknown, missing or invalid.
    """
    for name, value in environ.items():
        is_unknown = name.startswith("ACCOUNTS_") and name not in VARIABLES
        if is_unknown and value and not is_service_link(name, value):
            raise AccountsStartError(
                f"{name} is not a setting; the settings are {', '.join(VARIABLES)}."
            )
        if name in VARIABLES and name != "ACCOUNTS_DATA" and is_only_quotes(value):
            raise AccountsStartError(f"{name} is {value}: {ONLY_QUOTES}.")
    given = {name: value for name, value in environ.items() if value}
    origin, host = _origin(given)
    for name in ("ACCOUNTS_NODE", "ACCOUNTS_GITHUB_URL"):
        if has_credentials(given.get(name, "")):
            raise AccountsStartError(f"{name} must not contain a user or a password.")
    node_url = given.get("ACCOUNTS_NODE", "http://127.0.0.1:3013").rstrip("/")
    if _url(node_url, "http", "https") is None:
        raise AccountsStartError("ACCOUNTS_NODE must be a URL, such as http://127.0.0.1:3013.")
    return Config(
        origin=origin,
        host=host,
        address=given.get("ACCOUNTS_ADDRESS", "127.0.0.1:3020"),
        store=_store(given),
        pool_size=_count(given, "ACCOUNTS_POSTGRES_POOL", POOL_SIZE, least=1),
        app=Path(given["NUN_APP"]) if "NUN_APP" in given else None,
        node_url=node_url,
        database=given.get("ACCOUNTS_DATABASE") or given.get("NUN_APP_DB", "app"),
        sender=_sender(given, host),
        mail=_mail(given),
        clients=_clients(given),
        github_url=given.get("ACCOUNTS_GITHUB_URL"),
        guests_an_hour=_count(given, "ACCOUNTS_GUESTS_AN_HOUR", 2000, least=0),
        # The minimum is 20, because the hourly limit for one client is a twentieth of this number,
        # and must not be 0.
        mails_a_day=_count(given, "ACCOUNTS_MAILS_A_DAY", 2000, least=20),
        passwords=_is_on(given, "ACCOUNTS_PASSWORDS"),
        sign_up=sign_up_policy(environ),
        token_seconds=_count(given, "ACCOUNTS_TOKEN_SECONDS", 300, least=30, most=3600),
    )


def postgres_location(environ: Mapping[str, str]) -> PostgresLocation | None:
    """Return where an environment keeps its accounts in PostgreSQL; None if it does not.

    :raises AccountsStartError: a variable is invalid.
    """
    variable = "ACCOUNTS_POSTGRES_URL"
    if not environ.get(variable):
        variable = "NUN_OPLOG"
        if not is_postgresql(environ.get(variable, "")) or has_own_directory(environ):
            return None
    elif not is_postgresql(environ[variable]):
        raise AccountsStartError(f"{variable} must be a URL such as postgresql://USER@HOST/NAME.")
    set_name = environ.get("NUN_SET_NAME") or "nuntwist"
    if not re.fullmatch(r"[a-z][a-z0-9_]{0,31}", set_name):
        raise AccountsStartError(
            "NUN_SET_NAME must be up to 32 lower-case letters, digits and _, a letter first."
        )
    return PostgresLocation(environ[variable], f"nuntwist_accounts_{set_name}", variable)


def has_own_directory(environ: Mapping[str, str]) -> bool:
    """Whether ``ACCOUNTS_DATA`` asks for SQLite. Older images set it to the default of
    ``nun-db serve``, which asks for nothing unless accounts are there."""
    directory = environ.get("ACCOUNTS_DATA")
    if not directory:
        return False
    node_data = environ.get("NUN_DBS_DIR")
    is_default = node_data and Path(directory).resolve() == Path(node_data, "accounts").resolve()
    return not is_default or os.path.exists(Path(directory, SQLITE_FILE))


def _store(given: Mapping[str, str]) -> Path | PostgresLocation:
    location = postgres_location(given)
    if location is None:
        if "ACCOUNTS_POSTGRES_POOL" in given:
            raise AccountsStartError(
                "Unset ACCOUNTS_POSTGRES_POOL: the accounts are not in PostgreSQL."
            )
        meaning = "the directory for the accounts, or ACCOUNTS_POSTGRES_URL"
        return data_path(_required(given, "ACCOUNTS_DATA", meaning))
    if has_own_directory(given):
        raise AccountsStartError(
            "ACCOUNTS_DATA and ACCOUNTS_POSTGRES_URL are both set: unset the one that you do not"
            " mean. To move accounts, use nun-db accounts backup and restore."
        )
    return location


def data_path(value: str) -> Path:
    """Return the directory that a value of ``ACCOUNTS_DATA`` names, or raise AccountsStartError."""
    if is_quoted_path(value):
        raise AccountsStartError(f"ACCOUNTS_DATA is {value!r}: {QUOTED_PATH}.")
    return Path(value)


def open_data(directory: Path) -> str:
    """Create the data directory and its secret if they are missing, and return the secret.

    :raises StartError: the directory cannot be written, or the secret cannot be read.
    """
    path = directory / SECRET_FILE
    try:
        missing = [folder for folder in path.parents if not folder.exists()]
        directory.mkdir(parents=True, exist_ok=True)
        for folder in missing:
            sync_directory(folder.parent)
        tempfile.TemporaryFile(dir=directory).close()
        if not path.exists():
            _create_secret(path)
        elif not path.read_bytes().strip(b"\0"):
            # Releases up to 2.0.0 did not flush the file, so a power cut left nothing or zeros.
            _create_secret(path)
            print(
                f"Warning: {path} was empty, so a new secret was created. Users must sign in"
                " again, unless you restore that file from a backup.",
                file=sys.stderr,
            )
        return path.read_text(errors="replace")
    except OSError as error:
        raise AccountsStartError(
            f"Cannot use {directory} as ACCOUNTS_DATA: {error.strerror}."
        ) from None


def _create_secret(path: Path) -> None:
    draft = path.with_suffix(".new")
    draft.unlink(missing_ok=True)
    with write_then_rename(draft, lambda: path) as file:
        file.write(secrets.token_hex(32).encode())
    sync_directory(path.parent)


def _required(given: Mapping[str, str], name: str, meaning: str) -> str:
    if name not in given:
        raise AccountsStartError(f"Set {name} to {meaning}.")
    return given[name]


def _sender(given: Mapping[str, str], host: str) -> str:
    """Return the sender of all mail. Its name is quoted if necessary, because Django would
    otherwise refuse each e-mail from a name with a period or a comma."""
    if "ACCOUNTS_SENDER" not in given:
        return f"accounts@{host}"
    text = given["ACCOUNTS_SENDER"].strip()
    name, _, address = text.removesuffix(">").rpartition("<")
    try:
        return str(Address(unquote(name.strip()), addr_spec=address))
    # The parser raises IndexError if the address ends too early.
    except ValueError, MessageError, IndexError:
        raise AccountsStartError(
            "ACCOUNTS_SENDER must be one address, such as accounts@example.com, or a name and an"
            " address, such as Notes <accounts@example.com>."
        ) from None


def _url(text: str, *schemes: str) -> SplitResult | None:
    """Return the parts of a URL, or None unless it has a host and one of the schemes."""
    try:
        url = urlsplit(text)
        is_valid = url.scheme in schemes and url.hostname and url.port != 0
    except ValueError:
        return None
    return url if is_valid else None


def _origin(given: Mapping[str, str]) -> tuple[str, str]:
    """Return the origin and its host."""
    meaning = "the origin of your pages, such as https://app.example.com"
    origin = _required(given, "ACCOUNTS_ORIGIN", meaning).rstrip("/")
    url = _url(origin, "http", "https")
    if url is None or origin != f"{url.scheme}://{url.netloc}" or "@" in origin:
        raise AccountsStartError(f"ACCOUNTS_ORIGIN must be {meaning}.")
    host = url.hostname or ""
    return origin, f"[{host}]" if ":" in host else host


def ehlo_name(host: str) -> str:
    """Return a host as SMTP's greeting needs it: a domain in ASCII, or an address literal."""
    try:
        address = ip_address(host.strip("[]"))
    except ValueError:
        return host if host.isascii() else host.encode("idna").decode()
    return f"[IPv6:{address}]" if address.version == 6 else f"[{address}]"


def _mail(given: Mapping[str, str]) -> SplitResult | None:
    meaning = "print, or a URL such as smtp+starttls://USER:PASSWORD@HOST"
    text = _required(given, "ACCOUNTS_MAIL", meaning)
    if text == "print":
        return None
    url = _url(text, *MAIL_PORTS)
    # An unencoded "/", "?" or "#" would turn the user and the password into a host and a port.
    if url is None or "@" in url.path + url.query + url.fragment:
        raise AccountsStartError(
            f"ACCOUNTS_MAIL must be {meaning}. Percent-encode the special characters of a password."
        )
    return url


def _clients(given: Mapping[str, str]) -> dict[str, dict[str, str]]:
    clients = {}
    for provider in ("github", "google"):
        prefix = f"ACCOUNTS_{provider.upper()}_"
        if f"{prefix}ID" in given or f"{prefix}URL" in given:
            clients[provider] = {
                "client_id": _required(given, f"{prefix}ID", "the id of your OAuth client"),
                "secret": _required(given, f"{prefix}SECRET", "the secret of your OAuth client"),
            }
    return clients


def has_accounts(directory: Path) -> bool:
    """Whether a server or a restore has created the accounts in a directory."""
    return os.path.isfile(directory / SECRET_FILE)


def require_sign_up(environ: Mapping[str, str]) -> None:
    """Raise AccountsStartError unless the operator has said who may sign up.

    Call this before production creates its accounts. It never sees the ``.env`` in which a
    developer may have limited sign-up, so the default would admit outsiders unnoticed.
    """
    if "ACCOUNTS_SIGN_UP" not in environ:
        raise AccountsStartError(
            "Set ACCOUNTS_SIGN_UP to say who may create an account: open, closed, or domains such"
            " as example.edu,staff.example.edu."
        )


def sign_up_policy(environ: Mapping[str, str]) -> SignUpPolicy:
    """Return the value of ``ACCOUNTS_SIGN_UP``, or raise AccountsStartError."""
    # An empty value is refused, because a list of domains that got lost must not admit everybody.
    try:
        return SignUpPolicy.parse(environ.get("ACCOUNTS_SIGN_UP", "open"))
    except ValueError as error:
        raise AccountsStartError(
            "ACCOUNTS_SIGN_UP must be open, closed, or exact domains such as"
            f" example.edu,staff.example.edu; {error}."
        ) from None


def _is_on(given: Mapping[str, str], name: str) -> bool:
    text = given.get(name, "off")
    if text not in ("on", "off"):
        raise AccountsStartError(f"{name} must be on or off.")
    return text == "on"


def _count(
    given: Mapping[str, str], name: str, default: int, *, least: int, most: float = math.inf
) -> int:
    text = given.get(name, str(default))
    if not text.isdecimal() or not least <= float(text) <= most:
        bounds = f"of at least {least}" if most == math.inf else f"from {least} to {most}"
        raise AccountsStartError(f"{name} must be a whole number {bounds}.")
    return int(text)

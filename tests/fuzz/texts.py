"""Fuzz targets for addresses, settings, stored secrets and the texts that the CLI parses."""

import hashlib
import io
import math
import re
from typing import Any

from waitress.adjustments import Adjustments

from nuntwist.accounts.headers import MAX_HEADER_BYTES, ReducingParser
from nuntwist.accounts.user_file import UserFile, UserFileError, read_users
from nuntwist.base.addresses import (
    client_endpoint,
    host_and_port,
    is_local,
    parse_listeners,
    parse_peer,
    split_endpoint,
)
from nuntwist.cli import classic_client
from nuntwist.cli.backups import archive_transfer
from nuntwist.cli.backups.import_data import _Copy
from nuntwist.cli.classic_client import RemoteNode, first_line
from nuntwist.cli.exec import is_error, parts_of, quoted
from nuntwist.cli.output import CliError
from nuntwist.config import SETTINGS, make_config
from nuntwist.errors import ConfigError
from nuntwist.model.access.tokens import secrets
from nuntwist.model.access.tokens.login_throttle import address_of
from nuntwist.model.access.tokens.user_ids import escaped
from tests.fuzz.target import put, tried

SHORT = 2_000


def users(data: bytes) -> None:
    """Check that a line has either a user or an error, and that a node would not change any id."""
    file = tried(UserFileError, read_users, io.BytesIO(data)) or UserFile()
    for user in file.users:
        assert user.line not in file.errors
        assert escaped(user.id) == user.id


def accounts_head(data: bytes) -> None:
    """Check that Django gets no long header, no quoted cookie and no parameter of a media type."""
    parser = ReducingParser(Adjustments())
    parser.received(data)
    headers = dict(parser.headers)
    assert '"' not in headers.pop("COOKIE", "")
    assert ";" not in headers.get("CONTENT_TYPE", "")
    assert all(len(value) <= MAX_HEADER_BYTES for value in headers.values())


def address(data: bytes) -> None:
    """Check that listen and peer addresses are either rejected or yield usable endpoints."""
    text = data.decode("utf-8", "replace")
    for endpoint in tried(ValueError, parse_listeners, text) or ():
        arguments, _ = split_endpoint(endpoint)
        assert arguments
        is_local(endpoint)
        host_and_port(endpoint)
    found = tried(ValueError, parse_peer, text)
    if found is not None:
        assert parse_peer(found) == found == found.strip()
        split_endpoint(client_endpoint(found, 5))
    address_of(text)


def setting(data: bytes) -> None:
    """Parse the input as ``NAME=VALUE``. The setting must be rejected or have a sensible value."""
    name, _, text = data.decode("utf-8", "replace").partition("=")
    for one in SETTINGS:
        if one.variable == name:
            value = tried(ValueError, one.read, text)
            assert not isinstance(value, float) or (math.isfinite(value) and value > 0)
            assert not isinstance(value, int | float) or len(text) <= 40
    given = {name: text, "NUN_USER": "a", "NUN_PWD": "b"}
    tried(ConfigError, make_config, {}, given)


def secret(data: bytes) -> None:
    """Check a token against a stored hash, which an attacker could supply in an archive.

    A malformed hash must fail the check, and no hash may make scrypt exceed the cost limit.
    """
    asked: list[int] = []

    def derive(secret: bytes, **costs: Any) -> bytes:
        asked.append(costs["n"])
        assert costs["n"] <= 1 << secrets.HIGHEST_COST
        assert (costs["r"], costs["p"]) == (8, 1)
        return hashlib.sha256(secret + costs["salt"]).digest()

    with put(secrets, hashlib=_Hashing(derive)):
        assert secrets.check_secret(b"token", data) in (False, True)
        assert secrets.unseal(data, b"token") is None
    if asked:
        assert re.match(rb"\$(scrypt|sealed)\$ln=[0-9]{1,2},r=8,p=1\$", data)
    else:
        assert not secrets.check_secret(b"token", data)


class _Hashing:
    """A stand-in for ``hashlib`` that provides only ``scrypt``."""

    def __init__(self, scrypt: Any) -> None:
        self.scrypt = scrypt


def response(data: bytes) -> None:
    """Check that the CLI handles any server response without raising anything but ``CliError``."""
    text = data.decode("utf-8", "replace")
    for part in parts_of(text):
        is_error(part)
    assert quoted(text).isprintable()
    assert first_line(text).isprintable()
    node = RemoteNode("http://x", "", "", None, 1.0)
    for ask in (
        node.databases,
        lambda: list(archive_transfer._pieces(node, "1")),
        lambda: archive_transfer._send_pieces(node, "1", b"x"),
        lambda: archive_transfer._commit(node, "1"),
        lambda: _Copy(node, "d", "t").read(None),
    ):
        responses = [(200, data)]

        def exchange(
            *_: object, responses: list[tuple[int, bytes]] = responses
        ) -> tuple[int, bytes]:
            if not responses:
                raise TimeoutError
            return responses.pop()

        with put(classic_client, exchange=exchange):
            tried(CliError, ask)

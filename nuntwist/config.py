"""Makes the configuration of a node from its options and the environment.

An option has priority over the environment, and the environment over the default. An empty text
counts as not given, except for the three listeners, where it disables one. An unknown variable that
begins with ``NUN_`` is refused, because it is probably a typing error.

Without credentials a node is only for its own machine: it listens on 127.0.0.1, and refuses to
listen elsewhere.
"""

from __future__ import annotations

import dataclasses
import difflib
import re
from collections.abc import Iterator, Mapping
from typing import Any

from nuntwist.addresses import PROXIED, UNIX, has_tls, is_elsewhere, is_local, is_unix
from nuntwist.errors import ConfigError
from nuntwist.settings import SETTINGS, WELL_KNOWN, NodeConfig

__all__ = ["SETTINGS", "NodeConfig", "every_interface", "make_config"]

SHORTEST_SECRET = 16
"""A shorter secret of a set causes a warning."""

_LISTENERS = ("websocket_endpoints", "http_endpoints", "tcp_endpoints")

ELSEWHERE = ("NUN_SOURCE_PWD", "NUN_URL")
"""Variables of ``nun-db import`` and of NunDB's exporter, which are allowed beside those of a
node.
"""

OF_NUNDB = {
    "NUN_LOG_DIR": "the option --logfile of twistd",
    "NUN_LOG_TO_FILE": "the option --logfile of twistd",
    "NUN_MAX_OPLOG_SIZE": "NUN_MAX_OP_LOG_SIZE",
    "NUN_REPLICASET": "NUN_REPLICATE_ADDR",
    "NUN_TCP_JOIN_ADDR": "NUN_EXTERNAL_ADDR",
}
"""Variables of NunDB that have no effect here, and what to use instead."""
GONE = {
    "NUN_CLIENT_MEMORY": "it follows from NUN_MAX_CONNECTIONS.",
    "NUN_MAX_BODY": "it follows from NUN_MAX_LINE.",
    "NUN_MAX_DATABASES": "only admins create databases, as many as they like.",
    "NUN_MAX_KEYS": "it follows from NUN_MAX_DATABASE_SIZE.",
}
"""Former settings, and what became of them."""


def make_config(options: Mapping[str, str | None], environment: Mapping[str, str]) -> NodeConfig:
    """Read the configuration of a node.

    :param options: the texts of options, by their long name without dashes; None or missing: not
        given.
    :param environment: as ``os.environ``; only ``NUN_…`` variables are used.
    :raise ConfigError: one sentence with the option or variable, and its value unless that is a
        secret.
    """
    _check_names(environment)
    values: dict[str, Any] = {}
    sources: dict[str, str] = {}
    for one in SETTINGS:
        given = {
            f"--{one.option}": options.get(one.option),
            one.variable: environment.get(one.variable),
        }
        for source, text in given.items():
            if text or (text is not None and one.field in _LISTENERS):
                try:
                    values[one.field], sources[one.field] = one.read(text), source
                except ValueError as error:
                    raise ConfigError(f"{source} is {text!r}: {error}.") from None
                break
        if one.field in _LISTENERS and "user" in values:
            values.setdefault(one.field, one.read(every_interface(one.default)))
    config = NodeConfig(**values, credentials_configured="user" in values)
    _check_credentials(config, sources)
    _check_listeners(config, sources)
    _check_s3(config, sources)
    return dataclasses.replace(config, warnings=tuple(_warnings(config, sources, environment)))


def _check_names(environment: Mapping[str, str]) -> None:
    variables = [one.variable for one in SETTINGS]
    known = {*variables, *ELSEWHERE, *OF_NUNDB}
    for name in sorted(environment):
        if name.startswith("NUN_") and environment[name] and name not in known:
            near = difflib.get_close_matches(name, variables, 1)
            hint = f"did you mean {near[0]}?" if near else "see docs/reference/settings.md."
            hint = GONE.get(name, hint)
            raise ConfigError(f"The environment variable {name} is not a setting: {hint}")


def _check_credentials(config: NodeConfig, sources: dict[str, str]) -> None:
    for name, other, how, forbidden, what in (
        ("user", "password", "NUN_PWD or --pwd", r"[;\s]", "spaces, line breaks or semicolons"),
        ("password", "user", "NUN_USER or --user", r"[\r\n]", "a line break"),
    ):
        if name in sources and other not in sources:
            raise ConfigError(
                f"{sources[name]} is set but no {other} ({how}) is: give both or neither."
            )
        if re.search(forbidden, getattr(config, name)):
            raise ConfigError(f"{sources[name]} holds {what}, which no client could send.")


def every_interface(address: str) -> str:
    """The default of a listener if credentials are configured."""
    return address.replace("127.0.0.1", "0.0.0.0")


def _check_listeners(config: NodeConfig, sources: dict[str, str]) -> None:
    for name in _LISTENERS:
        for endpoint in getattr(config, name):
            asks = f"{sources.get(name)} asks to listen on {endpoint!r}"
            if not config.credentials_configured and not is_local(endpoint):
                raise ConfigError(
                    f"{asks}, which other machines may reach, but no credentials are configured:"
                    " set NUN_USER and NUN_PWD (or --user and --pwd), or listen on 127.0.0.1."
                )
            trusted = [(proxy == UNIX) == is_unix(endpoint) for proxy in config.trusted_proxies]
            if endpoint.startswith(PROXIED) and not any(trusted):
                raise ConfigError(
                    f"{asks}, but no proxies are trusted there: name them in NUN_TRUSTED_PROXIES,"
                    " those on unix sockets with the word unix."
                )


def _check_s3(config: NodeConfig, sources: dict[str, str]) -> None:
    for name, other in (("s3_key_id", "NUN_S3_SECRET_KEY"), ("s3_secret_key", "NUN_S3_KEY_ID")):
        if name in sources and other not in sources.values():
            raise ConfigError(f"{sources[name]} is set but {other} is not: give both or neither.")
    for name in ("read_strategy", "write_strategy"):
        if getattr(config, name) == "s3" and not config.s3_bucket:
            source = sources.get(f"storage_{name}") or sources["storage_strategy"]
            raise ConfigError(f"{source} is 's3' but no bucket is named: set NUN_S3_BUCKET.")


def _warnings(
    config: NodeConfig, sources: dict[str, str], environment: Mapping[str, str]
) -> Iterator[str]:
    if not config.credentials_configured:
        yield (
            "No credentials are configured: the node listens on this machine only, and any program"
            f" on it can log in as admin with the well-known user {config.user!r}; set NUN_USER and"
            " NUN_PWD."
        )
    elif config.password == WELL_KNOWN:
        yield (
            f"{sources['password']} is the well-known password of every node without one: choose"
            " another."
        )
    if ";" in config.password:
        yield (
            f"{sources['password']} holds a semicolon, which ends a command over WebSocket and"
            " HTTP: the admin cannot log in there, nor with nun-db; choose another."
        )
    if 0 < len(config.cluster_secret) < SHORTEST_SECRET:
        yield (
            f"{sources['cluster_secret']} has fewer than {SHORTEST_SECRET} characters and could be"
            " guessed: use a long random one (head -c 32 /dev/urandom | base64)."
        )
    is_public = not all(map(is_local, config.websocket_endpoints))
    if config.credentials_configured and not config.allowed_origins and is_public:
        yield (
            "NUN_ALLOWED_ORIGINS is not set: the pages of any site may connect by WebSocket and"
            " HTTP, from the browsers of their visitors; set it to the origins of your pages."
        )
    others = {*config.replicate_addresses} - {config.external_address}
    if any(map(is_elsewhere, others)) and all(map(is_local, config.tcp_endpoints)):
        yield (
            "NUN_REPLICATE_ADDR names other machines, but they cannot connect to the TCP port of"
            " this node: each node may become a primary of its own, with its own data. Set"
            " NUN_TCP_ADDR to an address that the other nodes can reach, such as 0.0.0.0:3014."
        )
    if config.peer_ca and not any(map(has_tls, config.tcp_endpoints)):
        yield (
            "NUN_PEER_CA is set but no TCP listener speaks TLS (ssl:): no other node can connect to"
            " this one."
        )
    if config.election_quorum == "none":
        yield (
            "NUN_ELECTION_QUORUM is none: a node that reaches no others becomes primary alone. Both"
            " halves of a divided network may take writes, and those of one half are lost when they"
            " meet."
        )
    for name, instead in OF_NUNDB.items():
        if environment.get(name):
            yield f"{name} is a variable for NunDB and has no effect here: use {instead}."

"""Parses addresses into Twisted endpoint strings, and formats addresses for the server log.

A listening address is written ``host:port``, ``:port`` (every interface), ``port``,
``[::1]:port``, or as a Twisted endpoint string (``tcp:3014:interface=127.0.0.1``,
``unix:/run/nun.sock``, ``ssl:…``). All forms are converted to endpoint strings, so the rest of the
node handles only that form. The arguments of an endpoint string are checked by Twisted when the
node listens.

The parsers do no I/O. They raise ValueError with a reason, which the caller puts into its message.
The client uses this module too, so it imports no other part of nuntwist.
"""

import ipaddress
import os
import re
from functools import lru_cache
from typing import Any

UNIX = "unix"
"""The address of clients that connect through a unix socket, in settings and the server log."""
PROXIED = "haproxy:"
"""The prefix of an endpoint for connections that come through a proxy."""
NOWHERE = "restore-app.invalid:3014"
"""The address of the private node that restores into an engine. No other node dials it."""
_OFF = frozenset({"", "off", "none"})
_HOST_PORT = re.compile(r"(?P<host>\[[^\[\]]*\]|[^:\[\]=]*):(?P<port>[0-9]+)")
_TLS_IPV6 = re.compile(r"\Atls:(\[[^\[\]]*\])")
_IPV6_INTERFACE = re.compile(r":interface=(\[[^\[\]]*\])")
_HOST_NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?")
_CREDENTIALS = re.compile(r"\A(\s*[\w+.-]+://)?+(?:[^:]*+:.*|[^/]*)@", re.DOTALL)
_TYPES = frozenset({"tcp", "tcp6", "ssl", "unix", "systemd", "haproxy"})
_FORMS = (
    "an address is host:port, :port, [ipv6]:port, off,"
    " or an endpoint such as tcp:3014:interface=127.0.0.1 or unix:/run/nun.sock"
)


def parse_listeners(text: str) -> tuple[str, ...]:
    """Return the endpoint strings for comma-separated addresses; none for ``off``, ``none`` or an
    empty text. ``\\,`` is a comma inside an address.

    :raise ValueError: if one of them is not an address.
    """
    if text.strip().lower() in _OFF:
        return ()
    return tuple(_endpoint(part.strip()) for part in re.split(r"(?<!\\),", text))


def _endpoint(address: str) -> str:
    match = _HOST_PORT.fullmatch(address if ":" in address else f":{address}")
    if match is not None and match["host"] not in _TYPES:
        host = "" if match["host"] == "*" else match["host"]
        return f"tcp:{_port(match['port'])}:interface={quote(_host(host or '0.0.0.0'))}"
    if re.fullmatch(r"[0-9A-Fa-f:.]*:[0-9A-Fa-f.]*:[0-9A-Fa-f:.]*", address):
        raise ValueError("an IPv6 address must be in brackets, as in [::1]:3014")
    # Twisted needs each colon of an IPv6 address escaped, and a shell would remove the backslashes.
    address = _IPV6_INTERFACE.sub(lambda found: f":interface={quote(_host(found[1]))}", address)
    arguments, named = split_endpoint(address)
    below = address.removeprefix(PROXIED)
    if below != address and below.partition(":")[0] not in _TYPES - {"haproxy"}:
        raise ValueError("haproxy: must precede a tcp:, ssl:, unix: or systemd: endpoint")
    # An unknown type is allowed, because Twisted plugins can add endpoint types.
    if not arguments or len(arguments) + len(named) < (2 if arguments[0] in _TYPES else 3):
        raise ValueError(_FORMS)
    if arguments[0] == "ssl" and ("sslmethod" in named or len(arguments) > 4):
        raise ValueError("TLS 1.2 or later is always used: leave out sslmethod")
    return address


def client_endpoint(address: str, seconds: int) -> str:
    """Return the endpoint string that connects to the address of a node.

    :param address: ``host:port``, or ``tls:host:port`` with optional endpoint arguments.
    :param seconds: the connection timeout, unless the address specifies one.
    :raise ValueError: if the address has neither form.
    """
    match = _HOST_PORT.fullmatch(address)
    if match is not None and match["host"] not in ("", "tls"):
        host = quote(_host(match["host"]))
        port = _port(match["port"])
        endpoint = f"tcp:host={host}:port={port}:timeout={seconds}"
    else:
        arguments, named = split_endpoint(address)
        if arguments[:1] != ["tls"] or len(arguments) != 3 or not arguments[1]:
            raise ValueError("an address must look like host:port, or tls:host:port")
        port = _port(arguments[2])
        endpoint = address if "timeout" in named else f"{address}:timeout={seconds}"
        if ":" in arguments[1] and "endpoint" not in named:
            # Twisted's parser rejects an IPv6 address, unless it is given the TCP endpoint too.
            below = f"tcp:{quote(arguments[1])}:{port}:timeout={named.get('timeout', seconds)}"
            if "bindAddress" in named:
                below += f":bindAddress={quote(named['bindAddress'])}"
            endpoint += f":endpoint={quote(below)}"
    if not port:
        raise ValueError("port 0 cannot be connected to")
    return endpoint


def parse_peer(text: str) -> str:
    """Validate the address of a node, and return it without surrounding spaces.

    :param text: see :func:`client_endpoint`. The brackets of ``tls:[::1]:3014`` are converted to
        the escapes of an endpoint string, which is the form that is sent to other nodes.
    :raise ValueError: if the address is invalid, or cannot be sent in a handshake.
    """
    address = _TLS_IPV6.sub(lambda found: f"tls:{quote(_host(found[1]))}", text.strip())
    client_endpoint(address, 1)
    if not re.fullmatch("[!-~]{1,255}", address):
        raise ValueError("the address of a node is at most 255 plain characters without a space")
    return address


def worker_address(node: str, number: int) -> str:
    """Return the name by which the replica set knows one of a node's worker processes."""
    return f"{in_short(node)}/worker-{number}"


def is_worker_address(address: str) -> bool:
    """Whether an address is the name of a worker process."""
    return node_address(address) != in_short(address)


@lru_cache(maxsize=256)
def node_address(address: str) -> str:
    """Return the short form of a node's address. ``address`` is the node's own address, or the name
    of one of its worker processes."""
    node, slash, number = address.rpartition("/worker-")
    return node if slash and number.isdigit() else in_short(address)


def in_short(address: str) -> str:
    """Shorten a node's address for messages: omit the certificate paths of a ``tls:`` address."""
    try:
        arguments, _ = split_endpoint(address)
    except ValueError:
        return address
    if arguments[:1] != ["tls"] or len(arguments) != 3:
        return address
    return f"tls:{join_address(arguments[1], arguments[2])}"


def is_local(endpoint: str) -> bool:
    """Whether an endpoint is known to be reachable from this machine only."""
    arguments, named = split_endpoint(endpoint)
    return arguments[0] == "unix" or (
        arguments[0] in ("tcp", "tcp6", "ssl") and is_loopback(named.get("interface", ""))
    )


def has_tls(endpoint: str) -> bool:
    """Whether an endpoint speaks TLS."""
    return endpoint.removeprefix(PROXIED).startswith("ssl:")


def has_credentials(url: str) -> bool:
    """Whether a URL, or a list of URLs, seems to contain a user or a password.

    A URL parser cannot tell: in ``http://ann:57#x@host`` it finds the host "ann" and the port 57.
    """
    return bool(_CREDENTIALS.match(url))


def hide_credentials(url: str) -> str:
    """Return a URL for a message, with asterisks for all that may be its user and its password."""
    return _CREDENTIALS.sub(r"\1***@", url)


def split_urls(text: str) -> list[str]:
    """Return the URLs of a list with commas, such as ``NUN_URL``. Refuse or hide credentials first,
    because a password may contain a comma."""
    return [url.strip(" ") for url in text.split(",")]


def is_postgresql(url: str) -> bool:
    """Whether a URL names PostgreSQL."""
    return url.startswith(("postgresql://", "postgres://"))


def is_elsewhere(address: str) -> bool:
    """Whether a node's address may refer to another machine, because it is not a loopback
    address."""
    arguments, named = split_endpoint(client_endpoint(address, 1))
    return not is_loopback(named.get("host") or arguments[1])


def is_unix(endpoint: str) -> bool:
    """Whether an endpoint is a unix socket, whose clients have no IP address."""
    arguments, named = split_endpoint(endpoint.removeprefix(PROXIED))
    return arguments[0] == "unix" or named.get("domain") == "UNIX"


def host_and_port(endpoint: str) -> str | None:
    """Return ``host:port`` of a ``tcp:`` endpoint that names its interface, else None."""
    arguments, named = split_endpoint(endpoint)
    host = named.get("interface")
    if arguments[0] not in ("tcp", "tcp6") or len(arguments) < 2 or not host:
        return None
    return join_address(host, arguments[1])


def split_endpoint(endpoint: str) -> tuple[list[str], dict[str, str]]:
    """Split an endpoint string into positional and keyword arguments, as Twisted does.

    :raise ValueError: if it ends in a single backslash.
    """
    if not re.fullmatch(r"(?:\\.|[^\\])*", endpoint, re.DOTALL):
        raise ValueError("it ends in a backslash")
    arguments: list[str] = []
    named: dict[str, str] = {}
    for part in re.findall(r"(?:\A|:)((?:\\.|[^:\\])*)", endpoint, re.DOTALL):
        name = re.match(r"((?:\\.|[^=\\])*)=", part, re.DOTALL)
        if name is None:
            arguments.append(_unquoted(part))
        else:
            named[_unquoted(name[1])] = _unquoted(part[name.end() :])
    return arguments, named


def _unquoted(text: str) -> str:
    return re.sub(r"\\(.)", r"\1", text, flags=re.DOTALL)


def quote(argument: str) -> str:
    """Escape an argument for use in an endpoint string."""
    return argument.replace("\\", "\\\\").replace(":", "\\:")


def _port(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,5}", text) or int(text) > 65535:
        raise ValueError("the port must be a number from 0 to 65535")
    return int(text)


def _host(text: str) -> str:
    """Validate the syntax of a host, and return it without brackets."""
    try:
        if text.startswith("["):
            return str(ipaddress.IPv6Address(text[1:-1]))
        if re.fullmatch(r"[0-9.]+", text):
            return str(ipaddress.IPv4Address(text))
    except ValueError:
        raise ValueError("the host is not an IP address") from None
    if not is_host_name(text):
        raise ValueError("the host is neither a name nor an IP address")
    return text


def is_host_name(text: str) -> bool:
    """Whether a text has the syntax of a host name."""
    return bool(_HOST_NAME.fullmatch(text))


def ip_address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Parse an IP address without a port; IPv4 written as IPv6 becomes IPv4. Return None if the
    text is not an address."""
    try:
        address = ipaddress.ip_address(host.partition("%")[0] if ":" in host else host)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def is_loopback(host: str) -> bool:
    """Whether a name or an address is a loopback one. No DNS lookup is made."""
    address = ip_address(host)
    return host.lower() == "localhost" if address is None else address.is_loopback


# -- names for the server log ------------------------------------------------------------------


def peer_name(transport: Any) -> str:
    """The address and port of the other side of a connection."""
    address = transport.getPeer()
    # On a unix socket, report just "unix". A client may have bound its socket to a path, but that
    # does not identify it.
    return UNIX if hasattr(address, "name") else _name_of(address)


def listening_name(port: Any) -> str:
    """The address that a port listens on."""
    address = port.getHost()
    name = getattr(address, "name", None)
    return _name_of(address) if name is None else f"unix:{os.fsdecode(name)}"


def _name_of(address: Any) -> str:
    host = getattr(address, "host", None)
    return join_address(host, address.port) if host else str(address)


def join_address(host: str, port: object) -> str:
    """Return ``host:port``, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

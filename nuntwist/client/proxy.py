"""Chooses the HTTP proxy for a URL, and asks it for a tunnel. This module does no I/O.

The environment variables have the same meaning as in curl and Requests: ``https_proxy`` is for
URLs with TLS, ``http_proxy`` for the others, and ``no_proxy`` lists the exceptions. Each of those
is a domain with its subdomains, a host with a port, an IP address, a network, or ``*``. The names
of the variables may also be in upper case.
"""

import re
from base64 import b64encode
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from typing import Final, override
from urllib.parse import unquote_to_bytes, urlsplit
lazy from urllib.request import getproxies_environment

from nuntwist.client.errors import Invalid

MAX_RESPONSE: Final = 1 << 16
"""The maximum size of a proxy's status line and headers, in bytes."""
_STATUS: Final = re.compile(rb"HTTP/1\.[01] ([0-9]{3})")
_END: Final = re.compile(rb"\r?\n\r?\n")


@dataclass(frozen=True)
class Proxy:
    """An HTTP proxy, and the request for a tunnel to one node.

    :ivar request: the ``CONNECT`` request, which may contain the password for the proxy.
    """

    host: str
    port: int
    request: bytes = field(repr=False)

    @override
    def __str__(self) -> str:
        return f"the proxy {_authority(self.host, self.port)}"

    def is_open(self, response: bytes) -> bool:
        """Whether the bytes received so far grant the tunnel; False if more are needed.

        :raise OSError: if the proxy refuses the tunnel.
        """
        end = _END.search(response)
        if end is None and len(response) <= MAX_RESPONSE:
            return False
        status = _STATUS.match(response)
        if end is None or status is None:
            raise OSError("it does not respond in HTTP")
        if not status[1].startswith(b"2"):
            raise OSError(f"it has responded with status {status[1].decode()}")
        return True


def proxy_for(url: str) -> Proxy | None:
    """Return the proxy that the environment names for the URL of a node; None to connect directly.

    :raise Invalid: if the variable does not name an HTTP proxy.
    """
    parts = urlsplit(url)
    scheme, default = ("https", 443) if parts.scheme in ("https", "wss") else ("http", 80)
    host = parts.hostname or ""
    port = parts.port or default
    if _is_local(host):
        return None
    variables = getproxies_environment()
    if scheme not in variables or _is_excepted(host, port, variables.get("no", "")):
        return None
    try:
        return _parse(variables[scheme], _authority(host, port))
    except ValueError:
        # Do not show the value, which may contain a password.
        raise Invalid(
            f"{scheme}_proxy must name an HTTP proxy, as in http://proxy:3128, with any password"
            f" percent-encoded; to connect directly, add {host} to no_proxy"
        ) from None


def _parse(text: str, target: str) -> Proxy:
    parts = urlsplit(text if "://" in text else f"http://{text}")
    if parts.scheme != "http" or not parts.hostname or parts.port == 0:
        raise ValueError
    # An unencoded "/", "?" or "#" would turn the user and the password into a host and a port.
    if "@" in parts.path + parts.query + parts.fragment:
        raise ValueError
    lines = [f"CONNECT {target} HTTP/1.1", f"Host: {target}"]
    if parts.username is not None:
        secret = unquote_to_bytes(f"{parts.username}:{parts.password or ''}")
        lines.append(f"Proxy-Authorization: Basic {b64encode(secret).decode()}")
    request = "\r\n".join([*lines, "", ""]).encode()
    return Proxy(parts.hostname.encode("idna").decode(), parts.port or 80, request)


def _authority(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host.encode('idna').decode()}:{port}"


def _is_local(host: str) -> bool:
    with suppress(ValueError):
        address = ip_address(host)
        address = getattr(address, "ipv4_mapped", None) or address
        return address.is_loopback or address.is_unspecified
    return f".{host.rstrip('.')}".endswith(".localhost")


def _is_excepted(host: str, port: int, no_proxy: str) -> bool:
    for entry in no_proxy.lower().replace(",", " ").split():
        with suppress(ValueError):
            if ip_address(host) in ip_network(entry.strip("[]"), strict=False):
                return True
        suffix = f".{entry.lstrip('*.')}"
        if entry == "*" or any(
            f".{candidate}".endswith(suffix) for candidate in (host, _authority(host, port))
        ):
            return True
    return False

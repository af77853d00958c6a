"""The origins whose pages may connect by WebSocket and send commands over HTTP.

Only a configured list refuses an origin. Without one every request is taken, whatever its
``Origin`` header holds: some programs send one, too, in forms that no browser knows (Java clients
on Tyrus send ``HOST:PORT``).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final
from urllib.parse import urlsplit

from nuntwist.addresses import is_loopback
from nuntwist.net.proxy import parse_address

NULL: Final = "null"
"""The origin of pages from a file, and of sandboxed frames."""
_FILE: Final = "file://"
"""What some browsers send in place of ``null`` for pages from a file."""
_PORTS: Final = {"https": 443, "http": 80}


def full_origin(origin: str) -> str:
    """An origin with its port; what has no scheme is given as it is, in lower case.

    :param origin: as in a setting, or in a header.
    :raise ValueError: it is none.
    """
    if "://" not in origin:
        return origin.lower()
    parts = urlsplit(origin.lower())
    port = parts.port or _PORTS.get(parts.scheme)
    return f"{parts.scheme}://{parts.hostname}:{port}"


def sent_origin(headers: Iterable[bytes]) -> str | None:
    """The origin that a request names.

    :param headers: the value of each of its ``Origin`` headers. Browsers send one at most; several
        are joined, and the result is on no list.
    :return: None where there is no such header.
    """
    values = [value.strip(b" \t") for value in headers]
    return b", ".join(values).decode("latin-1") if values else None


class Origins:
    """The pages that may connect, and send commands.

    :param allowed: their origins, in lower case; empty for all.
    :ivar own_ports: the HTTP ports of this node. Its own page comes from there and may connect.
    """

    def __init__(self, allowed: Sequence[str] = ()) -> None:
        self.own_ports: set[int] = set()
        self._any = not allowed
        self._null = NULL in allowed
        self._allowed = frozenset(full_origin(one) for one in allowed if one != NULL)

    def admit(self, origin: str | None, host: str | None = None, has_tls: bool = False) -> bool:
        """Whether a page of an origin may send commands.

        :param origin: the header; None where there is none.
        :param host: the Host header of the same request.
        :param has_tls: whether the request came over TLS.
        """
        if self._any or origin is None:
            return True
        if origin == NULL or origin.startswith(_FILE):
            return self._null
        try:
            return full_origin(origin) in self._allowed or self._is_own(origin, host, has_tls)
        except ValueError:
            return False

    def admit_page(self, origin: str | None, host: str | None, has_tls: bool = False) -> bool:
        """Whether a page of an origin may use the JSON dialect.

        Without a list these are the pages of this node, and of the machine of the browser: no other
        page is to use a token that its visitor does not know of.
        """
        if not self._any or origin is None:
            return self.admit(origin, host, has_tls)
        try:
            page, asked = urlsplit(origin.lower()), urlsplit(f"//{(host or '').lower()}")
        except ValueError:
            return False
        return page.hostname is not None and (
            is_loopback(page.hostname) or page.netloc == asked.netloc
        )

    def _is_own(self, origin: str, host: str | None, has_tls: bool) -> bool:
        """Whether it is the origin of this node's page.

        A page of another site can reach the node under a host name of that site (DNS rebinding).
        So a name counts only over TLS, where the browser has checked that it is the node's.
        """
        page, asked = urlsplit(origin.lower()), urlsplit(f"//{(host or '').lower()}")
        if page.hostname is None or page.hostname != asked.hostname:
            return False
        # No DNS server decides which machine these are.
        is_fixed = page.hostname == "localhost" or parse_address(page.hostname) is not None
        port = page.port or _PORTS.get(page.scheme)
        return port in self.own_ports and (has_tls or is_fixed)

"""The web pages that may use a node, by the ``Origin`` and ``Host`` headers of their requests.

A configured list names the origins that are allowed. Without a list, a node with credentials takes
every request in the classic language, whatever its ``Origin`` header holds: some programs send one,
too, in forms that no browser knows (Java clients on Tyrus send ``HOST:PORT``).

A node without credentials has a password that every page knows, so it takes only pages of this
machine, and those on the list. It also checks ``Host``. A site can make its own name resolve to
this machine (DNS rebinding), and a browser sends no ``Origin`` with a GET to the page's own site.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final
from urllib.parse import urlsplit

from nuntwist.base.addresses import is_loopback
from nuntwist.net.proxy import parse_address

NULL: Final = "null"
"""The origin of pages from a file, and of sandboxed frames."""
FOREIGN_HOST: Final = (
    "a node without credentials answers only as localhost or by its IP address; set NUN_USER and"
    " NUN_PWD, or add the name to NUN_ALLOWED_ORIGINS"
)
"""Why a request is refused for its ``Host`` header."""
_FILE: Final = "file://"
"""What some browsers send in place of ``null`` for pages from a file."""
_PORTS: Final = {"https": 443, "http": 80}
_AUTHORITY: Final = re.compile(r"(?:[a-z][a-z0-9+.-]*://)?(?:\[([0-9a-f:.]+)]|([\w.-]+))(?::\d+)?")


def _host_name(text: str) -> str:
    """Return the name or the address in an origin or a ``Host`` header; empty if it is invalid."""
    match = _AUTHORITY.fullmatch(text.lower())
    return "" if match is None else match[1] or match[2]


def _is_fixed(name: str) -> bool:
    """Whether a name always means the same machine, regardless of DNS."""
    return name == "localhost" or parse_address(name) is not None


def full_origin(origin: str) -> str:
    """Add the default port to an origin. A text without a scheme is only converted to lower case.

    :param origin: as in a setting, or in a header.
    :raise ValueError: if the text is not a valid origin.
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

    :param allowed: their origins, in lower case; empty if there is no list.
    :param local_only: whether the node has no credentials; see the module.
    :ivar own_ports: the HTTP ports of this node. Its own page comes from there and may connect.
    """

    def __init__(self, allowed: Sequence[str] = (), local_only: bool = False) -> None:
        self.own_ports: set[int] = set()
        self.local_only = local_only
        self._any = not allowed
        self._null = NULL in allowed
        self._allowed = frozenset(full_origin(one) for one in allowed if one != NULL)
        self._names = frozenset(filter(None, map(_host_name, set(allowed) - {NULL})))

    def admit_host(self, host: str | None, has_tls: bool = False) -> bool:
        """Whether the node answers under the name in a ``Host`` header.

        :param host: the header; None or empty where there is none, which no browser does.
        :param has_tls: whether the request came over TLS, where a browser has checked the name.
        """
        if not self.local_only or not host or has_tls:
            return True
        name = _host_name(host)
        return _is_fixed(name) or name in self._names

    def admit(self, origin: str | None, host: str | None = None, has_tls: bool = False) -> bool:
        """Whether a page of an origin may send commands.

        :param origin: the header; None where there is none.
        :param host: the Host header of the same request.
        :param has_tls: whether the request came over TLS.
        """
        if not self.admit_host(host, has_tls):
            return False
        if origin is None:
            return True
        if self._any:
            return not self.local_only or is_loopback(_host_name(origin))
        if origin == NULL or origin.startswith(_FILE):
            return self._null
        try:
            return full_origin(origin) in self._allowed or self._is_own(origin, host, has_tls)
        except ValueError:
            return False

    def admit_page(self, origin: str | None, host: str | None, has_tls: bool = False) -> bool:
        """Whether a page of an origin may use the JSON dialect.

        Without a list these are the pages of this node, and of the machine of the browser: other
        sites must not use a token without their visitor's knowledge.
        """
        if self.local_only or not self._any or origin is None:
            return self.admit(origin, host, has_tls)
        try:
            page, asked = urlsplit(origin.lower()), urlsplit(f"//{(host or '').lower()}")
        except ValueError:
            return False
        return page.hostname is not None and (
            is_loopback(page.hostname) or page.netloc == asked.netloc
        )

    def _is_own(self, origin: str, host: str | None, has_tls: bool) -> bool:
        """Whether it is the origin of this node's own pages.

        A page of another site can reach the node under a host name of that site (DNS rebinding).
        So a name counts only over TLS, where the browser has checked that it is the node's.
        """
        page, asked = urlsplit(origin.lower()), urlsplit(f"//{(host or '').lower()}")
        if page.hostname is None or page.hostname != asked.hostname:
            return False
        port = page.port or _PORTS.get(page.scheme)
        return port in self.own_ports and (has_tls or _is_fixed(page.hostname))

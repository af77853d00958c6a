"""The endpoint with which Twisted connects to a host name."""

from __future__ import annotations

from typing import Any

from twisted.internet.endpoints import HostnameEndpoint


class NameEndpoint(HostnameEndpoint):
    """Connects to the first IPv4 or IPv6 address of a name that accepts. Unlike its base class, it
    accepts a name with an underscore, which many containers have."""

    @staticmethod
    def _hostAsBytesAndText(host: Any) -> tuple[bool, bytes, str]:
        if "_" in host and host.isascii():
            return False, host.encode(), host
        return HostnameEndpoint._hostAsBytesAndText(host)

"""The endpoints with which Twisted connects to a host name."""

import random
from dataclasses import dataclass, field
from typing import Any, override

from twisted.internet.endpoints import HostnameEndpoint
from twisted.internet.interfaces import IAddress, IHostResolution, IResolutionReceiver
from zope.interface import implementer


class NameEndpoint(HostnameEndpoint):
    """Connects to the first IPv4 or IPv6 address of a name that accepts. Unlike its base class, it
    accepts a name with an underscore, which many containers have."""

    @staticmethod
    @override
    def _hostAsBytesAndText(host: Any) -> tuple[bool, bytes, str]:
        if "_" in host and host.isascii():
            return False, host.encode(), host
        return HostnameEndpoint._hostAsBytesAndText(host)


class ShuffledEndpoint(NameEndpoint):
    """Tries the addresses of a name in a random order; :mod:`nuntwist.client.sockets` says why."""

    @override
    def _getNameResolverAndMaybeWarn(self, reactor: object) -> Any:
        return _ShufflingResolver(super()._getNameResolverAndMaybeWarn(reactor))


@dataclass
class _ShufflingResolver:
    _resolver: Any

    def resolveHostName(self, receiver: IResolutionReceiver, name: str, portNumber: int) -> Any:
        return self._resolver.resolveHostName(_ShufflingReceiver(receiver), name, portNumber)


@implementer(IResolutionReceiver)
@dataclass
class _ShufflingReceiver:
    _receiver: IResolutionReceiver
    _addresses: list[IAddress] = field(default_factory=list)

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:
        self._receiver.resolutionBegan(resolutionInProgress)

    def addressResolved(self, address: IAddress) -> None:
        self._addresses.append(address)

    def resolutionComplete(self) -> None:
        shuffled = random.SystemRandom().sample(self._addresses, len(self._addresses))
        shuffled.sort(key=lambda address: type(address) is not type(self._addresses[0]))
        for address in shuffled:
            self._receiver.addressResolved(address)
        self._receiver.resolutionComplete()

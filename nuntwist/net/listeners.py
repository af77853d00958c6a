"""Opens the listening endpoints of a node, and applies the connection limits to them.

An accepted connection passes through these layers, in order::

    limit of connections ──▶ PROXY protocol, with ``haproxy:`` ──▶ TLS, with ``ssl:`` ──▶ protocol

Twisted parses an endpoint string and then calls the reactor to open a port.
:class:`ListeningReactor` is passed in place of the reactor, so that the node's own port classes are
used.
"""

import contextlib
import errno
import math
import os
import socket
import stat
import sys
from typing import Any, Final, override

from twisted.application.service import Service
from twisted.internet import tcp, unix
from twisted.internet.defer import Deferred, DeferredList, maybeDeferred
from twisted.internet.interfaces import IAddress, IListeningPort, IProtocol
from twisted.internet.protocol import Protocol, connectionDone
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.python.failure import Failure

from nuntwist.base.addresses import PROXIED, UNIX, peer_name
from nuntwist.errors import AddressInUse, StartError, reason_of
from nuntwist.net.connection_limits import ConnectionPolicy, PolicySettings
from nuntwist.net.connection_slots import Slot
from nuntwist.net.fast_reactor import CountedPort, CountedTransport, FastPort
from nuntwist.net.proxy import BadHeader, read_header
from nuntwist.net.reserved_ports import ReservedPort
from nuntwist.net.tls import ENDPOINT_ERRORS, Certificates, ReloadableContext, server_endpoint
from nuntwist.net.tls_transport import TlsTransport

TWISTED_BACKLOG: Final = 50
"""Twisted's default listen backlog; an endpoint with this value gets ``BACKLOG`` instead."""
BACKLOG: Final = 4096
"""The listen backlog. It is large because all clients reconnect at once after a restart or a
network failure, and a client that finds the backlog full retries only a second later."""
TCP_NOTSENT_LOWAT: Final = 0x201 if sys.platform == "darwin" else 25
"""Some builds of Python, such as conda-forge's, lack this constant of the module ``socket``."""


class UnixTransport(CountedTransport, unix.Server):
    """The server side of a connection over a unix socket."""


class UnixPort(CountedPort, unix.Port):
    """A unix socket whose connections count towards the connection limit."""

    transport = UnixTransport


class InheritedUnixPort(UnixPort):
    """A unix socket inherited from the parent process. Unlike Twisted's port, this class neither
    changes the permissions of the socket file nor removes the file.

    :ivar path: the name of the socket.
    """

    path: str | bytes

    @override
    def startListening(self) -> None:
        path = os.fsencode(self.path)
        if path[:1] != b"\0":
            # Twisted calls chmod on the file, so give it the file's current mode.
            self.mode = stat.S_IMODE(os.stat(path).st_mode)
        super().startListening()

    @override
    def connectionLost(self, reason: Failure) -> None:
        tcp.Port.connectionLost(self, reason)


class Ipv6OnlyPort(FastPort):
    """A port on ``[::]`` that leaves IPv4 to another socket."""

    @override
    def createInternetSocket(self) -> socket.socket:
        created: socket.socket = super().createInternetSocket()
        created.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        return created


class PortFactory:
    """Wraps a protocol factory, and refuses connections over a limit or from untrusted proxies.

    :param factory: creates the protocols.
    :param proxied: whether only trusted proxies may connect, with the PROXY protocol.
    :param spare: whether other nodes or monitoring may connect beyond the connection limits.
    """

    def __init__(
        self, factory: Any, policy: ConnectionPolicy, proxied: bool = False, spare: bool = False
    ) -> None:
        self._factory = factory
        self._policy = policy
        self._proxied = proxied
        self.limit = policy.connections
        self.call_later = policy.call_later
        self._spare = spare
        self._newest: Slot | None = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._factory, name)

    def accept_allowance(self) -> float:
        """Return how many connections the port may accept now. The TCP and metrics ports never
        wait, because other nodes and monitoring use them."""
        return math.inf if self._spare else self.limit.accept_allowance()

    def buildProtocol(self, addr: IAddress) -> IProtocol | None:
        """Create a protocol, or return None so that the port closes the connection."""
        host: str | None = getattr(addr, "host", None)
        if self._proxied and not self._policy.trusted.includes(host):
            untrusted = f"{host or UNIX}, which is not in NUN_TRUSTED_PROXIES"
            self._policy.report("proxies_refused", untrusted)
            return None
        slot = self.limit.add(host, may_stay_spare=self._spare)
        if slot is None:
            return None
        self._newest = slot
        if self._proxied:
            return ProxyHeaderProtocol(self._factory, self._policy)
        created: IProtocol | None = self._factory.buildProtocol(addr)
        if created is None:
            self.limit.remove(slot)
        return created

    def claim_slot(self, transport: Any) -> Slot:
        """Return the connection-limit slot that ``buildProtocol`` has just reserved. Twisted
        creates the transport right after that call, so the newest slot belongs to this
        transport."""
        assert self._newest is not None
        self._newest.attach(transport)
        return self._newest


class ProxyHeaderProtocol(Protocol):
    """Reads the PROXY protocol header, and then hands the connection to the next protocol.

    :param factory: creates the protocol that comes after the header.
    """

    transport: Any

    def __init__(self, factory: Any, policy: ConnectionPolicy) -> None:
        self._factory = factory
        self._policy = policy
        self._held = b""

    @override
    def connectionMade(self) -> None:
        self._policy.handshakes.start(self)

    @override
    def dataReceived(self, data: bytes) -> None:
        """Parse the header, and let the next protocol take over."""
        transport = self.transport
        self._held = self._held + data
        try:
            found = read_header(self._held)
        except BadHeader as error:
            reason = f"{peer_name(transport)}: no header of the PROXY protocol ({error})"
            self._policy.report("proxies_refused", reason)
            # Further input is ignored.
            transport.pauseProducing()
            transport.abortConnection()
            return
        if found is None:
            return
        self._policy.handshakes.cancel(self)
        address, size = found
        created = None
        if address is None or transport.set_client(address):
            created = self._factory.buildProtocol(transport.getPeer())
        if created is None:
            transport.abortConnection()
            return
        transport.protocol = created
        created.makeConnection(transport)
        if len(self._held) > size:
            created.dataReceived(self._held[size:])

    def timed_out(self) -> str:
        self.transport.abortConnection()
        return peer_name(self.transport)

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._policy.handshakes.cancel(self)


class ListeningReactor:
    """Wraps a reactor, so that endpoints listen with the ports of this module.

    :param proxied: whether only trusted proxies may connect, with the PROXY protocol.
    :param peer_ca: the path of the CA certificates that verify other nodes; empty for none.
    :param inherited: the descriptor of a listening socket, which is used instead of a new one.
    :param ipv6_only: whether a new TCP socket leaves IPv4 to another one.
    :ivar contexts: the keys and certificates of ports with TLS.
    """

    def __init__(
        self,
        reactor: Any,
        policy: ConnectionPolicy,
        proxied: bool = False,
        spare: bool = False,
        peer_ca: str = "",
        inherited: int | None = None,
        ipv6_only: bool = False,
    ) -> None:
        self._inherited = inherited
        self._tcp_port = Ipv6OnlyPort if ipv6_only else FastPort
        self._reactor = reactor
        self._wrap = lambda factory: PortFactory(factory, policy, proxied, spare)
        self._peer_ca = peer_ca
        self.contexts: list[ReloadableContext] = []

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)

    def listenTCP(self, port: int, factory: Any, **options: Any) -> Any:
        return self._listen(self._tcp_port, port, factory, **options)

    def listenUNIX(self, address: str, factory: Any, **options: Any) -> Any:
        return self._listen(UnixPort, address, factory, **options)

    def listenSSL(self, port: int, factory: Any, contextFactory: Any, **options: Any) -> Any:
        context = ReloadableContext(contextFactory, self._peer_ca)
        below = TLSMemoryBIOFactory(context, False, factory)
        below.protocol = TlsTransport
        self.contexts.append(context)
        return self.listenTCP(port, below, **options)

    def _listen(
        self, kind: Any, place: Any, factory: Any, backlog: int = TWISTED_BACKLOG, **options: Any
    ) -> Any:
        backlog = BACKLOG if backlog == TWISTED_BACKLOG else backlog
        if self._inherited is not None:
            with socket.socket(fileno=self._inherited) as handed:
                handed.setblocking(False)
                # A reserved socket is only bound so far.
                handed.listen(backlog)
                port = self._adopt(handed.fileno(), handed.family, factory, InheritedUnixPort)
                port.path = handed.getsockname()
            # Twisted calls listen() again on the shared socket, which would reset the backlog for
            # all processes, so give it the right value.
            port.backlog = backlog
        else:
            port = kind(place, self._wrap(factory), backlog, reactor=self._reactor, **options)
        port.startListening()
        return port

    def adoptStreamPort(self, fileDescriptor: int, addressFamily: int, factory: Any) -> Any:
        """Listen on a socket that systemd has opened; see IReactorSocket.

        :raise ValueError: if the socket's address family is not ``addressFamily``, which would make
            every connection fail.
        """
        with socket.socket(fileno=os.dup(fileDescriptor)) as handed:
            if handed.family != addressFamily:
                raise ValueError("the socket that systemd has opened has another address family")
        port = self._adopt(fileDescriptor, addressFamily, factory, UnixPort)
        port.startListening()
        return port

    def _adopt(self, descriptor: int, domain: int, factory: Any, unix_kind: type[UnixPort]) -> Any:
        is_unix = domain == socket.AF_UNIX
        kind: Any = unix_kind if is_unix else FastPort
        family = () if is_unix else (domain,)
        wrapped = self._wrap(factory)
        return kind._fromListeningDescriptor(self._reactor, descriptor, *family, wrapped)


def share_port(port: Any) -> int:
    """Prepare a port for child processes, and return its descriptor."""
    # Twisted would call shutdown() when it closes the port, which stops it for all processes.
    port._shouldShutdown = False
    descriptor: int = port.fileno()
    return descriptor


def limit_socket_buffers(port: Any, settings: PolicySettings) -> None:
    """Limit the kernel's buffers of the connections that a TCP port accepts.

    A container counts these buffers as its memory, and by default each grows to several MiB. Output
    that the kernel does not accept waits in the node, where it is counted. ``TCP_NOTSENT_LOWAT``
    does not limit the data in flight, so a distant client is not slowed down.
    """
    if not isinstance(port, FastPort):
        return
    listener: Any = port.socket
    # A sandbox may lack these options.
    with contextlib.suppress(OSError):
        if settings.socket_receive:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, settings.socket_receive)
        if settings.socket_unsent:
            listener.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, settings.socket_unsent)


class Listeners(Service):
    """The listeners of a node.

    :param certificates: collects the certificates of the listeners.
    :param peer_ca: the path of the CA certificates that verify other nodes; empty if nodes need no
        certificate.
    """

    def __init__(
        self, reactor: Any, policy: ConnectionPolicy, certificates: Certificates, peer_ca: str
    ) -> None:
        self._ports: list[IListeningPort] = []
        self._reactor = reactor
        self._policy = policy
        self._certificates = certificates
        self._peer_ca = peer_ca

    def listen(
        self,
        endpoint: str,
        factory: Any,
        variable: str,
        spare: bool = False,
        nodes: bool = False,
        inherited: int | None = None,
        reserved: ReservedPort | None = None,
        ipv6_only: bool = False,
    ) -> IListeningPort:
        """Listen on an endpoint.

        :param variable: the environment variable that sets the endpoint, for error messages.
        :param spare: whether other nodes or monitoring may connect beyond the connection limits.
        :param nodes: whether other nodes connect to this endpoint. Only then is a client
            certificate requested, because a browser would prompt its user for one.
        :param inherited: the descriptor of the socket that the parent process has opened for it.
        :param reserved: the endpoint as it was prepared while the process had its privileges.
        :param ipv6_only: whether the endpoint leaves IPv4 to another one on the same port.
        :raise StartError: if it cannot be listened on.
        """
        below = endpoint.removeprefix(PROXIED)
        peer_ca = self._peer_ca if nodes else ""
        reactor = ListeningReactor(
            reactor=self._reactor,
            policy=self._policy,
            proxied=below != endpoint,
            spare=spare,
            peer_ca=peer_ca,
            inherited=inherited if reserved is None else reserved.detach(),
            ipv6_only=ipv6_only,
        )
        if inherited is not None and below.startswith("systemd:"):
            # The socket is inherited, and only the parent process has systemd's environment
            # variables. Use a placeholder endpoint.
            below = "tcp:0"
        outcome: list[Any] = []
        try:
            if reserved is None:
                server_endpoint(reactor, below).listen(factory).addBoth(outcome.append)
            else:
                reserved.listen(reactor, factory).addBoth(outcome.append)
        except ENDPOINT_ERRORS as error:
            outcome.append(Failure(error))
        port = outcome[0] if outcome else Failure(OSError("it did not open at once"))
        if isinstance(port, Failure):
            reason: Any = getattr(port.value, "socketError", port.value)
            if getattr(reason, "errno", None) == errno.EADDRINUSE:
                raise AddressInUse(endpoint, reason_of(reason), variable)
            raise StartError(f"Cannot listen on {endpoint}: {reason_of(reason)}.")
        limit_socket_buffers(port, self._policy.settings)
        self._ports.append(port)
        for context in reactor.contexts:
            self._certificates.add(below, context, variable)
        listening: IListeningPort = port
        return listening

    @override
    def stopService(self) -> Deferred[Any]:
        """Stop listening.

        :return: fires when all ports are closed.
        """
        super().stopService()
        ports, self._ports = self._ports, []
        return DeferredList([maybeDeferred(port.stopListening) for port in ports])

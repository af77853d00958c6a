"""The interfaces through which the calls of a ``Database`` run, over a network or inside a node."""

from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from nuntwist.client.calls.options import Timed
from nuntwist.client.connection import ClientConnection
from nuntwist.client.files.chunks import ChunkRequest
from nuntwist.client.requests import PendingRequest, Reply, RequestKind
from nuntwist.client.settings import Status
from nuntwist.client.state import Subscription
from nuntwist.client.values import Body
from nuntwist.client.waiting import AbortCall, Start


class Backend(Protocol):
    """Runs the requests of one session. ``ClientConnection`` is the back end that uses a
    network, and documents these members. Only ``seconds``, ``now`` and the attributes are
    thread-safe."""

    id: str
    status: Status
    user: str | None
    roles: tuple[str, ...]
    anonymous_token: str | None
    timeout: float | None

    @property
    def has_backlog(self) -> bool:
        """Whether a new write would have to wait for a connection."""

    @property
    def combines_writes(self) -> bool:
        """Whether ``submit`` takes a request that has ``make_parts``."""

    @property
    def position(self) -> str:
        """The resume token: the point in the node's log up to which the watches have received all
        changes."""

    @property
    def base_url(self) -> str:
        """The HTTP URL of the current node, without a final slash; empty inside a node."""

    def seconds(self) -> float:
        """Read the clock by which timeouts are measured."""

    def now(self) -> int:
        """Return the time on the node's clock, in milliseconds since 1970."""

    def new_key(self, prefix: str) -> str:
        """Generate a key that sorts by the node's time."""

    def submit(self, request: PendingRequest) -> AbortCall:
        """Run a request after all earlier ones, and pass its outcome to its ``reply``."""

    def transfer(self, request: ChunkRequest, reply: Reply) -> AbortCall:
        """Try once to move a chunk of a file; pass a ``ChunkResponse`` or an error to ``reply``."""

    def subscribe(self, subscription: Subscription) -> None:
        """Begin a subscription."""

    def unsubscribe(self, subscription: Subscription) -> None:
        """End a subscription."""


class Driver(Protocol):
    """Lets the public calls use a back end, which may run in another thread."""

    @property
    def backend(self) -> Backend:
        """The object that runs the requests, such as a ``ClientConnection``."""

    async def wait(self, start: Start, timeout: float | None) -> Any:
        """Run ``start`` in the back end's thread; return or raise its outcome."""

    async def offload(self, function: Callable[[], Any]) -> Any:
        """Return the result of a function that may block, without blocking an event loop."""

    def soon(self, action: Callable[[], object]) -> None:
        """Call a function in the back end's thread. Any thread may call this."""

    async def stop(self) -> None:
        """Close the connection, if there is one, and wait briefly for the closing handshake."""


class NetworkDriver(Driver, Protocol):
    """A ``Driver`` whose requests go to a node over the network, through a
    ``ClientConnection``."""

    connection: ClientConnection


class Caller:
    """The base of the classes that define the calls of a ``Database``."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._backend = driver.backend

    def _timeout(self, options: Timed) -> float | None:
        return options.get("timeout", self._backend.timeout)

    def _submit(self, request: PendingRequest) -> AbortCall:
        return self._backend.submit(request)

    def _call(
        self,
        method: str,
        params: dict[str, Any],
        options: Timed,
        kind: RequestKind = RequestKind.WRITE,
        is_backlog: bool = False,
    ) -> Awaitable[Body]:
        def start(reply: Reply) -> AbortCall:
            request = PendingRequest(method, params, kind, reply, is_backlog=is_backlog)
            return self._submit(request)

        return self._driver.wait(start, self._timeout(options))

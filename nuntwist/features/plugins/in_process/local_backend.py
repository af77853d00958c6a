"""What the Python client's drivers in a node and in its application process have in common."""

import random
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec import json

from nuntwist.client.errors import Invalid, Timeout, WriteTimeout
from nuntwist.client.generated_keys import NewKeys
from nuntwist.client.requests import PendingRequest, RequestKind
from nuntwist.client.settings import Status
from nuntwist.client.state import Subscription
from nuntwist.client.waiting import AbortCall

CHUNK_TIMEOUT: Final = partial(Timeout, "the file store has not responded in time")


class LocalBackend:
    """The parts of the client's back end that are the same in a node and its application process.

    :param wall: returns the seconds since 1970.
    """

    id = ""
    user: str | None = None
    roles: tuple[str, ...] = ()
    anonymous_token: str | None = None
    timeout: float | None = None
    has_backlog = False
    combines_writes = False
    position = ""
    base_url = ""

    def __init__(self, wall: Callable[[], float]) -> None:
        self.status: Status = "online"
        self._wall = wall
        # Use a lambda, because a bound method would create a reference cycle, and a cycle is never
        # collected after gc.freeze.
        self._new_keys = NewKeys(lambda: int(wall() * 1000), random.SystemRandom())

    def seconds(self) -> float:
        """Return the wall time."""
        return float(self._wall())

    def now(self) -> int:
        """Return the wall time in milliseconds."""
        return int(self.seconds() * 1000)

    def new_key(self, prefix: str) -> str:
        """Generate a unique key with the given prefix. Such keys sort by their time of creation."""
        return self._new_keys.next(prefix)

    def subscribe(self, subscription: Subscription) -> None:
        """Fail a subscription with an error, because code inside the node cannot watch keys through
        this API."""
        subscription.error = Invalid("code inside the node cannot watch or listen")
        subscription.wake()

    def unsubscribe(self, subscription: Subscription) -> None:
        """Do nothing, because :meth:`subscribe` never starts a subscription."""


def encode_params(request: PendingRequest) -> bytes:
    """Return the parameters of a request as JSON, after generating its key if it needs one."""
    if request.make_key is not None:
        request.params["key"] = request.make_key()
    return json.encode(request.params)


def timeout_of(request: PendingRequest) -> AbortCall:
    """Return the function that creates the error for a request that has timed out."""
    error = Timeout if request.kind is RequestKind.READ else WriteTimeout
    return partial(error, "the call got no response in time")

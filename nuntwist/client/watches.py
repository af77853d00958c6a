"""The streams of ``watch``, ``watch_call`` and ``listen``, and the items that they yield."""

import logging
import weakref
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Generic, Self, TypeVar, cast, override

from msgspec import Raw

from nuntwist.client.calls.arguments import checked
from nuntwist.client.driver import Driver
from nuntwist.client.errors import Closed, Invalid, NuntwistError, Timeout, error_of
from nuntwist.client.requests import Reply
from nuntwist.client.state import Delta, Listener, Subscription
from nuntwist.client.values import Body, Move, decode
from nuntwist.client.waiting import AbortCall

_Inner_co = TypeVar("_Inner_co", covariant=True)
_logger = logging.getLogger("nuntwist.client")


class Wrapper(Generic[_Inner_co]):  # noqa: UP046 (the inferred variance would be wrong)
    """The base class of the blocking and Twisted API classes. Each wraps an object, ``inner``,
    whose methods are coroutines."""

    def __init__(self, inner: _Inner_co) -> None:
        self.inner = inner


class _Decoder:
    """Decodes the values of one stream. It leaves out a value of the wrong type, because one bad
    write must not stop every program that watches its key."""

    def __init__(self, kind: Any) -> None:
        self._kind = kind
        self._has_warned = False

    def __call__(self, key: str, text: Raw) -> Any:
        """Return the value, or the ``Invalid`` that says what is wrong with it."""
        try:
            return decode(key, text, self._kind)
        except Invalid as error:
            if not self._has_warned:
                self._has_warned = True
                _logger.warning("%s; it is left out, and so are further such values", error)
            return error


class Picture[T = Any](Mapping[str, T]):
    """The result of a watch: the keys with their values at one point in time, sorted by key or in
    the order of the query.

    A watch yields the same object each time and updates it in place, so the cost depends on the
    change and not on the number of keys. ``dict(result)`` makes a copy that stays unchanged.

    :ivar changed: the keys that were set or removed since the previous result.
    :ivar position: an opaque token from which ``watch(since=...)`` can resume.
    :ivar reset: whether the node has sent all keys again. A program that resumed with ``since``
        must then drop from its own copy the keys that are not in this result.
    :ivar prefixes: the sub-prefixes that a shallow query has found, each with its number of keys.
    :ivar count: the result of a query with ``count``; otherwise the number of keys in this result.
    :ivar truncated: always False, because a live query that overflows raises ``TooLarge``.
    :ivar invalid: the keys that are left out because their values do not have the requested type,
        each with the reason.
    """

    def __init__(self, pattern: str, kind: type[T] | None) -> None:
        self.changed: frozenset[str] = frozenset()
        self.position = ""
        self.reset = False
        self.prefixes: dict[str, int] = {}
        self.count = 0
        self.truncated = False
        self.invalid: dict[str, str] = {}
        self._pattern = pattern
        self._decode = _Decoder(kind)
        self._values: dict[str, T] = {}
        self._order: list[str] | None = None

    @property
    def value(self) -> T | None:
        """The value, if one key is watched; None while the key does not exist."""
        return self._values.get(self._pattern)

    @override
    def __getitem__(self, key: str) -> T:
        return self._values[key]

    @override
    def __len__(self) -> int:
        return len(self._values)

    @override
    def __iter__(self) -> Iterator[str]:
        if self._order is None:
            self._order = sorted(self._values)
            # Keep the dict sorted too, so that the next sort is nearly linear.
            self._values = {key: self._values[key] for key in self._order}
        return iter(self._order)

    @override
    def __repr__(self) -> str:
        return f"Picture({dict(self)!r})"

    def apply(self, delta: Delta) -> Self:
        """Apply changes in place. Only the stream of the watch calls this."""
        values = self._values
        has_other_keys = False
        for key, text in delta.changes.items():
            was_there = key in values
            value = self._decode(key, text) if text else None
            self.invalid.pop(key, None)
            if isinstance(value, Invalid):
                self.invalid[key] = str(value)
            if text and key not in self.invalid:
                values[key] = cast(T, value)
            else:
                values.pop(key, None)
            has_other_keys |= was_there != (key in values)
        if delta.order is not None:
            self._order = [key for key in delta.order if key in values]
        elif has_other_keys:
            self._order = None
        self.changed = frozenset(delta.changes)
        self.prefixes = dict(delta.prefixes)
        self.position = delta.position
        self.reset = delta.reset
        self.count = len(values) if delta.total is None else delta.total
        return self


class CallResult[T = Any]:
    """The outcome of one run of a query function. An error does not end the stream: the function
    runs again when something that it has read changes.

    :ivar error: why there is no value: the function has refused or failed, or its result does not
        have the requested type. Otherwise None.
    :ivar position: the point in the node's log at which the function has run.
    """

    def __init__(self, name: str, kind: type[T] | None, update: Move) -> None:
        self.position = update.position
        self.error: NuntwistError | None = None
        if update.error is not None:
            self.error = error_of(update.error.message, update.error.data)
            return
        try:
            self._value: T = decode(name, update.value, kind)
        except Invalid as error:
            self.error = error

    @property
    def value(self) -> T:
        """What the function has returned. Reading it raises ``error`` if there is one."""
        if self.error is not None:
            raise self.error
        return self._value

    @override
    def __repr__(self) -> str:
        return f"CallResult({self.error or self._value!r})"


@dataclass(frozen=True, slots=True)
class Message[T = Any]:
    """A message that another session has published.

    :ivar sender: the ``id`` of that session; empty if it has none, as over HTTP.
    """

    key: str
    value: T
    sender: str


def message_decoder[T = Any](kind: type[T] | None) -> Callable[[Body], Message[T] | None]:
    """Create the function that converts a notification into a ``Message``. That function returns
    None if the value does not have the type ``kind``."""
    decode_value = _Decoder(kind)

    def show(body: Body) -> Message[T] | None:
        value = decode_value(body.key, body.value)
        return None if isinstance(value, Invalid) else Message(body.key, value, body.sender)

    return show


class Stream[Item]:
    """The results of a watch, or the messages of a listener, for one reader.

    Iteration ends when the stream or its database is closed. If the node refuses the subscription,
    at once or later, reading raises that error. A lost connection is not an error. Entering the
    stream as a context manager waits until the node has confirmed the subscription. The stream is
    closed when it is garbage-collected.

    :param show: converts an update of the subscription into an item, or returns None to skip it.
    """

    def __init__(
        self, driver: Driver, subscription: Subscription, show: Callable[[Any], Item | None]
    ) -> None:
        self._driver = driver
        self._subscription = subscription
        self._show = show
        self._is_read = False
        self._update: object = None
        driver.soon(partial(driver.backend.subscribe, subscription))
        end = partial(driver.backend.unsubscribe, subscription)
        self._finalizer = weakref.finalize(self, driver.soon, end)
        # Do not close the stream at exit, because the program's ``atexit`` functions may still read
        # it.
        self._finalizer.atexit = False

    @property
    def dropped(self) -> int:
        """How many messages were dropped because they were read too slowly."""
        return self._subscription.dropped if isinstance(self._subscription, Listener) else 0

    def close(self) -> None:
        """End the subscription. Any thread may call this."""
        # Detach the finalizer and run its callback directly, because calling a finalizer does
        # nothing once weakref's own ``atexit`` function has run.
        if detached := self._finalizer.detach():
            _, soon, arguments, _ = detached
            soon(*arguments)

    @checked
    async def next(self, timeout: float | None = None) -> Item:
        """Wait for the next item.

        :param timeout: in seconds; None for no limit.
        :raise Timeout: if no item arrives in time; the stream can still be read.
        :raise Closed: if the stream has ended.
        """
        while True:
            item = self._show(await self._until(self._take, timeout))
            self._update = None
            if item is not None:
                return item

    def _take(self) -> object:
        # Keep the update until ``next`` has returned it, in case the reader is cancelled meanwhile.
        if self._update is None:
            self._update = self._subscription.take(self._driver.backend.position)
        return self._update

    async def begun(self) -> None:
        """Wait until the node has confirmed the subscription."""
        timeout = self._driver.backend.timeout
        await self._until(lambda: self._subscription.has_begun or None, timeout)

    async def _until(self, look: Callable[[], object], timeout: float | None) -> Any:
        """Wait until ``look``, called in the connection's thread, returns a value (not None)."""
        subscription = self._subscription

        def give_up() -> NuntwistError:
            subscription.wake = lambda: None
            return Timeout(f"timed out waiting for {subscription.pattern}")

        def start(reply: Reply) -> AbortCall:
            def wake() -> None:
                outcome = subscription.error or look()
                if outcome is not None:
                    subscription.wake = lambda: None
                    reply(outcome)

            subscription.wake = wake
            wake()
            return give_up

        if self._is_read:
            raise Invalid("another reader waits for this stream; give each reader its own")
        self._is_read = True
        try:
            return await self._driver.wait(start, timeout)
        finally:
            self._is_read = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        try:
            return await self.next()
        except Closed:
            raise StopAsyncIteration from None

    async def __aenter__(self) -> Self:
        await self.begun()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class StreamWrapper[Item](Wrapper[Stream[Item]]):
    """The members of a stream that never wait, for the blocking and the Twisted client."""

    @property
    def dropped(self) -> int:
        """How many messages were dropped because they were read too slowly."""
        return self.inner.dropped

    def close(self) -> None:
        """Unsubscribe, which also ends a loop over this stream. Any thread may call this."""
        self.inner.close()

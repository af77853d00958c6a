"""Stores the logs of a replica set in NATS JetStream (docs/operations/engines.md).

Each log is a stream, and the sequence number of a message is the number of its entry. An append is
published with the stream's expected last sequence number. The stream republishes each committed
message and the nodes subscribe to that subject, so they need no JetStream consumers.

The client, nats-py, needs asyncio. It runs in a thread, so that the node keeps its own reactor.
"""

import asyncio
import base64
import itertools
import json
import re
import socket
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from http.client import HTTPException
from typing import Any, Final, cast
from urllib.parse import parse_qsl, unquote, urlsplit
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.errors import NoRespondersError
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorFromThreads
from zope.interface import implementer

from nuntwist.base.addresses import join_address
from nuntwist.base.sockets import open_socket
from nuntwist.base.tls import client_context
from nuntwist.errors import EngineRefuses, EngineUnavailable, StartError
from nuntwist.interfaces import MAX_ENTRY, Engine, ISharedLog, ISharedLogKind, LogPage

Json = dict[str, Any]

OLDEST_SERVER: Final = (2, 12)
NEEDED_PAYLOAD: Final = MAX_ENTRY + 1024
"""The largest entry with its headers, in bytes."""
READ_BYTES: Final = 1 << 20
QUEUED_NOTIFICATIONS: Final = 64
"""The maximum number of notifications of new entries that may wait for the reactor thread. Older
ones are dropped, and the node reads those entries from the stream instead."""

# These times are in seconds.
CALL_TIMEOUT: Final = 1.8
CONNECT_TIMEOUT: Final = 1.0
RETRY_PAUSE: Final = 0.1
PROBE_INTERVAL: Final = 1.0
PATIENCE: Final = 1.5
"""Seconds of failing calls after which the next NATS server is tried, because the current one may
be cut off from its cluster."""
START_TIMEOUT: Final = 15.0
"""How long a start waits for JetStream, whose elections take up to 9 seconds."""
LEADER_LEASE: Final = 3.0
"""Seconds for which a stream's leader is trusted after it has heard from a majority. NATS needs 4
seconds to elect another."""

# These are error codes of the JetStream API.
_NO_SUITABLE_SERVERS: Final = 10005
_NO_STREAM: Final = 10059
_WRONG_LAST_SEQUENCE: Final = 10071
_NOT_CLUSTERED: Final = 10074
_OVER_A_LIMIT: Final = frozenset((10002, 10023, 10047, 10054, 10077, 10109))
"""The JetStream error codes for an append that is refused because the stream is sealed, or because
a limit is exceeded (of the account, the server, the message size or the stream)."""

_REQUIRED: Final[Json] = {
    "storage": "file",
    "retention": "limits",
    "discard": "new",
    "max_age": 0,
    "max_msgs_per_subject": -1,
    "allow_direct": True,
}
"""The settings that each stream must have. With ``discard: new``, a full stream refuses new
messages instead of dropping old ones."""
_FORBIDDEN: Final = ("no_ack", "sealed", "deny_purge", "mirror", "sources", "subject_transform")
_URL_FORM: Final = (
    "NUN_OPLOG must look like nats://user:password@host:4222,host:4222?option=value, with special "
    "characters percent-encoded. The options are creds and monitor; with tls:// also ca, cert, key."
)
_NEEDS_MONITORS: Final = (
    "A new replica set needs ?monitor=http://HOST:8222,... in NUN_OPLOG, with ports that all"
    " respond: without 'sync_interval: always', NATS can lose acknowledged writes. If a service"
    " hides those ports, ask its provider about that setting, and write ?monitor=none."
)


@dataclass(frozen=True, slots=True)
class Address:
    """A parsed NATS URL.

    :ivar servers: the URL of each server, without credentials.
    :ivar monitors: the URLs of the servers' monitoring ports; None if the operator has waived the
        check of their settings.
    :ivar login: arguments of ``Client.connect`` for TLS and credentials.
    """

    servers: list[str]
    monitors: list[str] | None
    login: Json = field(repr=False)


def parse_url(url: str) -> Address:
    """Read a URL, and the certificates that it names.

    :raise StartError: if the URL is invalid. The message omits the URL, which may hold a password.
    """
    scheme, _, rest = url.partition("://")
    place, _, query = rest.partition("?")
    user, _, hosts = place.removesuffix("/").rpartition("@")
    options = dict(parse_qsl(query, keep_blank_values=True))
    known = {"creds", "monitor", *(("ca", "cert", "key") if scheme == "tls" else ())}
    is_waived = options.get("monitor") == "none"
    monitors = options["monitor"].split(",") if "monitor" in options and not is_waived else []
    try:
        if options.keys() - known or "/" in user or re.search(r"[/#\s]", hosts):
            raise ValueError
        servers = [urlsplit(f"{scheme}://{host}") for host in hosts.split(",")]
        if not all(server.hostname and server.port != 0 for server in servers):
            raise ValueError
        if not all(re.fullmatch(r"https?://[^@\s]+", monitor) for monitor in monitors):
            raise ValueError
    except ValueError:
        raise StartError(_URL_FORM) from None
    login: Json = {}
    if ":" in user:
        login["user"], login["password"] = map(unquote, user.split(":", 1))
    elif user:
        login["token"] = unquote(user)
    try:
        if "creds" in options:
            with open(options["creds"], "rb") as file:
                content = file.read()
            # nats-py loops forever on a credentials file that lacks one of these sections.
            if b"BEGIN NATS USER JWT" not in content or b"BEGIN USER NKEY SEED" not in content:
                raise StartError("The file creds of NUN_OPLOG is not a NATS credentials file.")
            if b"\r" in content:
                raise StartError("The file creds of NUN_OPLOG must have LF line ends, not CRLF.")
            login["user_credentials"] = options["creds"]
        if scheme == "tls":
            login["tls"] = context = client_context(options.get("ca"))
            if "cert" in options:
                context.load_cert_chain(options["cert"], options.get("key"), password="")
    except OSError as error:
        raise StartError(
            f"A file that NUN_OPLOG names (ca, cert, key, creds) cannot be used: {error.strerror}."
        ) from None
    urls = [server.geturl() + ("" if server.port else ":4222") for server in servers]
    return Address(urls, None if is_waived else monitors, login)


class _Refused(EngineUnavailable):
    """JetStream has responded with an error."""

    def __init__(self, error: Json) -> None:
        super().__init__(f"JetStream says: {error.get('description')}")
        self.code = error.get("err_code")


def _explain(error: BaseException) -> str:
    if isinstance(error, NoRespondersError):
        return "JetStream is not enabled, or the stream has no leader"
    if isinstance(error, TimeoutError):
        return "no response in time"
    return str(error).removeprefix("nats: ") or type(error).__name__


def _reachable_url(server: str) -> str:
    """Return the URL of a server. If its name has several addresses, replace the name with one that
    accepts connections, because nats-py never gets past an address that is silent."""
    url = urlsplit(server)
    host = url.hostname or ""
    if len(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)) == 1:
        return server
    with open_socket(host, url.port or 0, CONNECT_TIMEOUT) as probe:
        return f"{url.scheme}://{join_address(*probe.getpeername()[:2])}"


class _Connection:
    """The asyncio thread, and its connection to one NATS server at a time.

    The automatic reconnection of nats-py is not used. It would keep calls in a buffer, give up
    after some errors, and stay with a server that responds to pings but is cut off from the others.

    Other threads may call the public methods that are not coroutines.
    """

    def __init__(self, address: Address, prefix: str, reactor: IReactorFromThreads) -> None:
        self.reactor = reactor
        self.prefix = prefix
        self.permission_error = ""
        """The last permissions error. The server reports these separately from the failed call."""
        self._address = address
        self._servers: Iterator[str] = itertools.cycle(address.servers)
        self._client: Client | None = None
        self._problem = ""
        self._failing_since: float | None = None
        self._probed_at = float("-inf")
        self._connected = asyncio.Event()
        self._subscriptions: list[tuple[str, Callable[[Msg], Awaitable[None]]]] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._closing = asyncio.Event()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run, name="nats", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._serve())

    async def _serve(self) -> None:
        await self._closing.wait()
        if self._client is not None:
            await self._close(self._client)

    def close(self) -> None:
        """End the connection and the thread. Calls that are under way fail."""
        with suppress(RuntimeError):  # It is closed already.
            self._loop.call_soon_threadsafe(self._closing.set)
        self._thread.join(3)

    def block[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Run a coroutine function in the thread, and wait for its result."""

        async def run() -> T:
            return await work()

        return asyncio.run_coroutine_threadsafe(run(), self._loop).result()

    def call[T](self, work: Callable[[Client], Awaitable[T]]) -> Deferred[T]:
        """Run ``work`` in the asyncio thread through :meth:`attempt`, and return a Deferred with
        its result. Cancelling the Deferred does not stop the work, which continues until its own
        timeout."""
        result: Deferred[T] = Deferred(lambda _: None)

        def finish(fire: Callable[[Any], None], value: object) -> None:
            if not result.called:
                fire(value)

        async def run() -> None:
            outcome: tuple[Callable[[Any], None], object]
            outcome = result.errback, EngineUnavailable("NATS: the connection is closed")
            try:
                outcome = result.callback, await self.attempt(work)
            except EngineUnavailable as error:
                outcome = result.errback, EngineUnavailable(f"NATS: {error}")
            finally:
                self.reactor.callFromThread(finish, *outcome)

        try:
            self._loop.call_soon_threadsafe(self._spawn, run)
        except RuntimeError:
            result.errback(EngineUnavailable("NATS: the connection is closed"))
        return result

    def _spawn(self, work: Callable[[], Any]) -> None:
        # Keep a reference to the task until it is done, because the asyncio loop keeps only a weak
        # one.
        task = self._loop.create_task(work())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def attempt[T](self, work: Callable[[Client], Awaitable[T]]) -> T:
        """Call a function with the connected client, within ``CALL_TIMEOUT``.

        :raise EngineUnavailable: for any failure.
        """
        client = None
        began = 0.0
        try:
            async with asyncio.timeout(CALL_TIMEOUT):
                while (client := self._client) is None:
                    await self._connected.wait()
                began = self._loop.time()
                result = await work(client)
        except Exception as error:
            if client is None:
                raise EngineUnavailable(self._problem or "not connected") from None
            if client is self._client:
                self._failing_since = self._failing_since or began
                if client.is_closed or self._loop.time() - self._failing_since >= PATIENCE:
                    self._leave(client)
            raise EngineUnavailable(_explain(error) + self.permission_error) from None
        self._failing_since = None
        return result

    def subscribe(self, subject: str, receive: Callable[[Msg], Awaitable[None]]) -> None:
        """Subscribe on this connection and on all later ones."""

        async def run() -> None:
            self._subscriptions.append((subject, receive))
            if self._client is not None:
                # This fails only on a closed connection, and reconnecting subscribes again.
                with suppress(Exception):
                    await self._client.subscribe(subject, cb=receive)

        self._loop.call_soon_threadsafe(self._spawn, run)

    async def connect(self) -> None:
        """Try each server once.

        :raise EngineUnavailable: with the reason for each, if none accepts the connection.
        """
        problems = []
        for server in itertools.islice(self._servers, len(self._address.servers)):
            client = Client()
            try:
                await self._log_in(client, server)
            except Exception as error:
                problems.append(f"{server}: {_explain(error)}")
                self._spawn(partial(self._close, client))
            else:
                self._client = client
                self._failing_since = None
                self._problem = ""
                self._connected.set()
                self._spawn(partial(self._probe, client))
                return
        self._problem = "; ".join(problems)
        raise EngineUnavailable(self._problem)

    async def _probe(self, client: Client) -> None:
        # This fails only when the connection ends, which is handled elsewhere.
        with suppress(Exception):
            while client is self._client:
                await client.flush()
                self._probed_at = self._loop.time()
                await asyncio.sleep(PROBE_INTERVAL)

    def silence(self) -> float:
        """Return the seconds since a server has responded to a ping."""
        return self._loop.time() - self._probed_at

    async def _log_in(self, client: Client, server: str) -> None:
        async def closed() -> None:
            self._leave(client)

        async def on_error(error: Exception) -> None:
            if "permissions violation" in str(error).lower():
                self.permission_error = f" ({_explain(error)})"

        self.permission_error = ""
        choosing = asyncio.to_thread(_reachable_url, server)
        await client.connect(
            await asyncio.wait_for(choosing, 2 * CONNECT_TIMEOUT),
            tls_hostname=urlsplit(server).hostname,
            name=self.prefix,
            inbox_prefix=f"{self.prefix}.inbox",
            allow_reconnect=False,
            # After a failure the client tries the server once more before it gives up.
            max_reconnect_attempts=1,
            reconnect_time_wait=0,
            connect_timeout=cast(int, CONNECT_TIMEOUT),
            ping_interval=1,
            max_outstanding_pings=3,
            closed_cb=closed,
            error_cb=on_error,
            **self._address.login,
        )
        version = client.connected_server_version
        if (version.major, version.minor) < OLDEST_SERVER:
            raise EngineUnavailable(
                f"its version is {version.major}.{version.minor}, "
                f"and {OLDEST_SERVER[0]}.{OLDEST_SERVER[1]} or later is needed"
            )
        if client.max_payload < NEEDED_PAYLOAD:
            raise EngineUnavailable(
                f"its max_payload is {client.max_payload}, and {NEEDED_PAYLOAD} or more is needed"
            )
        for subject, receive in self._subscriptions:
            await client.subscribe(subject, cb=receive)

    def _leave(self, client: Client) -> None:
        if client is self._client and not self._closing.is_set():
            self._client = None
            self._connected.clear()
            self._spawn(partial(self._close, client))
            self._spawn(self._reconnect)

    async def _reconnect(self) -> None:
        while not self._closing.is_set():
            with suppress(EngineUnavailable):
                return await self.connect()
            await asyncio.sleep(RETRY_PAUSE * 2)

    async def _close(self, client: Client) -> None:
        with suppress(Exception):
            await asyncio.wait_for(client.close(), CONNECT_TIMEOUT)


async def _request(
    client: Client, subject: str, body: bytes, headers: dict[str, str] | None = None
) -> Json:
    reply = await client.request(subject, body, timeout=CALL_TIMEOUT, headers=headers)
    response: Json = json.loads(reply.data)
    if "error" in response:
        raise _Refused(response["error"])
    return response


def _accepted(result: bool | EngineRefuses) -> bool:
    if isinstance(result, EngineRefuses):
        raise result
    return result


@implementer(ISharedLog)
class _Stream:
    """A shared log that is stored in one JetStream stream. Its coroutines run in the asyncio
    thread, and its other methods in the reactor thread."""

    def __init__(self, connection: _Connection, set_name: str, log: str) -> None:
        self.name = f"nuntwist_{set_name}_{log}"
        self._connection = connection
        self._subject = f"{connection.prefix}.append.{log}"
        self._news = f"{connection.prefix}.new.{log}"
        self._followers: list[Callable[[int, bytes | None], None]] = []
        self._notifications: deque[tuple[int, bytes]] = deque(maxlen=QUEUED_NOTIFICATIONS)
        self._is_scheduled = False

    def append(self, after: int, data: bytes) -> Deferred[bool]:
        return self._connection.call(partial(self._append, after, data)).addCallback(_accepted)

    def read(self, after: int, limit: int) -> Deferred[LogPage]:
        return self._connection.call(partial(self._read, after, limit))

    def follow(self, tell: Callable[[int, bytes | None], None]) -> None:
        self._followers.append(tell)
        if len(self._followers) == 1:
            self._connection.subscribe(self._news, self._receive)

    def trim(self, before: int) -> Deferred[None]:
        if before <= 1:
            # There is nothing to trim, and a purge up to 0 would delete the whole stream.
            return succeed(None)
        return self._connection.call(partial(self._trim, before))

    async def _api(self, client: Client, verb: str, body: Json) -> Json:
        return await _request(
            client, f"$JS.API.STREAM.{verb}.{self.name}", json.dumps(body).encode()
        )

    async def _append(self, after: int, data: bytes, client: Client) -> bool | EngineRefuses:
        # Make the append conditional on the stream's last sequence number. The per-subject sequence
        # number would not do, because a purge resets it.
        condition = {"Nats-Expected-Last-Sequence": str(after)}
        try:
            response = await _request(client, self._subject, data, condition)
        except _Refused as refusal:
            if refusal.code == _WRONG_LAST_SEQUENCE:
                return False
            if refusal.code in _OVER_A_LIMIT:
                # Return the error: raising it would count as a failure of the connection.
                return EngineRefuses(f"NATS: {refusal}")
            raise
        if response["seq"] != after + 1:
            raise EngineUnavailable(f"entry {after + 1} was stored as {response['seq']}")
        return True

    async def _trim(self, before: int, client: Client) -> None:
        await self._api(client, "PURGE", {"seq": before})

    async def _read(self, after: int, limit: int, client: Client) -> LogPage:
        # A JetStream "direct get" may be served by any replica, however far it lags. So ask the
        # stream's leader where the log ends. If the replica lacks the first wanted entry, get that
        # from the leader too.
        state = (await self._info(client))["state"]
        first = max(after + 1, state["first_seq"])
        last = state["last_seq"]
        if first > last or not state["messages"] or limit < 1:
            return LogPage(last, [])
        entries = await self._read_replica(client, first, limit)
        if not entries or entries[0][0] != first:
            wanted = {"seq": first, "next_by_subj": self._subject}
            found = (await self._api(client, "MSG.GET", wanted))["message"]
            entries = [(found["seq"], base64.b64decode(found.get("data", "")))]
        return LogPage(max(last, entries[-1][0]), entries)

    async def _info(self, client: Client) -> Json:
        """Get the stream's state from its leader; fail if that leader may have been deposed."""
        info = await self._api(client, "INFO", {})
        if (replicas := info["config"]["num_replicas"]) > 1:
            cluster = info.get("cluster", {})
            silences = [other.get("active", 0) / 1e9 for other in cluster.get("replicas", ())]
            received = sum(0 < silence < LEADER_LEASE for silence in silences)
            if not cluster.get("leader") or received < replicas // 2:
                raise EngineUnavailable(f"the stream {self.name} has no leader with a majority")
        return info

    async def _read_replica(
        self, client: Client, first: int, limit: int
    ) -> list[tuple[int, bytes]]:
        """Read consecutive entries from any replica, with a batched direct get."""
        wanted = {"seq": first, "batch": limit, "max_bytes": READ_BYTES}
        entries: list[tuple[int, bytes]] = []
        inbox = await client.subscribe(client.new_inbox())
        try:
            await client.publish(
                f"$JS.API.DIRECT.GET.{self.name}", json.dumps(wanted).encode(), inbox.subject
            )
            # Stop reading at a status message (which has no sequence number), at a gap in the
            # numbers, or at a timeout.
            with suppress(TimeoutError):
                while True:
                    message = await inbox.next_msg(CALL_TIMEOUT / 2)
                    number = int((message.headers or {}).get("Nats-Sequence", 0))
                    if not number or (entries and number != entries[-1][0] + 1):
                        break
                    entries.append((number, message.data))
        finally:
            with suppress(Exception):
                await inbox.unsubscribe()
        return entries

    async def _receive(self, message: Msg) -> None:
        if message.headers and "Nats-Sequence" in message.headers:
            self._notifications.append((int(message.headers["Nats-Sequence"]), message.data))
            if not self._is_scheduled:
                self._is_scheduled = True
                self._connection.reactor.callFromThread(self._notify)

    def _notify(self) -> None:
        self._is_scheduled = False
        for _ in range(len(self._notifications)):
            number, data = self._notifications.popleft()
            for tell in self._followers:
                tell(number, data)

    async def prepare(self, client: Client, is_checked: bool) -> Json | None:
        """Create the stream unless it exists, and return what its leader says about it.

        :param is_checked: whether ``sync_interval`` was checked, or the operator has waived that.
        :return: None if the stream is missing, and a cluster needs that check first.
        """
        try:
            return await self._info(client)
        except _Refused as refusal:
            if refusal.code != _NO_STREAM:
                raise
        config = {
            **_REQUIRED,
            "name": self.name,
            "subjects": [self._subject],
            "republish": {"src": self._subject, "dest": self._news},
            "deny_delete": True,
        }
        # Only the response to this request tells a cluster from a single server. So without the
        # check, it asks for servers that no cluster has.
        placement = {} if is_checked else {"placement": {"tags": ["nuntwist-no-such-server"]}}
        try:
            await self._api(client, "CREATE", {**config, **placement, "num_replicas": 3})
        except _Refused as refusal:
            if refusal.code == _NO_SUITABLE_SERVERS and not is_checked:
                return None
            if refusal.code != _NOT_CLUSTERED:
                raise
            await self._api(client, "CREATE", {**config, "num_replicas": 1})
        return await self._info(client)

    def wrong_settings(self, info: Json) -> Iterator[str]:
        """Describe each setting with which the stream could lose entries or would not work."""
        config = info["config"]
        for name, needed in {**_REQUIRED, "subjects": [self._subject]}.items():
            if config.get(name) != needed:
                yield f"{name} is {json.dumps(config.get(name))} and must be {json.dumps(needed)}"
        yield from (f"{name} must not be set" for name in _FORBIDDEN if config.get(name))
        if config.get("persist_mode") == "async":
            yield "persist_mode must not be async"
        if _clustered(info) and config["num_replicas"] < 3:
            yield f"num_replicas is {config['num_replicas']} and must be 3 or more"
        if 0 < config.get("max_msg_size", -1) < NEEDED_PAYLOAD:
            yield f"max_msg_size must be {NEEDED_PAYLOAD} or more"
        republish = config.get("republish") or {}
        if republish.get("dest") != self._news or republish.get("headers_only"):
            yield f"republish must send whole messages to {self._news}"


def _clustered(info: Json) -> bool:
    return bool(info.get("cluster", {}).get("name"))


def _check_syncing(monitors: list[str]) -> Iterator[str]:
    """Yield warnings about ``sync_interval``, which only a server's monitoring port reveals.

    :raise StartError: if a server acknowledges messages before they are on its disk.
    """
    advice = "Without 'sync_interval: always' a power failure can lose acknowledged writes."
    if not monitors:
        yield f"NUN_OPLOG has no option monitor, so the NATS servers are not checked. {advice}"
    for monitor in monitors:
        opener = build_opener(ProxyHandler({}), HTTPSHandler(context=client_context()))
        try:
            with opener.open(f"{monitor}/varz", timeout=2) as response:
                config = json.load(response)["jetstream"]["config"]
        except OSError, HTTPException, ValueError, LookupError, TypeError:
            # One server that is down must not keep nodes from starting.
            yield f"The NATS server at {monitor} does not report its settings. {advice}"
        else:
            if not config.get("sync_always"):
                raise StartError(f"The NATS server at {monitor} does not sync each write. {advice}")


async def _start(connection: _Connection, streams: list[_Stream], is_checked: bool) -> bool:
    """Connect, and create and check the streams. Return whether the servers form a cluster.

    :param is_checked: see :meth:`_Stream.prepare`.
    """
    try:
        await connection.connect()
    except EngineUnavailable as error:
        raise StartError(f"No NATS server can be used: {error}.") from None
    clock = asyncio.get_running_loop().time
    deadline = clock() + START_TIMEOUT
    for stream in streams:
        while True:
            try:
                info = await connection.attempt(partial(stream.prepare, is_checked=is_checked))
                break
            except EngineUnavailable as error:
                if clock() > deadline or "permissions violation" in str(error).lower():
                    raise StartError(f"The stream {stream.name} cannot be used: {error}.") from None
            await asyncio.sleep(RETRY_PAUSE)
        if info is None:
            raise StartError(_NEEDS_MONITORS)
        if wrong := "; ".join(stream.wrong_settings(info)):
            raise StartError(f"The stream {stream.name} has unsafe settings: {wrong}.")
        is_clustered = _clustered(info)
    return is_clustered


@implementer(ISharedLogKind)
class JetStreamKind:
    """Opens ``nats://`` and ``tls://`` URLs."""

    name = "nats"

    def open(self, url: str, set_name: str, reactor: object) -> Engine:
        """See :meth:`ISharedLogKind.open`."""
        address = parse_url(url)
        if not re.fullmatch(r"[A-Za-z0-9_-]+", set_name):
            raise StartError(
                "On NATS, the name of a replica set has only letters, digits, _ and -."
            )
        warnings = [] if address.monitors is None else list(_check_syncing(address.monitors))
        connection = _Connection(
            address, f"nuntwist.{set_name}", cast(IReactorFromThreads, reactor)
        )
        streams = [_Stream(connection, set_name, log) for log in ("entries", "checkpoints")]
        try:
            clustered = connection.block(partial(_start, connection, streams, not warnings))
        except BaseException:
            connection.close()
            raise
        if not clustered:
            warnings.append(
                "The log is on a single NATS server, and is lost with that server's disk. "
                "Use a cluster of three in production."
            )
        description = f"NATS JetStream at {', '.join(address.servers)}"
        entries, checkpoints = streams
        return Engine(
            entries,
            checkpoints,
            connection.close,
            description,
            warnings,
            silence=connection.silence,
        )


KIND: Final = JetStreamKind()

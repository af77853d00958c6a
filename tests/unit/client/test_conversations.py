"""The Python and JavaScript clients behave alike in each script of ``conversations.txt``.

The header of that file explains its syntax. A client performs an action and returns the resulting
events, each as ``[subject, verb, value]``. The same code compares the events of both clients with
the script.
"""

import json
import random
import re
import subprocess
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from select import select
from subprocess import PIPE
from typing import Any

import pytest
import yaml
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock

from nuntwist.client.connection import ClientConnection
from nuntwist.client.database import Database
from nuntwist.client.errors import NuntwistError
from nuntwist.client.files.chunks import ChunkConnection
from nuntwist.client.health import CancellableCall, HealthCheck
from nuntwist.client.requests import Reply
from nuntwist.client.settings import ConnectionSettings
from nuntwist.client.waiting import Start
from tests.support.node_js import node_js

HERE = Path(__file__).parent
URLS = ["http://one", "http://two"]
NOTIFICATIONS = ("changes", "message", "ended", "event")
ARITY = {"command": 1, "get": 1, "remove": 1, "update": 1, "watch": 1, "listen": 1}
"""The number of arguments before the options of a method, where it is not 2."""

type Event = list[Any]
type Client = Callable[[list[Any]], list[Event]]


# -- the script ----------------------------------------------------------------------------------


@dataclass(frozen=True)
class Line:
    number: int
    text: str


def read(script: str) -> dict[str, list[Line]]:
    """Return the conversations by title, with shared passages (``*``) and loops expanded."""
    conversations: dict[str, list[Line]] = {}
    passages: dict[str, list[Line]] = {}
    lines: list[Line] = []
    for number, text in enumerate(script.splitlines(), 1):
        word, _, rest = text.partition(" ")
        if word in ("==", "--"):
            titled = conversations if word == "==" else passages
            assert rest not in titled, f"line {number} repeats a title"
            lines = titled[rest] = []
        elif word == "*":
            lines += passages[rest]
        elif span := re.fullmatch(r"(\d+)\.\.(\d+):", word):
            numbers = range(int(span[1]), int(span[2]) + 1)
            lines += [Line(number, rest.replace("%", str(one))) for one in numbers]
        elif text.startswith(" "):
            lines[-1] = Line(lines[-1].number, lines[-1].text + text)
        elif text and word != "#":
            lines.append(Line(number, text))
    return conversations


def values(text: str) -> list[Any]:
    return list(yaml.safe_load(f"[{text}]"))


class Play:
    """Plays one conversation, and fails at the first difference from what the client does."""

    def __init__(self, client: Client, language: str) -> None:
        self._client, self._language = client, language
        self._events: list[Event] = []  # Events that the script has not expected yet.
        self._ids: dict[str, object] = {}
        self._session: str | None = None
        self._pending: set[str] = set()
        # Watch results that are held back until no call is pending.
        self._pictures: dict[str, Event] = {}

    def run(self, lines: list[Line]) -> None:
        for line in lines:
            language, text = re.findall(r"^(?:(py|js): )?(.*)", line.text)[0]
            if language in ("", self._language):
                try:
                    self._step(text)
                except AssertionError as error:
                    raise AssertionError(f"line {line.number}: {text}\n{error}") from None
        assert not self._events, f"unexpected at the end: {self._events}"

    def _step(self, text: str) -> None:
        match text.split(" ", 2):
            case ["connect", "alone"]:
                self._act("connect", URLS[:1], None)
            case ["connect", "three"]:
                self._act("connect", [*URLS, "http://three"], None)
            case ["http", target, rest]:
                status, _, node = rest.partition(" from ")
                self._act("http", target, int(status), node)
            case ["probed", *rest]:
                self._act("probed")
                self._expect("probes", "are", values(" ".join(rest)))
            case ["connect", *rest]:
                self._act("connect", URLS, values(" ".join(rest))[0]["tokens"] if rest else None)
            case [name, "=", rest]:
                self._call(name, *rest.split(" ", 1))
            case ["stop", name]:
                self._pending.discard(name)
                self._act("stop", name)
            case ["close" | "accept" | "cut" | "busy" | "garbage" | "healthy" as action]:
                self._act(action)
            case ["wait" | "sleep" as action, seconds]:
                self._act(action, float(seconds))
            case ["←", name, rest]:
                early = self._take_early_watches() if name == "in" else []
                self._act("receive", {"jsonrpc": "2.0", **self._message(name, rest)})
                self._events[:0] = early
            case ["→", name, rest]:
                self._expect_request(name, *rest.split(" ", 1))
            case ["opens", node]:
                self._expect("wire", "opens", f"ws://{node}/v1/ws?database=board")
            case ["hangs", "up", *code]:
                self._expect("wire", "hangs up", int(code[0]) if code else None)
            case ["status", status]:
                self._expect("status", "is", status)
            case [name, "returns" | "fails" | "shows" | "hears" as verb, rest]:
                [value] = values(rest)
                is_ordered = verb == "shows" and isinstance(value, dict)
                self._expect(name, verb, list(value.items()) if is_ordered else value)
            case _:
                raise AssertionError("the script has no such line")

    def _take_early_watches(self) -> list[Event]:
        """Remove the watches that JavaScript has sent right behind its login, so that a script can
        expect them after the response, where Python sends them."""
        early = [
            event
            for event in self._events
            if self._language == "js" and event[1] == "sends" and event[2]["method"] == "watch"
        ]
        self._events = [event for event in self._events if event not in early]
        return early

    def _call(self, name: str, method: str, rest: str) -> None:
        arguments, arity = values(rest), ARITY.get(method, 2)
        [options] = arguments[arity:] or [{}]
        if method == "watch":
            self._act(method, name, arguments[0], options)
        elif method == "listen":
            self._act(method, name, arguments[0])
        else:
            self._pending.add(name)
            self._act("call", name, method, arguments[:arity], options)

    def _message(self, name: str, rest: str) -> dict[str, object]:
        [body] = values(rest.removeprefix("error "))
        if name in NOTIFICATIONS:
            return {"method": name, "params": body}
        if rest.startswith("error "):
            return {"id": self._ids[name], "error": {"code": 400, "message": "no", "data": body}}
        return {"id": self._ids[name], "result": body}

    def _act(self, *action: object) -> None:
        assert not self._events, f"unexpected before this line: {self._events}"
        events = self._client(list(action))
        was_pending = bool(self._pending)
        self._pending -= {name for name, verb, _ in events if verb in ("returns", "fails")}
        for event in events:
            if event[1] == "shows" and was_pending:
                self._pictures[event[0]] = event
            else:
                self._events.append(event)
        if not self._pending:
            self._events += self._pictures.values()
            self._pictures.clear()

    def _take(self, subject: str) -> Event:
        event = next((one for one in self._events if one[0] == subject), None)
        assert event is not None, f"missing; the client did only this: {self._events}"
        self._events.remove(event)
        return event

    def _expect(self, *event: Any) -> None:
        assert_same(self._take(event[0]), event)

    def _expect_request(self, name: str, method: str, rest: str) -> None:
        _, verb, message = self._take("wire")
        assert verb == "sends", f"instead: {verb} {message}"
        self._ids[name] = message.pop("id", None)
        [params] = values(rest)
        if params.get("session") == "S":
            params["session"] = self._session = self._session or message["params"].get("session")
        if method == "login":
            params["client"] = "pause"
        assert_same(message, {"jsonrpc": "2.0", "method": method, "params": params})


def assert_same(done: object, expected: object) -> None:
    """Compare as JSON text, because 0 equals False in Python."""
    text = json.dumps(done, sort_keys=True)
    if text != json.dumps(expected, sort_keys=True):
        raise AssertionError(f"instead: {text}")


# -- the Python client ---------------------------------------------------------------------------


class MidpointRandom(random.Random):
    def random(self) -> float:
        return 0.5


class FakeHost:
    """A fake network and clock for the Python client's connection."""

    def __init__(self, report: Callable[[str, str, object], None]) -> None:
        self._report = report
        self.clock = Clock()
        self.slept = 0.0
        self.probes: list[tuple[str, HealthCheck]] = []
        self.has_socket = self.is_open = False

    def seconds(self) -> float:
        return 1_800_000_000 + self.clock.seconds() + self.slept

    def steady_seconds(self) -> float:
        return self.clock.seconds()

    def call_later(self, seconds: float, function: Callable[[], object]) -> CancellableCall:
        return self.clock.callLater(seconds, function)

    def open(self, url: str) -> None:
        self.has_socket = True
        self._report("wire", "opens", url)

    def send(self, message: bytes) -> None:
        verb = "sends" if self.is_open else "sends on no connection"
        self._report("wire", verb, json.loads(message))

    def close(self, is_final: bool) -> None:
        if self.has_socket:
            self._report("wire", "hangs up", 1000 if is_final else None)
        self.has_socket = self.is_open = False

    def flush(self) -> None:
        """Do nothing, because ``send`` has no buffer."""

    def open_http(self, url: str, http: ChunkConnection) -> Callable[[], object]:
        raise AssertionError("this client transfers no files")

    def check_health(self, url: str, check: HealthCheck) -> None:
        self.health_check = check
        _, path, _, _, host = check.request.decode().split()
        self.probes.append((host + path, check))

    def fetch_token(self, get_token: Callable[[], Any], reply: Reply) -> None:
        token = get_token()
        outcome = OSError("no token") if token == "fails" else token
        self.call_later(40 if token == "slow" else 0, lambda: reply(outcome))


class FakeDriver:
    """Runs the coroutines of a ``Database`` on the fake clock of a ``FakeHost``."""

    def __init__(self, connection: ClientConnection, host: FakeHost) -> None:
        self.backend = connection
        self.connection, self._host = connection, host

    async def wait(self, start: Start, timeout: float | None) -> Any:
        done: Deferred[Any] = Deferred(lambda _: cancel())

        def finish(outcome: object) -> None:
            fire = done.errback if isinstance(outcome, NuntwistError) else done.callback
            self._host.clock.callLater(0, fire, outcome)

        cancel = self.connection.wait(start, timeout, finish)
        return await done

    async def offload(self, function: Callable[[], Any]) -> Any:
        return function()

    def soon(self, action: Callable[[], object]) -> None:
        self._host.call_later(0, action)

    async def stop(self) -> None:
        self.connection.close()


class PythonClient:
    """Applies each action to the Python client, as ``conversations.mjs`` does for JavaScript."""

    def __init__(self) -> None:
        self._events: list[Event] = []
        self._host = FakeHost(self._report)
        self._stops: dict[str, Callable[[], object]] = {}

    def __call__(self, action: list[Any]) -> list[Event]:
        getattr(self, action[0])(*action[1:])
        self.wait(0)
        events, self._events = self._events, []
        return events

    def _report(self, subject: str, verb: str, value: object) -> None:
        self._events.append([subject, verb, value])

    def _run(self, name: str, work: Callable[[], Awaitable[None]]) -> Deferred[None]:
        async def run() -> None:
            try:
                await work()
            except NuntwistError as error:
                self._report(name, "fails", error.kind)
            except CancelledError:
                pass
            except Exception as error:
                self._report("client", "throws", repr(error))

        return Deferred.fromCoroutine(run())

    def connect(self, urls: list[str], tokens: list[str] | None) -> None:
        settings = ConnectionSettings(
            urls,
            "board",
            token=None if tokens else "T1",
            get_token=iter(tokens).__next__ if tokens else None,
            timeout=None,
            on_status=lambda status: self._report("status", "is", status),
        )
        self._connection = ClientConnection(settings, self._host, MidpointRandom())
        self._db = Database(FakeDriver(self._connection, self._host))
        self._connection.start()

    def call(self, name: str, method: str, arguments: list[Any], options: dict[str, Any]) -> None:
        async def work() -> None:
            result = await getattr(self._db, method)(*arguments, **options)
            shown = {"version": result.version} if method == "transaction" else result
            self._report(name, "returns", shown)

        if method == "update":
            arguments.append(lambda value: value + 1)
        self._stops[name] = self._run(name, work).cancel

    def watch(self, name: str, pattern: str, options: dict[str, Any]) -> None:
        async def work() -> None:
            async for picture in stream:
                state = list(picture.items()) if pattern.endswith("*") else picture.value
                self._report(name, "shows", picture.count if "count" in options else state)

        stream = self._db.watch(pattern, **options)
        self._stops[name] = stream.close
        self._run(name, work)

    def listen(self, name: str, pattern: str) -> None:
        async def work() -> None:
            async for message in stream:
                self._report(name, "hears", [message.key, message.value, message.sender])

        stream = self._db.listen(pattern)
        self._stops[name] = stream.close
        self._run(name, work)

    def stop(self, name: str) -> None:
        self._stops[name]()

    def close(self) -> None:
        self._run("close", self._db.close)

    def healthy(self) -> None:
        self._host.health_check.receive(b"HTTP/1.1 200 OK\r\n\r\n")

    def http(self, target: str, status: int, node: str) -> None:
        header = f"Nuntwist-Node: {node}\r\n" if node else ""
        check = dict(self._host.probes)[target]
        for byte in f"HTTP/1.1 {status}\r\n{header}\r\n".encode():
            check.receive(bytes([byte]))

    def probed(self) -> None:
        self._report("probes", "are", [target for target, _ in self._host.probes])

    def accept(self) -> None:
        self._host.is_open = True
        self._connection.opened()

    def cut(self) -> None:
        self._host.has_socket = self._host.is_open = False
        self._connection.lost("it was cut")

    def busy(self) -> None:
        self._host.has_socket = self._host.is_open = False
        self._connection.turned_away()

    def receive(self, message: object) -> None:
        self._connection.received(json.dumps(message).encode())

    def garbage(self) -> None:
        self._connection.received(b"<html>")

    def sleep(self, seconds: float) -> None:
        self._host.slept += seconds

    def wait(self, seconds: float) -> None:
        # Each timer runs at its own time, because it may start the next one.
        clock = self._host.clock
        end = clock.seconds() + seconds
        while due := [one.getTime() for one in clock.getDelayedCalls() if one.getTime() <= end]:
            clock.advance(min(due) - clock.seconds())
        clock.advance(end - clock.seconds())


# -- the tests -----------------------------------------------------------------------------------

CONVERSATIONS = read((HERE / "conversations.txt").read_text(encoding="utf-8"))


@pytest.fixture(scope="module")
def page() -> Iterator[Client]:
    """The JavaScript client, in one Node.js process for all conversations."""
    node = node_js()
    with subprocess.Popen([node, HERE / "conversations.mjs"], stdin=PIPE, stdout=PIPE) as process:

        def act(action: list[Any]) -> list[Event]:
            assert process.stdin is not None
            assert process.stdout is not None
            process.stdin.write(json.dumps(action).encode() + b"\n")
            process.stdin.flush()
            if not select([process.stdout], [], [], 60)[0]:
                process.kill()
            return list(json.loads(process.stdout.readline()))

        yield act
        process.kill()


@pytest.mark.parametrize("title", CONVERSATIONS)
def test_the_python_client_follows_the_script(title: str) -> None:
    Play(PythonClient(), "py").run(CONVERSATIONS[title])


@pytest.mark.parametrize("title", CONVERSATIONS)
def test_the_javascript_client_follows_the_script(title: str, page: Client) -> None:
    Play(page, "js").run(CONVERSATIONS[title])


@pytest.mark.parametrize(
    ("script", "complaint"),
    [
        ("accept", "unexpected at the end"),
        ("accept\ncut", "unexpected before this line"),
        ("→ in login {}", "missing"),
        ("accept\n→ in login {database: board, session: S}", "instead"),
        ("hangs on", "no such line"),
    ],
)
def test_a_difference_from_the_script_fails(script: str, complaint: str) -> None:
    [lines] = read(f"== wrong\nconnect\nopens one\n{script}").values()
    with pytest.raises(AssertionError, match=complaint):
        Play(PythonClient(), "py").run(lines)

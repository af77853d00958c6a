"""A call means the same in JavaScript, Python, ``context``, REST and the command line."""

import json
import shutil
import subprocess
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from inspect import getsource
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote, urlencode
from urllib.request import Request, urlopen

import pytest

from nuntwist.client import NuntwistError, connect
from nuntwist.core.protocol.jsonrpc.parameters import Change
from tests.support.processes.command_line import nun_db, url
from tests.support.processes.harness import LIMIT, Process


@dataclass
class Case:
    """A call, with the keys before it and its result.

    :ivar after: the keys after the call; None if it changes nothing.
    :ivar lacking: the clients that do not have this call.
    """

    before: dict[str, Any]
    method: str
    key: str
    value: Any = None
    options: dict[str, Any] = field(default_factory=dict)
    result: Any = None
    after: dict[str, Any] | None = None
    lacking: tuple[str, ...] = ()

    @property
    def call(self) -> dict[str, Any]:
        return {name: getattr(self, name) for name in ("method", "key", "value", "options")}


INVALID = {"error": "invalid"}
CLI = ("command_line",)
CARD = {"k/1": {"a": 1, "b": 2}}
ROOMS = {"rooms/1/messages/1": 1}
USERS = {"k/user:1:name": "Ada"}
MIXED = {"k/1": {}, "k/2": {"n": 5}, "k/3": {"n": 70}, "k/4": {"n": "9.99"}, "k/5": {"n": True}}
LONG = {f"k/{number:03}": "x" * 1_000 for number in range(450)}
MANY = {f"k/{number:04}": 1 for number in range(1_200)}
CASES = {
    "get": Case(CARD, "get", "k/1", result=CARD["k/1"]),
    "get of a pattern": Case(CARD, "get", "k/*", result=INVALID),
    "set": Case(CARD, "set", "k/1", {"c": None}, after={"k/1": {"c": None}}),
    "set of a numeric text": Case({}, "set", "k/1", "5", after={"k/1": "5"}),
    "set of a pattern": Case({}, "set", "k/*", 1, result=INVALID),
    "set with no lifetime": Case({}, "set", "k/1", 1, {"ttl_ms": 0}, result=INVALID),
    "create twice": Case(
        CARD, "set", "k/1", 1, {"if_exists": False}, {"error": "conflict"}, lacking=CLI
    ),
    "merge": Case(CARD, "merge", "k/1", {"a": None}, after={"k/1": {"b": 2}}, lacking=CLI),
    "merge into nothing": Case({}, "merge", "k/1", {}, result={"error": "not_found"}, lacking=CLI),
    "merge of a number": Case(CARD, "merge", "k/1", 5, result=INVALID, lacking=CLI),
    "remove": Case(CARD, "remove", "k/1", after={}),
    "remove of nothing": Case(CARD, "remove", "k/2"),
    "remove of a pattern": Case(ROOMS, "remove", "rooms/*", result=INVALID, lacking=CLI),
    "remove matching": Case(CARD | ROOMS, "remove_matching", "rooms/*", result=1, after=CARD),
    # A transaction may write 1,000 keys.
    "remove many": Case(
        MANY, "remove_matching", "k/*", result=1_200, after={}, lacking=("context",)
    ),
    "remove an inner star": Case(ROOMS, "remove_matching", "rooms/*/messages/*", result=INVALID),
    "remove a folder": Case(ROOMS, "remove_matching", "rooms/1/", result=INVALID, lacking=CLI),
    "query an inner star": Case(ROOMS, "query", "rooms/*/messages/*", result=INVALID),
    "query a star between colons": Case(USERS, "query", "k/user:*:name", result=INVALID),
    "remove a star between colons": Case(USERS, "remove_matching", "k/user:*:name", result=INVALID),
    "remove of a wildcard": Case(USERS, "remove", "k/user:*:name", result=INVALID),
    "query a name with a star": Case({"k/a*/1": 1}, "query", "k/a*/*", result=["k/a*/1"]),
    "get of a prefix": Case(USERS, "get", "k/user:*", result=INVALID),
    "remove of a prefix": Case(USERS, "remove", "k/user:*", result=INVALID, lacking=CLI),
    "remove of a key with a star": Case({"k/a:*:b": 1}, "remove", "k/a:*:b", after={}),
    "add without a separator": Case({}, "add", "k", 1, result=INVALID, lacking=("rest", *CLI)),
    "count without a star": Case(ROOMS, "count", "rooms", result=INVALID),
    "add to a pattern": Case({}, "add", "k/*", 1, result=INVALID, lacking=("rest", *CLI)),
    "no expiry": Case(CARD, "expires_at", "k/1"),
    "query long values": Case(LONG, "query", "k/*", None, {"limit": 400}, list(LONG)[:400]),
    "query all": Case(MANY, "query", "k/*", result=list(MANY)),
    "upper bound": Case(MIXED, "query", "k/*", None, {"order_by": "n", "to": 50}, ["k/2"]),
    "lower bound": Case(MIXED, "query", "k/*", None, {"order_by": "n", "from": 50}, ["k/3"]),
    "count": Case(MIXED, "count", "k/*", None, {"order_by": "n", "from": 0}, 2),
}


def perform(context, method: str, key: str, value: Any, options: dict):
    """Make a call with a Python client. The same code is the application's transaction."""
    options = {"from_" if name == "from" else name: option for name, option in options.items()}
    if method in ("set", "merge", "add"):
        getattr(context, method)(key, value, **options)
        return None
    result = getattr(context, method)(key, **options)
    if method == "query":
        return list(result)
    return None if method == "remove" else result


def python(address: str, case: Case) -> Any:
    with connect(address, "app", token="tok", timeout=LIMIT) as db:
        try:
            return perform(db, **case.call)
        except NuntwistError as error:
            return {"error": error.kind}
        except TypeError:
            return INVALID


def context(address: str, case: Case) -> Any:
    with connect(address, "app", token="tok", timeout=LIMIT) as db:
        try:
            return db.call("perform", case.call)
        except NuntwistError as error:
            # A wrong argument is a mistake of the function, and not of its caller.
            return INVALID if error.kind == "internal" else {"error": error.kind}


def javascript(address: str, case: Case) -> Any:
    if shutil.which("node") is None:
        pytest.skip("Node.js is not installed")
    script = Path(__file__).with_name("same_calls.mjs")
    command = ["node", script, address, json.dumps(case.call)]
    return json.loads(subprocess.check_output(command, timeout=LIMIT))


def http(address: str, verb: str, path: str, body: Any = None, **headers: str) -> Any:
    headers |= {"Authorization": "Bearer tok", "Content-Type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    sent = Request(f"{address}/v1/db/app/{path}", data, headers, method=verb)
    with urlopen(sent, timeout=LIMIT) as response:
        return json.loads(response.read() or "null")


def rest(address: str, case: Case) -> Any:
    request = partial(http, address)

    def pages(verb: str) -> Iterator[Any]:
        parameters = {"pattern": case.key, **case.options}
        while (page := request(verb, "keys?" + urlencode(parameters)))["more"]:
            yield page
            parameters |= {"after": page["next"]} if verb == "GET" else {}
        yield page

    try:
        match case.method:
            case "get":
                return request("GET", "keys/" + quote(case.key))
            case "expires_at":
                seconds = request("POST", "lifetime", {"key": case.key})["expires"]
                return seconds and round(seconds * 1000)
            case "set" | "merge":
                request("POST", case.method, {"key": case.key, "value": case.value, **case.options})
            case "remove":
                request("DELETE", "keys/" + quote(case.key))
            case "remove_matching":
                return sum(page["removed"] for page in pages("DELETE"))
            case "query":
                keys = [entry["key"] for page in pages("GET") for entry in page["entries"]]
                return keys[: case.options.get("limit")]
            case "count":
                parameters = urlencode({"pattern": case.key, **case.options})
                return request("GET", "keys?count&" + parameters)["count"]
    except HTTPError as error:
        with error:
            return {"error": json.load(error)["kind"]}
    return None


def command_line(address: str, case: Case) -> Any:
    words = {
        "get": ["get", case.key],
        "expires_at": ["get", "--expires-at", case.key],
        "set": ["set", case.key, json.dumps(case.value)],
        "remove": ["rm", case.key],
        "remove_matching": ["rm", "--yes", case.key],
        "query": ["ls", case.key],
        "count": ["ls", "--count", case.key],
    }[case.method]
    words += [f"--{name.replace('_', '-')}={option}" for name, option in case.options.items()]
    ended = nun_db("--host", address, *words, "-d", "app", "-t", "tok", "--json")
    if ended.returncode:
        assert "Traceback" not in ended.stderr
        return INVALID
    lines = [json.loads(line) for line in ended.stdout.splitlines()]
    if case.method == "query":
        return [line["key"] for line in lines]
    fields = {"get": "value", "remove_matching": "removed"}
    return lines[0].get(fields.get(case.method, case.method))


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    folder = tmp_path_factory.mktemp("app")
    (folder / "public").mkdir()
    (folder / "rules.toml").write_text("")
    header = "from typing import Any\nfrom nuntwist.app import App\napp = App()\n@app.transaction\n"
    (folder / "functions.py").write_text(header + getsource(perform))
    with Process(tmp_path_factory.mktemp("node"), "--app", str(folder)) as node:
        node.create("app")
        yield url(node)


@pytest.mark.parametrize(
    ("name", "client"),
    [
        (name, client)
        for name, case in CASES.items()
        for client in (javascript, python, context, rest, command_line)
        if client.__name__ not in case.lacking
    ],
)
def test_each_client_has_the_same_result(
    address: str, name: str, client: Callable[[str, Case], Any]
) -> None:
    case = CASES[name]
    with connect(address, "app", token="tok", timeout=LIMIT) as db:
        for pattern in ("k/*", "rooms/*"):
            db.remove_matching(pattern)
        writes = [{"op": "set", "key": key, "value": value} for key, value in case.before.items()]
        for start in range(0, len(writes), 500):
            db.transaction(writes[start : start + 500])
        assert client(address, case) == case.result
        stored = {**db.query("k/*"), **db.query("rooms/*")}
        assert stored == (case.before if case.after is None else case.after)


def test_each_client_reads_the_same_expiry(address: str) -> None:
    with connect(address, "app", token="tok", timeout=LIMIT) as db:
        db.set("brief", 1, ttl_ms=3_600_000)
        expected = pytest.approx(db.now() + 3_600_000, abs=60_000)
    case = Case({}, "expires_at", "brief")
    (expiry,) = {
        client(address, case) for client in (javascript, python, context, rest, command_line)
    }
    assert expiry == expected


# -- every option of a write, at every entrance ----------------------------------------------------

WRITES = {"set": "PUT", "merge": "PATCH", "increment": None, "remove": "DELETE"}
"""Each kind of write, with its HTTP method on the URL of a key."""
OPTIONS = [*sorted(set(Change.__struct_fields__) - {"key", "value"}), "ttl"]
SAMPLES = {
    "by": 5,
    "ephemeral": True,
    "if_exists": False,
    "if_version": "1-1",
    "keep_ttl": True,
    "op": "check",
    "renew": True,
    "ttl": 60,
    "ttl_ms": 600_000,
}


def arguments_of(case: Case) -> dict[str, Any]:
    return {"key": case.key} if case.value is None else {"key": case.key, "value": case.value}


def error_of(address: str, verb: str, path: str, body: Any, **headers: str) -> Any:
    try:
        http(address, verb, path, body, **headers)
    except HTTPError as error:
        with error:
            return {"error": json.load(error)["kind"]}
    return None


def key_url(address: str, case: Case) -> Any:
    path = f"keys/{case.key}?{urlencode(case.options)}"
    return error_of(address, str(WRITES[case.method]), path, case.value)


def post_url(address: str, case: Case) -> Any:
    return error_of(address, "POST", f"{case.method}?{urlencode(case.options)}", arguments_of(case))


def post_body(address: str, case: Case) -> Any:
    return error_of(address, "POST", case.method, arguments_of(case) | case.options)


def post_headers(address: str, case: Case) -> Any:
    body = arguments_of(case) | case.options
    headers = {}
    if "if_version" in body:
        headers["If-Match"] = body.pop("if_version")
    if body.pop("if_exists", None) is False:
        headers["If-None-Match"] = "*"
    return error_of(address, "POST", case.method, body, **headers)


def transaction(address: str, case: Case) -> Any:
    operation = {"op": case.method, **arguments_of(case), **case.options}
    return error_of(address, "POST", "transaction", {"operations": [operation]})


def json_dialect(address: str, case: Case) -> Any:
    params = arguments_of(case) | case.options
    return javascript(address, Case({}, "request", case.method, options=params))


ENTRANCES: dict[Callable[[str, Case], Any], Iterable[str]] = {
    **dict.fromkeys((post_url, post_body, post_headers, transaction), WRITES.keys()),
    **dict.fromkeys((json_dialect, javascript, python), WRITES.keys()),
    key_url: {"set", "merge", "remove"},
    context: {"set", "merge", "remove"},
    command_line: {"set", "remove"},
}
"""The kinds of write that each entrance has."""


@pytest.mark.sample(12)
@pytest.mark.parametrize(
    ("entrance", "kind"),
    [(entrance, kind) for entrance, kinds in ENTRANCES.items() for kind in sorted(kinds)],
)
def test_each_option_of_a_write_has_an_effect_or_is_refused(
    address: str, entrance: Callable[[str, Case], Any], kind: str
) -> None:
    stored = 1 if kind == "increment" else {"a": 1}
    value = {"b": 2} if kind in ("set", "merge") else None
    samples = SAMPLES | {"keep_ttl": kind not in ("merge", "increment")}

    def outcome(name: str, options: dict[str, Any]) -> object:
        key = f"options/{entrance.__name__}/{kind}/{name}"
        db.set(key, stored, ttl_ms=3_600_000)
        before = db.get_versioned(key)
        expiry = db.expires_at(key)
        result = entrance(address, Case({}, kind, key, value, options))
        if result in (INVALID, {"error": "conflict"}):
            assert db.get_versioned(key) == before
            return "refused"
        # An ephemeral key may be removed at any moment, so its lifetime is read first.
        lifetime = http(address, "POST", "lifetime", {"key": key})
        is_permanent = lifetime["expires"] is None
        return db.get(key), is_permanent, db.expires_at(key) == expiry, lifetime["ephemeral"]

    with connect(address, "app", token="tok", timeout=LIMIT) as db:
        plain = outcome("plain", {})
        assert plain != "refused"
        ignored = [name for name in OPTIONS if outcome(name, {name: samples[name]}) == plain]
    assert ignored == []

"""No write of a client can bypass a validator."""

import re
import sys
from typing import Any

import pytest
from twisted.logger import capturedLogs

from nuntwist.errors import StartError
from nuntwist.plugins import ProposedWrite, Refused
from tests.support.memory_nodes.plugins import Validator, node_with, result, set_with


@pytest.mark.parametrize("database", ["d", None])
def test_every_write_path_runs_the_validator_including_the_fast_paths(database: str | None) -> None:
    node = node_with(Validator(database=database))
    line, page = node.admin("use-db d tok", "set a {}"), node.page("d", session="secret")
    before = page.call("get", key="a")
    for command in ("set a bad", "set-safe a 5 bad", "set a bad\nset a bad"):
        assert set(line.ask(command).splitlines()) == {"error that is bad "}
    for once in ({}, {"once": 1}):
        message = '{"jsonrpc":"2.0","id":1,"method":"set","params":{"key":"a","value":"bad"%s}}'
        assert "that is bad" in page.ask(message % (',"once":1,"answered":0' if once else ""))[0]
    assert page.call("merge", key="a", value={"b": "bad"})["message"] == "that is bad"
    both = [{"key": "a", "value": 1}, {"key": "b", "value": "bad"}]
    assert page.call("transaction", operations=both)["data"] == {"kind": "invalid", "index": 1}
    head, _ = node.request(b"PUT", '"bad"', b"/v1/db/d/keys/a", b"Authorization: Bearer tok")
    assert head.startswith(b"HTTP/1.1 400")
    assert "that is bad" in node.post("use-db d tok; set a bad")
    assert page.call("get", key="a") == before


def test_a_validator_sees_the_writer_and_both_values_of_matching_keys() -> None:
    seen: list[Any] = []

    def note(w: ProposedWrite) -> None:
        seen.append((w.principal.name, w.key, w.old, w.new, w.is_new, w.is_removal))

    node = node_with(Validator(note, patterns=["a/*", "n"]))
    node.admin("create-db e tok", "use-db e tok", "set n 1")
    node.admin("use-db d tok", "create-user u p", "set-permissions u rwix *", "set nn 1")
    page = node.page("d", "p", user="u")
    page.call("set", key="a/1", value={"x": 1}, ttl_ms=100)
    page.call("merge", key="a/1", value={"y": 2})
    page.call("increment", key="n", by=2)
    page.call("remove", key="n")
    node.clock.advance(2)
    assert seen == [
        ("u", "a/1", None, {"x": 1}, True, False),
        ("u", "a/1", {"x": 1}, {"x": 1, "y": 2}, False, False),
        ("u", "n", None, 2, True, False),
        ("u", "n", 2, None, False, True),
    ]


def test_a_replaced_value_is_what_the_next_validator_and_all_nodes_get() -> None:
    first = Validator(lambda write: write.replace(write.new * 2), name="first")
    second = Validator(lambda write: write.replace(write.new + 1))
    nodes = set_with(lambda me: [first, second])
    line = nodes.nodes[nodes.secondaries()[0]].admin("use-db d tok", "set a 5")
    nodes.run(0.5)
    assert line.received() == "ok \n"
    for node in nodes.nodes.values():
        assert result(nodes.clock, node.database("d").get("a")) == 11


async def waits(write: ProposedWrite) -> None:
    raise Refused("too late")


def test_a_validator_sees_the_lifetime_of_a_write() -> None:
    seen: list[Any] = []
    page = node_with(Validator(lambda w: seen.append((w.ttl_ms, w.ephemeral)))).page(
        "d", session="s"
    )
    page.call("set", key="a", value=1, ttl_ms=5)
    page.call("set", key="a", value=1, ephemeral=True)
    assert seen == [(5, False), (None, True)]


def test_a_conflict_does_not_create_a_key_with_a_value_the_validator_refuses() -> None:
    def not_empty(write: ProposedWrite) -> None:
        if write.new == "":
            raise Refused("it is empty")

    node = node_with(Validator(not_empty, database="e"))
    line = node.admin("create-db e tok arbiter", "use-db e tok", "arbiter")
    assert line.ask("set-safe a -2 good") == "error it is empty \n"
    assert line.ask("get a") == "value <Empty>\nok \n"


def test_a_validator_that_is_async_stops_the_start() -> None:
    with pytest.raises(StartError, match="async"):
        node_with(Validator(waits))


def test_each_new_exception_is_logged_and_a_repeated_one_only_at_the_level_debug() -> None:
    page = node_with(Validator(lambda w: 1 / w.new)).page("d")
    with capturedLogs() as events:
        for value in (0, 0, "text"):
            assert "the plugin validator" in page.call("set", key="a", value=value)["message"]
    errors = [event for event in events if event["log_level"].name != "debug"]
    logged = [event["log_failure"].type for event in errors if "log_failure" in event]
    assert logged == [ZeroDivisionError, TypeError]


@pytest.mark.parametrize(
    "validate",
    [
        lambda w: 1 / 0,
        lambda w: w.replace(float("nan")),
        lambda w: False,
        lambda w: (yield),
        lambda w: sys.exit(),
        lambda w: setattr(w, "text", "no bytes"),
    ],
)
def test_a_faulty_validator_refuses_the_write(validate: Any) -> None:
    node = node_with(Validator(validate))
    page = node.page("d")
    assert page.call("set", key="a", value=1)["data"]["kind"] == "internal"
    assert (page.call("get", key="a"), node.core.counters.plugin_errors) == ({}, 1)


def test_a_write_is_checked_before_it_goes_to_an_arbiter_and_so_is_the_decision() -> None:
    node = node_with(Validator(database="e"))
    line = node.admin("create-db e tok arbiter", "use-db e tok", "set-safe a 5 one")
    arbiter = node.admin("use-db e tok", "arbiter")
    assert line.ask("set-safe a 1 bad") == "error that is bad \n"
    assert arbiter.received() == ""
    line.ask("set-safe a 1 two")
    number = re.findall(r"resolve (\d+)", arbiter.received())[0]
    assert arbiter.ask(f"resolve {number} e a 6 bad") == "error that is bad \n"
    assert arbiter.ask(f"resolve {number} e a 6 two") == "ok \n"
    assert line.ask("get a") == "value two\nok \n"

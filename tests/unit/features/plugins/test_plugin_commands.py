"""The commands of plugins, through every interface."""

import json
from typing import Any

import pytest
from twisted.internet.defer import succeed
from twisted.logger import capturedLogs
from zope.interface import implementer

from nuntwist.core.protocol.calls.requests import Concern
from nuntwist.errors import StartError
from nuntwist.interfaces import ICommandProvider
from nuntwist.plugins import Command, CommandContext, Refused
from nuntwist.testing import MemoryNode
from tests.support.documents import ROOT, block
from tests.support.memory_nodes.plugins import (
    APPEND,
    Commands,
    Validator,
    node_with,
    result,
    set_with,
)
from tests.support.memory_nodes.rules import Site, site_with_functions
from tests.support.memory_sets.memory_set import MemorySet


def test_a_command_works_in_both_dialects_over_rest_and_in_the_process() -> None:
    node = node_with(Commands())
    line, page = node.admin("use-db d tok"), node.page("d")
    assert line.ask("append l two words") == "value 1\nok \n"
    assert page.call("append", key="l", value={"a": 1})["value"] == 2
    headers = b"Authorization: Bearer tok", b"Content-Type: application/json"
    _, body = node.request(b"POST", '{"key":"l","value":3}', b"/v1/db/d/append", *headers)
    assert json.loads(body)["value"] == 3
    assert result(node.clock, node.database("d").request("append", key="l"))["value"] == 4
    assert page.call("get", key="l")["value"] == ["two words", {"a": 1}, 3, None]
    assert line.ask("length l") == "value 4\nok \n"
    assert "Appends to a list." in line.ask("help append")
    assert "unknown command" in MemoryNode().tcp().ask("append l 1")


def test_a_forwarded_command_with_a_sequence_number_runs_once() -> None:
    nodes = set_with(lambda me: [Commands()])
    responses = []
    for me in nodes.secondaries():
        page = nodes.nodes[me].page("d", session="secret")
        page.call("append", key="l", value="x", once=1, again=bool(responses))
        nodes.run(0.1)
        responses += [message["result"] for message in page.messages()]
    assert responses == [{"version": responses[0]["version"], "value": 1}] * 2
    line = nodes.nodes[nodes.secondaries()[0]].admin("use-db d tok")
    assert line.ask("length l") == "value 1\nok \n"
    line.send("append l y")
    nodes.run(0.1)
    assert line.received() == "value 2\nok \n"


def test_a_primary_without_the_plugin_says_so() -> None:
    nodes = set_with(lambda me: [] if me == 1 else [Commands()])
    assert nodes.primary() == 1
    line = nodes.nodes[2].admin("use-db d tok", "append l 1")
    nodes.run(0.1)
    assert "give all nodes the same plugins" in line.received()


def test_a_numbered_command_that_only_reads_leaves_no_gap_before_the_next_write() -> None:
    page = node_with(Commands()).page("d", session="secret")
    assert page.call("length", key="l", once=1)["value"] == 0
    assert page.call("append", key="l", once=2, answered=0).get("value") == 1


@pytest.mark.parametrize("trusted", [False, True])
def test_a_command_has_the_rights_of_its_client_unless_it_is_trusted(trusted: bool) -> None:
    def copy(context: CommandContext, key: str, source: str) -> None:
        context.set(key, context.get(source))

    def write(context: CommandContext, key: str, target: str) -> None:
        context.set(target, context.principal.name)

    commands = [Command(run.__name__, run, "w", "", trusted) for run in (copy, write)]
    node = node_with(Commands(*commands))
    node.admin("use-db d tok", "set hidden 7", "create-user u p", "set-permissions u rw own")
    page = node.page("d", "p", user="u")
    refused = [
        "data" in page.call(name, key="own", value=other)
        for name in ("copy", "write")
        for other in ("hidden", "$$token")
    ]
    assert refused == [not trusted, True, not trusted, True]
    assert page.call("copy", key="other", value="own")["data"]["kind"] == "forbidden"
    assert node.page("d").call("get", key="hidden")["value"] == ("u" if trusted else 7)


REFERENCE = ROOT / "docs/reference/plugins.md"
OWNED = """
[keys."open/{id}"]
read = "anyone"
create = "anyone"
update = "owner"
delete = "owner"
owner = "by"

[keys."secret/{id}"]
create = "anyone"
"""
REQUIRE = Command("require", lambda context, key, _: context.require(*_), "r", "", trusted=True)


def outcomes(page: Any, key: str) -> str:
    """Return the outcomes of ``require`` for read, create, update, set and delete."""
    actions = ("read", "create", "update", "set", "delete")
    responses = [page.call("require", key="open/any", value=[action, key]) for action in actions]
    return " ".join(
        response["data"]["kind"] if "code" in response else "ok" for response in responses
    )


def test_require_asks_the_rules_for_a_visitor() -> None:
    site = Site(OWNED, MemoryNode(plugins=[Commands(REQUIRE)]))
    ann, bob = site.visitor("ann"), site.visitor("bob")
    for key in ("open/1", "secret/1"):
        ann.call("set", key=key, value={})
    assert outcomes(ann, "open/1") == "ok conflict ok ok ok"
    assert outcomes(bob, "open/1") == "ok conflict forbidden forbidden forbidden"
    assert outcomes(bob, "open/2") == "ok ok not_found ok forbidden"
    assert outcomes(bob, "secret/2") == "forbidden ok forbidden ok forbidden"
    for key in ("secret/1", "other", "$$token"):
        assert outcomes(bob, key) == " ".join(["forbidden"] * 5)
    assert bob.call("require", key="open/1", value=["write", "open/1"])["data"]["kind"] == "invalid"


def test_require_asks_the_permission_list_for_other_clients() -> None:
    node = node_with(Commands(REQUIRE))
    rights = "set-permissions u r open/*|rw a*|wx b*"
    node.admin("use-db d tok", "set a 1", "set b 1", "create-user u p", rights)
    page = node.page("d", "p", user="u")
    assert outcomes(page, "a") == "ok conflict ok ok forbidden"
    assert outcomes(page, "a2") == "ok ok not_found ok forbidden"
    assert outcomes(page, "b") == "forbidden forbidden ok ok ok"


@pytest.mark.parametrize("trusted", [False, True])
@pytest.mark.parametrize(
    "use",
    [
        lambda context: context.query("hidden/*"),
        lambda context: context.count("hidden/*"),
        lambda context: context.remove_matching("hidden/*"),
        lambda context: context.merge("hidden/1", {"a": 1}),
        lambda context: context.set("hidden/1", {}, if_exists=True),
    ],
)
@pytest.mark.parametrize("is_visitor", [False, True])
def test_no_method_of_the_context_exceeds_the_rights_of_a_command(
    use: Any, trusted: bool, is_visitor: bool
) -> None:
    command = Command("try", lambda context, *_: use(context), "w", "", trusted)
    rules = OWNED + '[keys."hidden/{id}"]\nwrite = "anyone"'
    site = Site(rules, node := MemoryNode(plugins=[Commands(command)]))
    site.set({"hidden/1": {}})
    node.admin("use-db d t", "create-user u p", "set-permissions u rw open/*|wx hidden/*")
    page = site.visitor("ann") if is_visitor else node.page("d", "p", user="u")
    response = page.call("try", key="open/1")
    if trusted:
        assert "data" not in response
    else:
        assert response["data"]["kind"] == "forbidden"
        assert site.value("hidden/1") == {}


def test_a_command_may_use_large_values_and_any_key() -> None:
    def run(context: Any, key: str, value: Any) -> Any:
        context.set("write-only", 1, 1_000)
        context.set("write-only", 2, None, True)
        for name in ("large/1", "large/2"):
            context.set(name, "x" * 900_000)
        sizes = {len(context.get("large/1")) for _ in range(5)}
        return [context.database, context.get("large/*", 0), *sizes]

    node = node_with(Commands(Command("run", run, "w", "")))
    node.admin("use-db d tok", "create-user u p", "set-permissions u rw large/*|wx write-only")
    response = node.page("d", "p", user="u").call("run", key="large/1")
    assert response["value"] == ["d", 0, 900_000]
    assert node.page("d").call("get", key="write-only")["value"] == 2
    node.clock.advance(2)
    assert node.page("d").call("get", key="write-only") == {}


def test_a_count_does_not_reveal_a_key_before_it_is_committed() -> None:
    count = Command("tally", lambda context, *_: context.count("a/*"), "r", "Counts.")
    nodes = MemorySet(concern=Concern(True, 1000), plugins=lambda _: [Commands(count)])
    nodes.run(2.0)
    primary = nodes.nodes[1]
    primary.admin("create-db d tok")
    nodes.run(0.2)
    reader = primary.admin("use-db d tok")
    primary.admin("use-db d tok").send("set a/1 1")
    assert reader.ask("tally a") == ""
    nodes.run(0.2)
    assert "1" in reader.received()


def test_the_documented_ticket_cannot_be_forged() -> None:
    site = site_with_functions(
        rules=block(REFERENCE, "toml", "Privileged writes"),
        code=block(REFERENCE, "python", "Privileged writes"),
    )
    ann = site.visitor("ann")
    for number in (1, 2):
        assert ann.call("call", name="open_ticket", args={"text": "a"})["value"] == number
    for key in ("tickets/1", "tickets/3", "last-ticket"):
        assert ann.call("set", key=key, value={})["data"]["kind"] == "forbidden"
    assert site.value("tickets/1") == {"text": "a", "by": "signed:ann"}


def test_the_documented_requirement_allows_only_the_trusted_command_to_write() -> None:
    def order(context: CommandContext, key: str, value: Any) -> None:
        context.require("create", key)
        context.set(key, value)

    command = Command("order", order, right="w", help="", trusted=True)
    rules = block(REFERENCE, "toml", "Trusted commands")
    site = Site(rules, MemoryNode(plugins=[Commands(command)]))
    ann = site.visitor("ann")
    assert ann.call("set", key="orders/1", value=1)["data"]["kind"] == "forbidden"
    assert ann.call("increment", key="orders/1")["data"]["kind"] == "forbidden"
    assert "version" in ann.call("order", key="orders/1", value=2)
    assert ann.call("order", key="orders/1", value=3)["data"]["kind"] == "forbidden"
    assert site.value("orders/1") == 2


def refuse(context: CommandContext) -> None:
    raise Refused("not\nnow", "conflict")


@pytest.mark.parametrize(
    ("end", "right", "kind"),
    [
        (refuse, "w", "conflict"),
        (lambda context: context.set("b", "bad"), "w", "invalid"),
        (lambda context: context.set("b", 1, ttl_ms=-1), "w", "invalid"),
        (lambda context: 1 / 0, "w", "internal"),
        (lambda context: {1}, "w", "internal"),
        (lambda context: succeed(1), "w", "internal"),
        (lambda context: None, "r", "internal"),
    ],
)
def test_a_command_that_fails_changes_nothing(end: Any, right: Any, kind: str) -> None:
    def run(context: CommandContext, key: str, value: Any) -> Any:
        context.set(key, 1)
        return end(context)

    node = node_with(Commands(Command("try", run, right, "")), Validator())
    page, index = node.page("d"), node.core.journal.index
    with capturedLogs() as events:
        assert [page.call("try", key="a")["data"]["kind"] for _ in range(2)] == [kind, kind]
    assert node.core.journal.index == index
    assert node.core.counters.plugin_errors == 2 * (kind == "internal")
    levels = [event["log_level"].name for event in events if "log_failure" in event]
    assert levels == (["error", "debug"] if kind == "internal" else [])
    assert node.admin("use-db d tok").ask("try a").count("\n") == 1


@pytest.mark.parametrize("name", ["set", "merge", "append", "events", "key", "Two words"])
def test_a_name_that_cannot_be_used_stops_the_start(name: str) -> None:
    with pytest.raises(StartError, match=f"The command '{name}' of the plugin commands"):
        MemoryNode(plugins=[Commands(APPEND, Command(name, APPEND.run, "w", ""))])


def test_a_long_result_is_sent_and_is_not_kept_in_the_log() -> None:
    @implementer(ICommandProvider)
    class Long:
        name, commands = "long", (Command("long", lambda *_: "x" * 100_000, "w", "Is long."),)

    node = node_with(Long())
    page, logged = node.page("d", session="secret"), node.oplog.size
    assert len(page.call("long", key="a", once=1)["value"]) == 100_000
    assert page.call("long", key="a", once=1, again=True)["data"]["kind"] == "too_large"
    assert node.oplog.size - logged < 1_000


def test_require_does_not_reveal_a_key_before_it_is_committed() -> None:
    check = Command("check", lambda context, key, _: context.require("create", key), "r", "Checks.")
    nodes = MemorySet(concern=Concern(True, 1000), plugins=lambda _: [Commands(check)])
    nodes.run(2.0)
    primary = nodes.nodes[1]
    primary.admin("create-db d tok")
    nodes.run(0.2)
    reader = primary.admin("use-db d tok")
    writer = primary.admin("use-db d tok")
    writer.send("set a 1")
    assert reader.ask("check a") == ""
    nodes.run(0.2)
    assert "the key exists already" in reader.received()

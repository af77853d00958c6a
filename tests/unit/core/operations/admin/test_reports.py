"""The methods that show an admin the databases, sessions, refusals and load of a node."""

import json
from hashlib import sha256
from typing import Any

import pytest

from nuntwist.core.operations.admin import figures, refusals
from nuntwist.plugins import Command, CommandContext, ProposedWrite, Refused
from nuntwist.testing import PASSWORD, USER, MemoryNode
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.plugins import Commands, Validator, node_with, set_with
from tests.support.memory_nodes.rules import QA, Site
from tests.support.memory_sets.forwarding_set import at, formed, responses


@pytest.fixture
def site() -> Site:
    return Site(QA)


def refused(site: Site, *members: str) -> list[tuple[Any, ...]]:
    """Return the given fields of each refusal, oldest first."""
    listed = site.admin.call("refusals")["refusals"]
    return [tuple(one[name] for name in members) for one in reversed(listed)]


@pytest.mark.parametrize("method", ["databases", "sessions", "disconnect", "refusals", "figures"])
def test_only_an_admin_may_call_the_report_methods(site: Site, method: str) -> None:
    params: dict[str, Any] = {"id": 1} if method == "disconnect" else {}
    for page in (site.back_end, site.visitor("ann"), site.node.page()):
        assert kind(page.call(method, **params)) == "forbidden"


def test_databases_counts_the_keys_that_a_client_sees(site: Site) -> None:
    site.node.admin("create-db a t arbiter")
    site.set({"x": 1, "!": 2, "gone": 3})
    site.back_end.call("remove", key="gone")
    listed = site.admin.call("databases")["databases"]
    assert [tuple(one.values()) for one in listed] == [
        ("a", "arbiter", 0, 0, False, False),
        ("d", "none", 2, len(site.node.core.catalogue.by_name[b"d"].sessions), True, False),
    ]


def test_databases_counts_keys_that_are_not_sorted_yet(site: Site) -> None:
    site.set({"x": 1})
    site.node.core.catalogue.by_name[b"d"].key_index.discard()
    assert site.admin.call("databases")["databases"][0]["keys"] == 1


def test_sessions_shows_the_user_and_the_watches_of_each_session(site: Site) -> None:
    ann = site.visitor("ann", session="the-secret-name")
    ann.call("watch", patterns=["online/*"])
    ann.call("watch", query={"pattern": "questions/*", "order_by": "votes"})
    (one,) = site.admin.call("sessions", match="signed:ann")["sessions"]
    assert (one["standing"], one["database"], one["dialect"]) == ("visitor", "d", "json")
    assert (one["watches"], one["watching"]) == (2, ["online/*", "questions/*"])
    everyone = site.admin.call("sessions")
    assert [one["standing"] for one in everyone["sessions"] if one["is_self"]] == ["admin"]
    assert "the-secret-name" not in json.dumps(everyone)
    ann.call("watch", patterns=[f"questions/{n}" for n in range(5)])
    (one,) = site.admin.call("sessions", match="signed:ann")["sessions"]
    assert (one["watches"], len(one["watching"])) == (7, 3)


def test_a_session_is_found_by_its_public_id(site: Site) -> None:
    site.node.page("d", "t", session="another")
    site.node.page("d", "t", session="the-secret-name")
    public_id = sha256(b"the-secret-name").hexdigest()[:32]
    (one,) = site.admin.call("sessions", match=public_id[:8])["sessions"]
    assert one["public_id"] == public_id
    assert site.admin.call("sessions", match="the-secret-name")["sessions"] == []
    site.node.tcp()
    assert site.admin.call("sessions")["sessions"][-1]["public_id"] is None


def test_sessions_can_be_paged_through_with_a_cursor(site: Site) -> None:
    for _ in range(5):
        site.node.tcp()
    pages = [site.admin.call("sessions", limit=3)]
    while pages[-1]["next"] is not None:
        pages.append(site.admin.call("sessions", limit=3, after=pages[-1]["next"]))
    ids = [one["id"] for page in pages for one in page["sessions"]]
    assert ids == sorted(set(ids))
    assert len(ids) == pages[0]["total"] == site.node.core.counters.connections
    assert len(pages[0]["sessions"]) == 3
    assert kind(site.admin.call("sessions", limit=201)) == "invalid"


def test_a_session_that_does_not_read_is_found_by_its_backlog(site: Site) -> None:
    slow = site.node.tcp()
    slow.ask("use-db d t\nwatch x")
    assert site.admin.call("sessions", backlog=True)["sessions"] == []
    slow.protocol.pauseProducing()
    site.set({"x": "y" * 1000})
    (one,) = site.admin.call("sessions", backlog=True)["sessions"]
    assert (one["standing"], one["dialect"], one["watching"]) == ("token", "classic", ["x"])
    assert one["backlog"] > 1000


def test_disconnect_closes_one_session(site: Site) -> None:
    site.visitor("ann")
    site.visitor("bob")
    (one,) = site.admin.call("sessions", match="ann")["sessions"]
    assert site.admin.call("disconnect", id=one["id"]) == {}
    site.node.settle()
    (left,) = site.admin.call("sessions", match="signed:")["sessions"]
    assert left["user"] == "signed:bob"
    assert kind(site.admin.call("disconnect", id=one["id"])) == "not_found"


def test_a_refusal_lists_its_user_request_key_and_reason(site: Site) -> None:
    ann = site.visitor("ann", "moderator")
    ann.call("get", key="votes/1/bob")
    ann.call("watch", patterns=["questions/*", "votes/*"])
    ann.call("get", pattern="votes/*")
    allowed = {"key": "questions/1", "value": {"text": "?"}}
    ann.call("transaction", operations=[allowed, {"op": "remove", "key": "other"}])
    votes = "votes/{question}/{user}"
    assert refused(site, "request", "key", "action", "template") == [
        ("get", "votes/1/bob", "read", votes),
        ("watch", "votes/*", "list", votes),
        ("get", "votes/*", "list", votes),
        ("remove", "other", "write", None),
    ]
    reason = f'the rules do not allow read for "{votes}"'
    first = refused(site, "database", "standing", "user", "roles", "kind", "reason")[0]
    assert first == ("d", "visitor", "signed:ann", ["moderator"], "forbidden", reason)


def test_refusals_of_logins_name_only_users_that_exist(site: Site) -> None:
    site.admin.call("command", text="create-user eve right")
    site.node.page().call("login", database="d", user="eve", token="SECRET")
    site.node.tcp().ask("use-db d SECRET eve")
    site.node.page().call("login", database="typo", token="SECRET")
    assert refused(site, "request", "database", "user", "reason") == [
        ("login", "d", "eve", "Invalid token"),
        ("login", "d", None, "Invalid token (the database has no user of that name)"),
        ("login", "typo", None, "there is no such database"),
    ]


def test_a_token_sent_in_place_of_the_database_name_is_not_listed(site: Site) -> None:
    site.node.tcp().ask("use-db SECRET d")
    site.node.tcp().ask("use-db SECRET eve d")
    site.node.page().call("login", database="SECRET", token="d")
    assert set(refused(site, "database")) == {("d",)}
    assert "SECRET" not in json.dumps(site.admin.call("refusals"))


def test_refusals_hold_no_values_and_no_tokens(site: Site) -> None:
    ann = site.visitor("ann")
    for value in ("SECRET", {"text": ["SECRET"]}, {"text": "SECRET" * 50}):
        ann.call("set", key="questions/1", value=value)
    site.node.tcp().ask("use-db d t\ncreate-user eve SECRET\nset-token keep SECRET")
    site.node.tcp().ask("use-db d t\nset $$token SECRET\nset-signing-keys keep SECRET")
    assert len(refused(site, "request")) == 7
    assert "SECRET" not in json.dumps(site.admin.call("refusals"))


def test_a_refused_retry_with_a_shorter_transaction_is_listed_without_a_key(site: Site) -> None:
    site.admin.call("command", text="set-permissions all w a")
    page = site.node.page("d", "t", session="secret")
    operations = [{"key": "a", "value": 1}, {"key": "b", "value": 1}]
    assert kind(page.call("transaction", operations=operations, once=1)) == "forbidden"
    assert kind(page.call("transaction", operations=[], once=1, again=True)) == "forbidden"
    assert refused(site, "request", "key") == [("set", "b"), ("transaction", None)]


def test_conflicts_and_errors_of_the_admin_are_not_listed_as_refusals(site: Site) -> None:
    assert kind(site.back_end.call("set", key="x", value=1, if_exists=True)) == "conflict"
    assert kind(site.admin.call("set", key="questions/1", value=5)) == "invalid"
    assert refused(site, "key") == []


def test_refusals_are_bounded_and_repeats_share_one_entry(site: Site) -> None:
    ann = site.visitor("ann")
    for key in ("a", "b", "a", "k" * 500):
        ann.call("get", key=key)
    assert refused(site, "key", "count") == [("b", 1), ("a", 2), ("k" * 200 + "...", 1)]
    for number in range(refusals.MAX_REFUSALS):
        ann.call("get", key=str(number))
    assert refused(site, "key") == [(str(number),) for number in range(refusals.MAX_REFUSALS)]


def test_a_secondary_lists_the_refusal_of_a_write_that_it_has_forwarded() -> None:
    nodes = formed()
    me = nodes.secondaries()[0]
    admin = at(nodes, nodes.primary())
    responses(nodes, admin, f"auth {USER} {PASSWORD}\nset-permissions all r *")
    assert "permission denied" in responses(nodes, at(nodes, me), "set x 1")
    for place, expected in ((me, [("set", "x")]), (nodes.primary(), [])):
        listed = nodes.nodes[place].page("d", PASSWORD, user=USER).call("refusals")["refusals"]
        assert [(one["request"], one["key"]) for one in listed] == expected


def refusals_at(node: MemoryNode, *fields: str) -> list[tuple[Any, ...]]:
    listed = node.page("d", PASSWORD, user=USER).call("refusals")["refusals"]
    return [tuple(one[name] for name in fields) for one in reversed(listed)]


@pytest.mark.parametrize("why", ["invalid", "forbidden", "not_found", "conflict", "rate_limited"])
def test_the_refusal_of_a_validator_is_listed_for_every_caller(why: Any) -> None:
    def refuse(write: ProposedWrite) -> None:
        raise Refused("not now", why)

    node = node_with(Validator(refuse))
    node.page("d").call("set", key="a", value=1)
    node.tcp().ask("use-db d tok\nincrement b")
    node.request(b"PUT", "1", b"/v1/db/d/keys/c", b"Authorization: Bearer tok")
    node.page("d", PASSWORD, user=USER).call("set", key="e", value=1)
    assert refusals_at(node, "standing", "request", "key") == [
        ("token", "set", "a"),
        ("token", "increment", "b"),
        ("token", "set", "c"),
        ("admin", "set", "e"),
    ]
    assert set(refusals_at(node, "kind", "reason", "by_plugin")) == {(why, "not now", True)}


@pytest.mark.parametrize(
    "validate",
    [lambda write: 1 / 0, lambda write: False, lambda write: Refused("no", data={"kind": 1})],
    ids=["exception", "result", "misuse"],
)
def test_a_write_that_a_failed_validator_has_refused_is_listed(validate: Any) -> None:
    node = node_with(Validator(validate))
    node.page("d").call("set", key="a", value=1)
    ((key, by_plugin, reason),) = refusals_at(node, "key", "by_plugin", "reason")
    assert (key, by_plugin) == ("a", True)
    assert reason.startswith("the plugin validator has failed")


@pytest.mark.parametrize("right", ["r", "w"])
def test_the_refusal_of_a_command_is_listed_with_its_name_and_key(right: Any) -> None:
    def refuse(context: CommandContext, key: str, value: Any) -> None:
        raise Refused("no list")

    node = node_with(Commands(Command("pop-last", refuse, right, "Refuses.")))
    node.page("d").call("pop-last", key="a", value="SECRET")
    node.tcp().ask("use-db d tok\npop-last b SECRET")
    assert refusals_at(node, "request", "key", "reason") == [
        ("pop-last", "a", "no list"),
        ("pop-last", "b", "no list"),
    ]


def test_a_secondary_lists_what_a_validator_on_the_primary_has_refused() -> None:
    nodes = set_with(lambda me: [Validator()])
    me = nodes.secondaries()[0]
    assert "that is bad" in responses(nodes, at(nodes, me, "use-db d tok"), "set x bad")
    assert refusals_at(nodes.nodes[me], "key", "by_plugin") == [("x", True)]
    assert refusals_at(nodes.nodes[nodes.primary()], "key") == []


def test_a_refusal_by_the_rules_is_not_attributed_to_a_plugin(site: Site) -> None:
    site.visitor("ann").call("get", key="votes/1/bob")
    assert refused(site, "by_plugin") == [(False,)]


def sample(node: MemoryNode) -> None:
    node.clock.advance(figures.SAMPLE_SECONDS)
    node.core.sampler.sample()


def test_figures_are_rates_over_the_time_of_a_sample(site: Site) -> None:
    classic = site.node.tcp()
    classic.ask("use-db d t\nwatch x")
    for _ in range(3):
        site.node.page("d", "t").call("watch", patterns=["x"])
    sample(site.node)
    for number in range(5):
        site.set({"x": number})
        classic.ask("increment other")
    sample(site.node)
    sample(site.node)
    _, busy, idle = site.admin.call("figures")["samples"]
    assert (busy["writes"], busy["deliveries"]) == (2.0, 4.0)
    assert busy["latency_ms"] is not None
    assert (idle["writes"], idle["deliveries"], idle["latency_ms"]) == (0.0, 0.0, None)
    assert site.admin.call("figures", after=busy["time"]) == {"interval": 5.0, "samples": [idle]}


def test_figures_show_the_latency_of_each_sample_and_forget_old_ones() -> None:
    node = MemoryNode()
    node.core.counters.read_latency.observe(0.001, 90)
    node.core.counters.write_latency.observe(0.04, 10)
    sample(node)
    admin = node.page("$admin", PASSWORD, user=USER)
    (first,) = admin.call("figures")["samples"]
    assert (first["latency_ms"], first["latency_p99_ms"]) == (4.9, 50.0)
    for _ in range(figures.MAX_SAMPLES):
        sample(node)
    series = admin.call("figures")["samples"]
    assert (len(series), first in series) == (figures.MAX_SAMPLES, False)

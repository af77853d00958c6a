"""Writes in a database with rules: rights, schemas, fields that the node writes, and rates."""

import json
import tracemalloc
from typing import Any

import pytest

from nuntwist.base.limits import Limits
from nuntwist.testing import EPOCH_2026, MemoryNode, client_frame
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.rules import BOARDS, QA, Site, refused
from tests.support.memory_sets.memory_set import MemorySet

QUESTION, VOTE = "questions/{id}", "votes/{question}/{user}"
NOW = int(EPOCH_2026 * 1000)
DROP_BOX = """
[keys."box/{id}"]
create = "anyone"
schema = { type = "string" }
[keys."mine/{user}"]
write = "{user}"
[keys."open/{id}"]
read = "anyone"
write = "anyone"
"""


@pytest.fixture
def site() -> Site:
    site = Site(QA)
    site.visitor("ann").call("set", key="questions/1", value={"text": "why"})
    return site


def test_the_node_writes_owner_time_and_counts_whatever_is_sent(site: Site) -> None:
    forged = {"text": "how", "author": "signed:bob", "at": 5, "votes": 99}
    site.node.clock.advance(1)
    site.visitor("ann").call("set", key="questions/2", value=forged)
    site.visitor("mod", "moderator").call("set", key="questions/1", value=forged)
    own = {"text": "how", "author": "signed:ann", "votes": 0}
    assert site.value("questions/1") == {**own, "at": NOW}
    assert site.value("questions/2") == {**own, "at": NOW + 1000}
    site.set({"questions/1": forged, "questions/2": {"text": "how"}, "questions/3": {"text": ""}})
    authors = [site.value(f"questions/{number}")["author"] for number in (1, 2, 3)]
    assert (authors, site.value("questions/1")["votes"]) == (["signed:bob", "signed:ann", None], 0)


@pytest.mark.parametrize(
    ("method", "params", "expected"),
    [
        ("set", {"key": "questions/1", "value": {"text": "x"}}, (QUESTION, "update")),
        ("merge", {"key": "questions/1", "value": {"text": "x"}}, (QUESTION, "update")),
        ("remove", {"key": "questions/1"}, (QUESTION, "delete")),
        ("set", {"key": "votes/1/signed:ann", "value": True}, (VOTE, "write")),
        ("set", {"key": "votes/2/signed:bob", "value": True}, (VOTE, "create")),
        ("set", {"key": "online/signed:bob/1", "value": "Bob"}, ("online/{user}/{tab}", "write")),
        ("set", {"key": "other", "value": 1}, (None, "write")),
        ("publish", {"key": "questions/1", "value": {"text": "x"}}, (QUESTION, "publish")),
    ],
)
def test_what_no_rule_allows_is_forbidden(
    site: Site, method: str, params: dict, expected: Any
) -> None:
    index = site.node.core.journal.index
    response = site.visitor("bob", session="s").call(method, **params)
    assert (refused(response), site.node.core.journal.index) == (("forbidden", *expected), index)
    labels = f'action="{expected[1]}",database="d",kind="forbidden",template="{expected[0] or ""}"'
    assert f"nuntwist_rule_refusals_total{{{labels}}} 1.0" in site.node.monitoring.text().decode()


@pytest.mark.parametrize(
    ("value", "path"),
    [
        ({"text": {"a": 1}}, "/text"),
        ({"text": "x" * 281}, "/text"),
        ({}, ""),
        ("text", ""),
        ([], ""),
    ],
)
def test_the_schema_applies_to_visitors_back_ends_and_the_admin(
    site: Site, value: object, path: str
) -> None:
    for page in (site.visitor("bob"), site.back_end, site.admin):
        data = page.call("set", key="questions/2", value=value)["data"]
        assert (data["kind"], data["path"], data["template"]) == ("invalid", path, QUESTION)
    assert "breaks the rules" in site.node.post("use-db d t; set questions/2 plain")


def test_the_schema_checks_increment_results_and_published_values() -> None:
    site = Site(
        '[keys.n]\nread = "anyone"\nwrite = "anyone"\npublish = "anyone"\n'
        'schema = { type = "number", maximum = 2 }'
    )
    page = site.visitor("ann")
    assert page.call("increment", key="n", by=2)["value"] == 2
    assert kind(page.call("increment", key="n")) == "invalid"
    assert kind(page.call("publish", key="n", value=3)) == "invalid"


def test_a_string_that_looks_like_an_object_is_no_object(site: Site) -> None:
    too_deep = '{"text":"a","at":' + "[" * 70 + "]" * 70 + "}"
    for text in ('{"text":"a"}', too_deep):
        assert kind(site.visitor("bob").call("set", key="questions/2", value=text)) == "invalid"


def test_max_bytes_limits_only_visitors_and_excludes_fields_of_the_node() -> None:
    site = Site('[keys.a]\nread = "anyone"\nwrite = "anyone"\nowner = "by"\nmax_bytes = 12')
    page = site.visitor("ann")
    assert kind(page.call("set", key="a", value={"t": "12345"})) == "too_large"
    assert "version" in page.call("set", key="a", value={"t": "1234"})
    assert "version" in page.call("merge", key="a", value={"t": "4321"})
    site.set({"a": {"t": "x" * 100}})


def test_rights_are_checked_before_conditions_and_conditions_before_the_schema(site: Site) -> None:
    write = {"key": "questions/1", "value": 1, "if_version": "0-0"}
    assert kind(site.visitor("bob").call("set", **write)) == "forbidden"
    assert kind(site.visitor("ann").call("set", **write)) == "conflict"
    response = site.visitor("bob").call("set", key="questions/1", value=1, if_exists=False)
    assert kind(response) == "conflict"
    operations = [{"key": "questions/2", "value": 1}, {"op": "remove", "key": "questions/1"}]
    data = site.visitor("bob").call("transaction", operations=operations)["data"]
    assert (data["kind"], data["index"]) == ("forbidden", 1)


def test_a_transaction_is_decided_on_the_state_before_it() -> None:
    bob = Site(BOARDS).visitor("bob")
    invite = {"key": "invites/signed:bob/b/c", "value": 1}
    member = {"key": "members/signed:bob/b/signed:bob/c", "value": 1}
    assert kind(bob.call("transaction", operations=[invite, member])) == "forbidden"
    assert all("version" in bob.call("set", **one) for one in (invite, member))


def test_a_lifetime_needs_the_right_to_delete() -> None:
    site = Site('[keys."a/{x}"]\nread = "anyone"\ncreate = "anyone"\nupdate = "anyone"')
    site.back_end.call("set", key="a/1", value=1, ttl_ms=9_000)
    page = site.visitor("ann", session="s")
    for more in ({"ttl_ms": 1}, {"ephemeral": True}):
        assert refused(page.call("set", key="a/2", value=1, **more))[2] == "delete"
    assert refused(page.call("set", key="a/1", value=2))[2] == "delete"
    assert refused(page.call("increment", key="a/1", keep_ttl=False))[2] == "delete"
    assert "version" in page.call("set", key="a/1", value=2, keep_ttl=True)


def test_an_owner_can_give_its_new_key_a_lifetime_and_update_an_ephemeral_one(site: Site) -> None:
    bob, key = site.visitor("bob", session="s"), "online/signed:bob/1"
    assert "version" in bob.call("set", key="questions/2", value={"text": ""}, ttl_ms=5)
    assert kind(bob.call("set", key=key, value="Bob", keep_ttl=True)) == "forbidden"
    assert "version" in bob.call("set", key=key, value="Bob", ephemeral=True)
    assert "version" in bob.call("set", key=key, value="Bobby", keep_ttl=True)


@pytest.mark.parametrize(
    "operations",
    [
        [{"key": "box/K", "value": 1}],
        [{"key": "box/K", "value": "a", "if_version": "0-0"}],
        [{"key": "box/K", "value": "a", "ttl_ms": 5}],
        [{"key": "box/K", "value": "a"}, {"key": "open/1", "value": 1, "if_exists": True}],
        [{"key": "box/K", "value": "a"}, {"key": "box/other", "value": "a"}],
        [{"op": "merge", "key": "box/K", "value": {}}],
        [{"op": "increment", "key": "box/K"}],
        [{"op": "check", "key": "box/K", "if_exists": True}],
        [{"op": "remove", "key": "box/K"}],
        [{"op": "remove", "key": "mine/signed:ann"}],
        [{"op": "remove", "key": "mine/signed:ann", "if_version": "0-0"}],
    ],
)
def test_no_response_reveals_whether_an_unreadable_key_exists(operations: list[dict]) -> None:
    responses = []
    for exists in (False, True):
        site = Site(DROP_BOX)
        site.set({"box/other": "x", **({"box/K": "x", "mine/signed:ann": 1} if exists else {})})
        responses.append(site.visitor("ann").call("transaction", operations=operations))
    assert responses[0] == responses[1]


def test_a_key_that_cannot_be_read_is_created_once() -> None:
    site = Site(DROP_BOX)
    page = site.visitor("ann")
    assert "version" in page.call("set", key="box/1", value="first")
    for more in ({}, {"if_exists": False}):
        response = page.call("set", key="box/1", value="second", **more)
        assert (refused(response), site.value("box/1")) == (
            ("forbidden", "box/{id}", "write"),
            "first",
        )


# -- counts ----------------------------------------------------------------------------------------


def test_a_count_changes_with_its_keys_whatever_the_cause(site: Site) -> None:
    site.back_end.call("merge", key="questions/1", value={}, ttl_ms=60_000)
    ann, bob, watcher = site.visitor("ann"), site.visitor("bob", session="s"), site.back_end
    watcher.call("watch", patterns=["questions/*", "votes/*"])
    watcher.changes()
    ann.call("set", key="votes/1/signed:ann", value=True, ttl_ms=1_000)
    bob.call("set", key="votes/1/signed:bob", value=True, ephemeral=True)
    assert (
        kind(bob.call("set", key="votes/1/signed:bob", value=True, ephemeral=True)) == "forbidden"
    )
    site.node.post("use-db d t; set votes/1/a true; set votes/1/b true")
    site.node.clock.advance(2)
    bob.close()
    site.node.clock.advance(10)
    site.admin.call("remove", pattern="votes/*")
    watcher.messages()
    votes, seen = set(), []
    for message in watcher.notifications:
        changes = {one["key"]: one for one in message["params"]["changes"]}
        votes ^= {key for key in changes if key.startswith("votes/")}
        assert changes["questions/1"]["value"]["votes"] == len(votes)
        seen.append(len(votes))
    assert seen == [1, 2, 4, 3, 2, 0]
    site.node.clock.advance(60)
    assert site.value("questions/1") is None


def test_a_removed_key_cannot_be_created_again_with_its_votes(site: Site) -> None:
    ann = site.visitor("ann")
    ann.call("set", key="votes/1/signed:ann", value=True)
    ann.call("remove", key="questions/1")
    response = site.visitor("bob").call("set", key="questions/1", value={"text": "mine"})
    assert refused(response) == ("forbidden", QUESTION, "create")
    site.set({"questions/1": {"text": "back"}})
    assert site.value("questions/1")["votes"] == 1


def test_new_rules_bring_counts_up_to_date_and_keep_invalid_values() -> None:
    site = Site("")
    site.set({f"questions/{n}": {"text": "a", "votes": 7} for n in range(250)})
    site.set({"questions/bad": 1, "votes/3/a": True, "votes/3/b": "no"})
    site.admin.call("set_rules", text=QA)
    assert [site.value(f"questions/{n}") for n in (3, 249, "bad")] == [
        *({"text": "a", "votes": count} for count in (2, 0)),
        1,
    ]
    found = site.admin.call("check_values")
    assert (found["invalid"], list(found["examples"])) == (2, ["questions/bad", "votes/3/b"])
    assert site.node.core.catalogue.by_name[b"d"].value(b"$$recount") is None


@pytest.mark.parametrize(
    ("settings", "size", "oversized"),
    [
        ('write = "anyone"\nmax_bytes = 100', 100, 0),
        ('write = "anyone"\nmax_bytes = 100', 101, 12),
        ("max_bytes = 100", 101, 12),
        ('update = "anyone"', 70_000, 12),
        ('read = "anyone"', 70_000, 0),
    ],
)
def test_values_above_max_bytes_are_counted_but_are_not_invalid(
    settings: str, size: int, oversized: int
) -> None:
    site = Site("")
    for number in range(12):
        site.set({f"notes/{number}": "x" * size})
    rules = f'[auth]\nanonymous = "9/hour"\n[keys."notes/{{id}}"]\n{settings}'
    found = site.admin.call("check_values", text=rules)
    assert (found["invalid"], found["oversized"]) == (0, oversized)
    assert len(found["oversized_examples"]) == min(oversized, 10)


def test_all_invalid_values_are_counted_and_ten_are_named() -> None:
    site = Site("")
    site.set({f"notes/{number}": number for number in range(12)})
    found = site.admin.call("check_values", text='[keys."notes/{id}"]\nschema.type = "string"')
    assert (found["invalid"], len(found["examples"])) == (12, 10)


def test_the_fields_of_the_node_do_not_make_a_stored_value_oversized() -> None:
    site = Site("")
    site.set({"notes/full": {"a": "x" * 92, "at": 1}, "notes/long": {"a": "x" * 93, "at": 1}})
    found = site.admin.call("check_values", text='[keys."notes/{id}"]\nmax_bytes=100\ncreated="at"')
    assert list(found["oversized_examples"]) == ["notes/long"]


def test_values_are_checked_against_rules_that_are_not_stored() -> None:
    site = Site("")
    site.set({"questions/1": {"text": "a", "votes": 7}, "questions/bad": 1})
    found = site.admin.call("check_values", text=QA)
    assert (found["invalid"], list(found["examples"])) == (1, ["questions/bad"])
    assert kind(site.admin.call("check_values", text="[")) == "invalid"
    assert site.admin.call("check_values")["invalid"] == 0
    assert site.value("questions/1")["votes"] == 7


def test_writes_that_need_the_key_index_are_repeated_after_a_start(site: Site) -> None:
    page, node = site.visitor("bob", session="s"), site.node.node
    node.core.catalogue.by_name[b"d"].key_index.discard()
    vote = {"key": "votes/1/signed:bob", "value": True, "once": 1}
    assert page.call("set", **vote)["data"]["retry"]
    assert site.back_end.call("set", key="votes/1/x", value=True)["data"]["retry"]
    site.set({"other": 1})
    node.core.indexes.sort_all(node.core.catalogue)
    assert "version" in page.call("set", **vote, again=True)
    assert site.value("questions/1")["votes"] == 1


# -- limits ----------------------------------------------------------------------------------------


def test_the_rate_counts_each_operation_of_a_user_in_all_its_sessions(site: Site) -> None:
    def ask(page: Any, count: int) -> Any:
        operations = [{"key": f"questions/b{n}", "value": {"text": ""}} for n in range(count)]
        return page.call("transaction", operations=operations)

    assert refused(ask(site.visitor("bob"), 1_000)) == ("too_large", QUESTION, "write")
    assert "version" in ask(site.visitor("bob"), 5)
    assert ask(site.visitor("bob"), 1)["data"]["retry_after_ms"] == 12_000
    assert "version" in site.visitor("bob").call("set", key="votes/1/signed:bob", value=True)
    assert kind(ask(site.visitor("mod", "moderator"), 6)) == "too_large"
    assert kind(ask(site.visitor("bob", "made-up"), 1)) == "rate_limited"
    site.node.clock.advance(12)
    assert "version" in ask(site.visitor("bob"), 1)


def test_upload_limits_the_bytes_of_a_user() -> None:
    site = Site(
        '[auth]\nupload = "1KiB/minute"\n[keys."{a}"]\nwrite = "anyone"\npublish = "anyone"'
    )
    page = site.visitor("ann")
    assert page.call("publish", key="a", value="x" * 600) == {}
    assert kind(page.call("set", key="b", value="x" * 600)) == "rate_limited"
    assert "version" in site.visitor("bob").call("set", key="b", value="x" * 600)


def test_a_refused_write_is_not_logged_and_keeps_its_place_in_the_order(site: Site) -> None:
    page, journal = site.visitor("bob", session="s"), site.node.core.journal
    index, vote = journal.index, {"key": "votes/2/signed:bob", "value": True}
    for once in (1, 2):
        assert kind(page.call("set", **vote, once=once)) == "forbidden"
    assert page.call("transaction", operations=[], once=3)["version"] is None
    assert journal.index == index
    assert "version" in page.call("set", key="questions/2", value={"text": ""}, once=4)
    site.node.core.pipeline.idempotency._unlogged.clear()
    assert kind(page.call("set", **vote, once=1, again=True)) == "forbidden"


def test_a_user_keeps_its_latest_sessions_and_no_write_runs_twice(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("nuntwist.core.pipeline.response_eviction.OF_VISITOR", 4)
    site = Site('[keys.n]\nread = "anyone"\nwrite = "anyone"', MemoryNode(limits=Limits()))
    site.visitor("bob", session="0").call("increment", key="n", once=1)
    for number in range(20):
        site.visitor("ann", session=str(number)).call("increment", key="n", once=1)
    assert len(site.node.core.catalogue.by_name[b"d"].response_sizes) == 5
    again = {"key": "n", "once": 1, "again": True}
    assert kind(site.visitor("ann", session="0").call("increment", **again)) == "outcome_unknown"
    assert site.visitor("ann", session="19").call("increment", **again)["value"] == 21
    assert site.visitor("bob", session="0").call("increment", **again)["value"] == 1


# -- the admin -------------------------------------------------------------------------------------


def test_wrong_rules_change_nothing(site: Site) -> None:
    assert kind(site.admin.call("set_rules", text="[keys")) == "invalid"
    assert kind(site.admin.call("command", text="set $$rules x")) == "forbidden"
    assert kind(site.back_end.call("set_rules", text="")) == "forbidden"
    assert site.admin.call("get_rules") == {"text": QA}


@pytest.mark.parametrize(
    ("question", "allowed", "reason"),
    [
        ({"action": "list", "key": "questions/*"}, True, 'list = "anyone"'),
        (
            {"action": "update", "key": "questions/1", "user": "signed:ann"},
            True,
            'update = "owner"',
        ),
        (
            {"action": "delete", "key": "questions/1", "user": "x", "roles": ["moderator"]},
            True,
            "role",
        ),
        ({"action": "delete", "key": "questions/1", "user": "x"}, False, "do not allow delete"),
        ({"action": "create", "key": "questions/2"}, False, "only a user can write"),
        ({"action": "create", "key": "questions/2", "user": "x", "value": {}}, False, "required"),
        ({"action": "create", "key": "online/x/1", "user": "x", "value": "X"}, True, "{user}"),
        ({"action": "create", "key": "votes/2/x", "user": "x"}, False, '"exists questions/{q'),
        ({"action": "update", "key": "votes/1/x", "user": "x"}, False, "has no setting update"),
        ({"action": "delete", "key": "questions/1", "user": "x", "roles": ["m"]}, False, "role m"),
        ({"action": "read", "key": "other"}, False, "keys that match no template"),
    ],
)
def test_the_admin_can_ask_what_a_visitor_may_do(
    site: Site, question: dict, allowed: bool, reason: str
) -> None:
    verdict = site.admin.call("check_access", **question)
    assert (verdict["allowed"], reason in verdict["reason"]) == (allowed, True), verdict


def test_a_conditional_removal_does_not_reveal_whether_a_key_exists() -> None:
    site = Site('[keys."a/{x}"]\nwrite = "anyone"')
    site.set({"a/1": 1})
    page = site.visitor("ann")
    there, missing = (page.call("remove", key=key, if_exists=False) for key in ("a/1", "a/2"))
    assert there == missing


def test_earlier_refusals_add_little_to_the_log_entry_of_the_next_write(site: Site) -> None:
    page = site.visitor("eve", session="s")
    for once in range(1, 64):
        page.call("set", key="questions/9", value={"text": "a", "\1" * 300: 1}, once=once)
    write = {"key": "questions/9", "value": {"text": "a"}, "once": 64}
    response = page.call("set", **write)
    assert site.node.core.catalogue.by_name[b"d"].response_bytes < 9_000
    assert page.call("set", **write, again=True) == response
    assert "version" in response


def test_a_schema_compares_very_large_integers_as_doubles() -> None:
    # Without the conversion to doubles, the schema library would compare each pair of such numbers
    # exactly, which takes seconds per value.
    page = Site(
        '[keys.a]\nwrite = "anyone"\nschema = { type = "array", uniqueItems = true }'
    ).visitor("ann")
    for number in (10**30, 9 * 10**18):
        assert refused(page.call("set", key="a", value=[number, number + 1]))[0] == "invalid"
    assert "version" in page.call("set", key="a", value=[10**30, 10**31, 2**53, 2**53 - 1])


def test_the_owner_of_a_value_is_found_without_decoding_the_rest() -> None:
    # Finding the owner must be cheap, or it would allow an attack: one transaction can check the
    # owners of a thousand long values, and costs its user nothing if it is refused.
    site = Site(
        '[keys.a]\nwrite = "anyone"\nowner = "by"\n[keys.b]\ndelete = "owner"\nowner = "by"'
    )
    site.set({key: {"lists": [[]] * 50_000, "by": "signed:ann"} for key in "ab"})
    page = site.visitor("ann")
    operations = [{"key": "a", "value": {}}, {"op": "remove", "key": "b"}]
    tracemalloc.start()
    try:
        assert "version" in page.call("transaction", operations=operations)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()
    assert site.value("a") == {"by": "signed:ann"}


@pytest.mark.parametrize("text", ['{"n":"junk","n":1}', '{"in":[{"n":1,"\\u006e":1}]}'])
def test_a_duplicate_field_cannot_hide_a_value_from_the_schema(text: str) -> None:
    site = Site(
        '[keys.a]\nwrite = "anyone"\nschema = { type = "object", properties.n.type = "integer" }'
    )
    request = f'{{"id":1,"method":"set","params":{{"key":"a","value":{text}}}}}'
    assert "a field twice" in site.visitor("ann").ask(request)[0]
    assert site.value("a") is None


def test_refusals_forwarded_with_a_write_add_little_to_the_log() -> None:
    nodes = MemorySet()
    nodes.run(5)
    primary, secondary = nodes.nodes[nodes.primary()], nodes.nodes[nodes.secondaries()[0]]
    Site(QA, primary)
    nodes.run(1)
    page = secondary.page()
    page.call("login", database="d")
    values = [{"text": "a", "\1" * 300: 1}] * 20 + [{"text": "a"}]
    calls = [
        {"id": 0, "method": "set", "params": {"key": "questions/1", "value": v}} for v in values
    ]
    page.deliver(b"".join(client_frame(json.dumps(call).encode()) for call in calls))
    nodes.run(1)
    *refusals, last = page.messages()
    assert [refused(refusal["error"]) for refusal in refusals] == [
        ("invalid", "questions/{id}", "write")
    ] * 20
    assert "result" in last
    assert primary.node.core.catalogue.admin.response_bytes < 2_000

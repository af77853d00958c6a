"""Visitors: their logins, reads and watches."""

import json

import pytest

from nuntwist.base.limits import Limits
from nuntwist.core.watches.index_cache import IDLE_SECONDS, SWEEP_SECONDS
from nuntwist.testing import PASSWORD, USER, MemoryNode, PageConnection, client_frame
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.rules import BOARDS, QA, Site, refused, token_of
from tests.support.memory_nodes.signed_tokens import node_with, signed

BOARD, MEMBER = "cards/signed:ann/b/", "members/signed:ann/b/signed:bob/code"


def methods(page: PageConnection) -> list[str]:
    page.messages()
    notifications, page.notifications = page.notifications, []
    return [notification["method"] for notification in notifications]


def keys(response: dict) -> list[str]:
    return [entry["key"] for entry in response["entries"]]


# -- logins ----------------------------------------------------------------------------------------


def test_an_anonymous_user_returns_with_its_token() -> None:
    site = Site(QA.replace("600/hour", "2/hour"))
    first, second = (site.node.page().call("login", database="d") for _ in range(2))
    assert first["user"].startswith("anon:")
    assert (first["rights"], first["roles"], first["user"] == second["user"]) == (
        "rules",
        [],
        False,
    )
    third = site.node.page().call("login", database="d")
    assert (kind(third), third["data"]["retry_after_ms"]) == ("rate_limited", 1_800_000)
    assert site.node.page().call("login", database="d", token=first["token"]) == first
    # A login with a forged token counts as the creation of a new anonymous user, so the rate limit
    # for new users refuses it.
    forged = f"anon.{'0' * 32}.{'0' * 32}"
    assert kind(site.node.page().call("login", database="d", token=forged)) == "rate_limited"


@pytest.mark.parametrize("command", ["set-token keep", "set-token close", "set $$token"])
def test_an_anonymous_token_survives_a_change_of_the_database_token(command: str) -> None:
    site = Site(QA.replace("600/hour", "1/hour"))
    token = site.node.page().call("login", database="d")["token"]
    for new_token in ("second", "third"):
        assert site.node.admin(f"use-db d {PASSWORD}").ask(f"{command} {new_token}") == "ok \n"
        assert site.node.page().call("login", database="d", token=token)["token"] == token
    forged = f"anon.{'0' * 32}.{'0' * 32}"
    assert kind(site.node.page().call("login", database="d", token=forged)) == "rate_limited"
    admin = site.node.admin(f"use-db d {PASSWORD}")
    assert "<hidden>" in admin.ask("get $$anonymous_key")
    assert "cannot be changed" in admin.ask("remove $$anonymous_key")


def test_a_caller_without_a_user_gets_only_public_reads_and_no_writes() -> None:
    site = Site(
        '[keys."a/{x}"]\nlist = "anyone"\nwrite = "anyone"\n[keys.b]\nread = "not exists c"'
    )
    page = site.node.page()
    assert page.call("login", database="d", session="s")["user"] is None
    index = site.node.core.journal.index
    assert keys(page.call("get", pattern="a/*")) == []
    assert refused(page.call("get", key="b")) == ("forbidden", "b", "read")
    assert kind(page.call("set", key="a/1", value=1, once=1)) == "forbidden"
    assert site.node.core.journal.index == index


def test_rest_accepts_visitors_but_creates_no_anonymous_users() -> None:
    site, path = Site(QA), b"/v1/db/d/keys/questions/1"
    assert b" 403 " in site.node.request(b"PUT", '{"text":"a"}', path)[0]
    login = site.node.page().call("login", database="d")
    bearer = b"Authorization: Bearer " + login["token"].encode()
    for _ in range(5):
        assert b" 200 " in site.node.request(b"PUT", '{"text":"a"}', path, bearer)[0]
    assert b"Retry-After: 12\r\n" in site.node.request(b"PUT", '{"text":"a"}', path, bearer)[0]
    assert json.loads(site.node.request(b"GET", "", path)[1])["author"] == login["user"]


def test_a_database_without_rules_has_no_visitors() -> None:
    site = Site(QA)
    token = site.node.page().call("login", database="d")["token"]
    site.admin.call("set_rules", text=None)
    for database in ("d", "$admin"):
        for given in ("", token):
            assert (
                kind(site.node.page().call("login", database=database, token=given))
                == "unauthorized"
            )


def test_a_signed_token_with_permissions_bypasses_the_access_rules() -> None:
    site = Site(QA)
    page = site.node.page("d", signed(permissions="rw *"))
    assert "version" in page.call("set", key="anything", value=1)
    assert kind(page.call("set", key="questions/1", value=1)) == "invalid"


@pytest.mark.parametrize(
    ("method", "params"),
    [
        ("command", {"text": "get questions/1"}),
        ("command", {"text": "auth nun nun-pwd"}),
        ("get", {"pattern": "questions/*", "shallow": True}),
        ("get", {"key": "$connections"}),
        ("get", {"pattern": "$*"}),
        ("watch", {"patterns": ["$$*"]}),
        ("remove", {"pattern": "$*"}),
        ("set_rules", {"text": ""}),
        ("get_rules", {}),
        ("check_values", {}),
        ("check_access", {"action": "read", "key": "a"}),
    ],
)
def test_admin_methods_and_reserved_keys_are_forbidden_to_visitors(
    method: str, params: dict
) -> None:
    assert kind(Site(QA).visitor("ann", "moderator").call(method, **params)) == "forbidden"


def test_a_classic_client_cannot_be_a_visitor() -> None:
    response = Site(QA).node.tcp().ask(f"use-db d jwt {token_of('ann')}")
    assert "visitors have only the JSON dialect" in response


def test_a_change_of_user_ends_the_session() -> None:
    site = Site(QA)
    page = site.visitor("ann", session="s")
    page.call("set", key="online/signed:ann/1", value="Ann", ephemeral=True, once=1)
    login = {"database": "d", "token": token_of("bob"), "session": "s"}
    response, *_, last = page.ask(json.dumps({"id": 9, "method": "login", "params": login}))
    assert (kind(json.loads(response)["error"]), last) == ("unauthorized", "<opcode 8>")
    page.close()
    # Another user who knows the session's name gets none of its saved responses.
    again = site.node.page().call("login", database="d", token=token_of("bob"), session="s")
    assert (again["resumed"], site.value("online/signed:ann/1")) == (False, None)


def test_a_renewed_token_with_other_roles_ends_the_watches() -> None:
    site = Site('[keys."a/{x}"]\nlist = "role m"')
    page = site.visitor("ann", "m")
    page.call("watch", patterns=["a/*"])
    page.call("login", database="d", token=token_of("ann", "m"))
    assert methods(page) == []
    page.call("login", database="d", token=token_of("ann"))
    site.set({"a/1": 1})
    assert methods(page) == ["ended"]


def test_new_rules_make_visitors_log_in_again() -> None:
    site = Site(QA)
    page = site.visitor("ann", session="s")
    page.call("watch", patterns=["questions/*"])
    site.admin.call("set_rules", text=QA)
    assert methods(page) == []
    site.admin.call("set_rules", text=QA + "# changed")
    site.set({"questions/1": {"text": "a"}})
    assert methods(page) == ["ended"]
    write = {"key": "questions/2", "value": {"text": "a"}, "once": 1}
    assert page.call("set", **write)["data"]["retry"]
    page.call("login", database="d", token=token_of("ann"), session="s")
    assert "version" in page.call("set", **write, again=True)


def test_the_first_rules_close_sessions_that_would_be_visitors_now() -> None:
    node = node_with()
    node.admin("use-db d t", "set-permissions ann rw *")
    page = node.page("d", token_of("ann"))
    assert page.call("get", key="b")["value"] == "y"
    node.page("d", PASSWORD, user=USER).call("set_rules", text=QA)
    assert page.protocol.state != page.protocol.STATE_OPEN


# -- reads -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("pattern", "template"),
    [
        (BOARD + "*", ""),
        (BOARD + "1*", ""),
        ("cards/signed:ann/b*", "cards/{by}/{board}/{id}"),
        ("cards/signed:ann/*", "cards/{by}/{board}/{id}"),
        ("cards/signed:bob*", "cards/{by}/{board}/{id}"),
        ("cards/signed:bob/*", ""),
        ("*", "invites/{by}/{board}/{code}"),
        ("bans/*", None),
        (BOARD + "1/more*", None),
    ],
)
def test_a_pattern_is_allowed_as_a_whole_or_refused(pattern: str, template: str | None) -> None:
    site = Site(BOARDS)
    site.set({MEMBER: True})
    bob = site.visitor("bob")
    for method, params in [
        ("get", {"pattern": pattern}),
        ("get", {"pattern": pattern, "count": True}),
        ("watch", {"patterns": [pattern]}),
        ("watch", {"query": {"pattern": pattern}}),
    ]:
        response = bob.call(method, **params)
        assert (
            "position" in response
            if template == ""
            else refused(response)[:2] == ("forbidden", template)
        )


@pytest.mark.parametrize("size", [0, 5_000])
def test_keys_that_match_no_template_do_not_exist_for_visitors(size: int) -> None:
    site = Site(QA, MemoryNode(limits=Limits(keys_at_once=100)))
    site.node.admin("use-db d t", *(f"set other/{n} 1" for n in range(size)))
    site.set({"questions/1": {"text": "a"}, "questions/1/secret": 1})
    page = site.visitor("ann")
    for query in ({}, {"order_by": "votes"}):
        assert keys(page.call("get", pattern="questions/*", **query)) == ["questions/1"]
        page.call("watch", query={"pattern": "questions/*", **query})
    page.call("watch", query={"pattern": "questions/*", "count": True})
    page.call("watch", patterns=["questions/*"])
    site.set({"questions/0/secret": 1, "questions/2": {"text": "b"}})
    assert page.call("get", pattern="questions/*", count=True)["count"] == 2
    assert "secret" not in str(page.notifications)
    assert [
        one["count"] for one in page.notifications[-1]["params"]["windows"] if "count" in one
    ] == [2]


def test_the_index_of_a_board_has_only_its_keys_and_is_dropped_when_unused() -> None:
    site = Site(BOARDS)
    ann = site.visitor("ann")
    site.set(
        {f"cards/signed:ann/{b}/{n}": {"at": 9 - n} for b in ("b", "b2", "a") for n in range(4)}
    )
    first = ann.call("get", pattern=BOARD + "*", order_by="at", limit=2, to=8)
    rest = ann.call("get", pattern=BOARD + "*", order_by="at", after=first["next"], to=8)
    assert keys(first) + keys(rest) == [BOARD + "3", BOARD + "2", BOARD + "1"]
    ann.call("watch", query={"pattern": BOARD + "*", "order_by": "at", "reverse": True, "limit": 1})
    ann.notifications.clear()
    site.set({"cards/signed:ann/b2/new": {"at": 99}, BOARD + "new": {"at": 50}})
    assert [change["key"] for change in ann.changes()] == [BOARD + "new"]
    for number in range(100):
        assert keys(ann.call("get", pattern=f"cards/signed:ann/{number}/*", order_by="at")) == []
    site.admin.call("set_rules", text=QA)
    site.node.clock.advance(IDLE_SECONDS + SWEEP_SECONDS)
    assert site.node.core.catalogue.by_name[b"d"].key_index.followers == {}


@pytest.mark.parametrize(
    "query", [{"order_by": "text"}, {"order_by": "at", "pattern": BOARD + "1*"}]
)
def test_an_order_by_that_the_rules_do_not_list_is_refused(query: dict) -> None:
    response = Site(BOARDS).visitor("ann").call("get", **{"pattern": BOARD + "*", **query})
    assert refused(response) == ("forbidden", "cards/{by}/{board}/{id}", "list")


def test_the_live_queries_of_a_user_are_limited_over_all_its_sessions() -> None:
    site = Site(QA, MemoryNode(limits=Limits(visitor_windows=2)))
    pages = [site.visitor("ann") for _ in range(3)] + [site.visitor("bob")]
    responses = [page.call("watch", query={"pattern": "questions/*"}) for page in pages]
    assert ["position" in response for response in responses] == [True, True, False, True]
    pages[0].close()
    assert "position" in pages[2].call("watch", query={"pattern": "questions/*"})


# -- watches that depend on keys -------------------------------------------------------------------


@pytest.mark.parametrize(
    "watch", [{"patterns": [BOARD + "*"]}, {"query": {"pattern": BOARD + "*", "order_by": "at"}}]
)
@pytest.mark.parametrize("order", [1, -1])
def test_a_member_who_is_removed_gets_nothing_of_that_transaction(watch: dict, order: int) -> None:
    site = Site(BOARDS)
    site.set({MEMBER: True})
    ann, bob = site.visitor("ann"), site.visitor("bob")
    for page in (ann, bob):
        page.call("watch", **watch)
        page.notifications.clear()
    operations = [{"key": BOARD + "1", "value": "secret"}, {"op": "remove", "key": MEMBER}]
    ann.call("transaction", operations=operations[::order])
    assert (methods(ann), methods(bob)) == (["changes"], ["ended"])
    assert kind(bob.call("watch", **watch)) == "forbidden"


def test_a_message_in_the_same_batch_as_a_member_removal_is_not_delivered() -> None:
    site = Site(BOARDS)
    site.set({MEMBER: True})
    ann, bob = site.visitor("ann", session="s"), site.visitor("bob")
    bob.call("watch", patterns=[BOARD + "*"])
    ann.call("publish", key=BOARD + "m", value=1)
    bob.messages()
    assert bob.notifications.pop()["params"] == {
        "key": BOARD + "m",
        "value": 1,
        "from": "signed:ann",
    }
    lines = [("remove", {"key": MEMBER}), ("publish", {"key": BOARD + "m", "value": 2})]
    ann.deliver(
        b"".join(client_frame(json.dumps({"method": m, "params": p}).encode()) for m, p in lines)
    )
    assert methods(bob) == ["ended"]


def test_a_watch_continues_while_another_key_allows_it_and_is_freed_on_close() -> None:
    site = Site(BOARDS)
    site.set({MEMBER: True, MEMBER + "2": True})
    bob, node = site.visitor("bob"), site.node.node
    bob.call("watch", patterns=[BOARD + "*"])
    site.back_end.call("remove", key=MEMBER)
    site.set({BOARD + "1": 1})
    assert methods(bob) == ["changes"]
    bob.close()
    assert (
        node.core.catalogue.by_name[b"d"].key_index.followers,
        node.core.pipeline.subscriptions.total,
    ) == (
        {},
        0,
    )


def test_a_new_ban_or_an_expired_pass_ends_a_watch() -> None:
    site = Site('[keys."a/{x}"]\nlist = "exists pass/{me} and not exists bans/{me}"')
    site.back_end.call("set", key="pass/signed:ann", value=1, ttl_ms=1_000)
    site.set({"pass/signed:bob": 1})
    ann, bob = site.visitor("ann"), site.visitor("bob")
    for page in (ann, bob):
        page.call("watch", patterns=["a/*"])
    site.set({"bans/signed:bob": 1})
    assert (methods(ann), methods(bob)) == ([], ["ended"])
    site.node.clock.advance(2)
    assert methods(ann) == ["ended"]


def test_a_slow_reader_that_loses_access_gets_no_queued_changes() -> None:
    site = Site(BOARDS)
    site.set({MEMBER: True})
    bob = site.visitor("bob")
    bob.call("watch", patterns=[BOARD + "*"])
    bob.protocol.pauseProducing()
    site.set({BOARD + "1": "known"})
    site.back_end.call("remove", key=MEMBER)
    site.set({BOARD + "1": "secret"})
    bob.protocol.resumeProducing()
    site.node.settle()
    assert methods(bob) == ["ended"]


def send_unread(page: PageConnection, *calls: tuple[str, dict]) -> None:
    """Let a paused client resume reading, and deliver its calls before the node runs again."""
    texts = [json.dumps({"id": 0, "method": name, "params": params}) for name, params in calls]
    page.protocol.resumeProducing()
    page.protocol.dataReceived(b"".join(client_frame(text.encode()) for text in texts))
    page.node.settle()


def test_changes_queued_before_a_token_expired_are_not_sent_after_a_login() -> None:
    site = Site(BOARDS)
    site.set({MEMBER: True})
    expires = site.node.core.revoker.clock.wall() + 3
    bob = site.node.page("d", signed(sub="bob", permissions=None, exp=expires))
    bob.call("watch", patterns=[BOARD + "*"])
    bob.protocol.pauseProducing()
    site.set({BOARD + "1": "known"})
    site.node.clock.advance(5)
    site.back_end.call("remove", key=MEMBER)
    site.set({BOARD + "1": "secret"})
    send_unread(bob, ("login", {"database": "d"}))
    assert "secret" not in str(bob.messages())


def test_changes_queued_for_a_role_are_not_sent_after_the_role_is_lost() -> None:
    site = Site('[keys."a/{x}"]\nlist = "role m"')
    bob = site.visitor("bob", "m")
    bob.call("watch", patterns=["a/*"])
    bob.protocol.pauseProducing()
    site.set({f"a/{number}": "x" * 30_000 for number in range(20)})
    login = {"database": "d", "token": token_of("bob")}
    send_unread(bob, ("unwatch", {"patterns": ["a/*"]}), ("login", login))
    assert "changes" not in str(bob.messages()).partition("signed:bob")[2]


def test_the_work_for_a_key_does_not_grow_with_the_watches_that_depend_on_it() -> None:
    site = Site(BOARDS)
    site.set({MEMBER: True})
    bob, key_index = site.visitor("bob"), site.node.core.catalogue.by_name[b"d"].key_index
    patterns = [f"{BOARD}{number}" for number in range(100)]
    bob.call("watch", patterns=patterns)
    assert sum(map(len, key_index.followers.values())) == 1
    bob.call("unwatch", patterns=patterns[1:])
    site.back_end.call("remove", key=MEMBER)
    assert methods(bob) == ["ended"]
    # The lost right is awaited until the session ends.
    bob.close()
    assert key_index.followers == {}

"""Writes by visitors to keys whose rules have a ``require`` expression."""

import json
from typing import Any

import pytest

from nuntwist.base.limits import Limits
from nuntwist.errors import CommandError
from nuntwist.model.access.policy import Principal
from nuntwist.model.access.rules import requirements
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.access.rules.requirements import count_removable
from nuntwist.model.json_values import parsed
from nuntwist.plugins import Command, CommandContext
from nuntwist.testing import EPOCH_2026, PASSWORD, USER, MemoryNode, PageConnection
from tests.support.memory_nodes.plugins import Commands
from tests.support.memory_nodes.rules import Site, refused
from tests.support.memory_nodes.signed_tokens import signed
from tests.support.memory_sets.memory_set import MemorySet

WRITABLE = 'create = "anyone"\nupdate = "anyone"\ndelete = "anyone"\n'
OPEN = WRITABLE + 'read = "anyone"\npublish = "anyone"\n'
A, HIDDEN = "a/{id}", "hidden/{id}"


def site_with(text: str, on: str = "", more: str = "", node: MemoryNode | None = None) -> Site:
    """Create a site whose key templates ``a/{id}`` and ``hidden/{id}`` have the given
    ``require``."""
    actions = f", on = {json.dumps(on.split())}" if on else ""
    require = f'require = [{{ if = {json.dumps(text)}, message = "No."{actions} }}]\n{more}\n'
    rules = f'[keys."{A}"]\n{OPEN}{require}[keys."b/{{id}}"]\n{OPEN}'
    rules = '[auth]\nclaims = ["name", "org"]\nsuperusers = "role admin"\n' + rules
    return Site(rules + f'[keys."{HIDDEN}"]\n{WRITABLE}{require}', node)


def is_done(response: Any) -> bool:
    assert "data" not in response or response["data"]["kind"] == "forbidden", response
    return "data" not in response


def transact(page: PageConnection, values: dict[str, Any]) -> Any:
    """Set some keys, and remove those whose value is None."""
    ops = [
        {"op": "remove", "key": key} if one is None else {"op": "set", "key": key, "value": one}
        for key, one in values.items()
    ]
    return page.call("transaction", operations=ops)


def last_reason(site: Site) -> str:
    return str(site.admin.call("refusals")["refusals"][0]["reason"])


def test_a_failed_requirement_refuses_the_whole_transaction_with_its_message() -> None:
    site = site_with("old.turn == me", "update")
    ann = site.visitor("ann")
    assert is_done(ann.call("set", key="a/1", value={"turn": "signed:ann"}))
    assert is_done(ann.call("set", key="a/1", value={"turn": "signed:bob"}))
    response = transact(ann, {"b/1": 1, "a/1": 2})
    assert (refused(response), response["message"]) == (("forbidden", A, "update"), "No.")
    assert response["data"]["index"] == 1
    assert (site.value("b/1"), site.value("a/1")) == (None, {"turn": "signed:bob"})


def test_the_default_actions_are_create_and_update() -> None:
    site = site_with("false")
    site.set({"a/1": 1})
    ann = site.visitor("ann")
    assert refused(ann.call("set", key="a/1", value=2))[2] == "update"
    assert refused(ann.call("set", key="a/2", value=2))[2] == "create"
    assert is_done(ann.call("remove", key="a/1"))


def test_an_expression_sees_new_old_me_now_action_roles_and_variables() -> None:
    new = f"{{'by': me, 'at': now, 'n': 0}} and now == {int(EPOCH_2026 * 1000)}"
    text = f"new == {new} and old == null and id == 'é' and action == 'create' and roles == []"
    site = site_with(text, more='owner = "by"\ncreated = "at"\ncounts = { n = "c/{id}/*" }')
    assert is_done(site.visitor("ann").call("set", key="a/é", value={"by": "bob", "n": 5}))
    assert not is_done(site.visitor("ann").call("set", key="a/e", value={}))


def test_a_refused_guess_counts_towards_the_rate_limit() -> None:
    ann = site_with("new == 7", more='rate = "3/minute"').visitor("ann")
    kinds = [refused(ann.call("set", key="a/1", value=guess))[0] for guess in (1, 2, 3, 7)]
    assert kinds == ["forbidden"] * 3 + ["rate_limited"]


def test_with_an_unreadable_key_a_failed_requirement_looks_like_any_refusal() -> None:
    site = site_with("new == 7")
    site.set({"hidden/1": 1})
    ann = site.visitor("ann")
    original = ann.call("set", key="hidden/1", value=7, if_exists=False)
    assert refused(original) == ("forbidden", HIDDEN, "write")
    assert ann.call("set", key="hidden/1", value=0) == original
    assert ann.call("set", key="hidden/2", value=0) == original
    assert transact(ann, {"a/1": 0, "hidden/1": 7}) == original
    assert 'the requirement "new == 7" for create does not hold' in last_reason(site)


def test_a_removal_does_not_reveal_whether_an_unreadable_key_exists() -> None:
    site = site_with("old == me", "delete")
    site.set({"hidden/1": "signed:bob"})
    ann = site.visitor("ann")
    assert refused(ann.call("remove", key="hidden/1")) == ("forbidden", HIDDEN, "write")
    assert ann.call("remove", key="hidden/1") == ann.call("remove", key="hidden/2")


def test_only_the_admin_learns_of_an_error_of_evaluation() -> None:
    site = site_with("new < 5")
    ann = site.visitor("ann")
    assert ann.call("set", key="a/1", value=9) == ann.call("set", key="a/1", value="secret")
    assert "`<` cannot take a string and a number" in last_reason(site)
    assert "secret" not in last_reason(site)


@pytest.mark.parametrize("lifetime", [{"ttl_ms": 1_000}, {"ephemeral": True}])
def test_a_lifetime_needs_the_requirements_for_delete(lifetime: dict[str, Any]) -> None:
    gone = "new == null and after('a/' + id) == null and count('a/' + id + '*') == 0"
    site = site_with(f"action == 'delete' and {gone} and old != 'locked'", "delete")
    site.set({"a/1": "locked", "a/2": "free"})
    ann = site.visitor("ann", session="0123456789abcdef")
    assert refused(ann.call("set", key="a/1", value=1, **lifetime)) == ("forbidden", A, "delete")
    assert not is_done(ann.call("merge", key="a/1", value={}, **lifetime))
    for key in ("a/2", "a/3"):
        assert is_done(ann.call("set", key=key, value=1, **lifetime))
    assert is_done(ann.call("set", key="a/1", value=1))


def test_requirements_see_the_result_of_merge_and_increment() -> None:
    site = site_with("new == 3 or new == {'x': 1, 'y': 2}")
    site.set({"a/n": 2, "a/o": {"x": 1, "z": 0}})
    ann = site.visitor("ann")
    assert not is_done(ann.call("increment", key="a/n", by=3))
    assert is_done(ann.call("increment", key="a/n", by=1))
    assert not is_done(ann.call("merge", key="a/o", value={"x": 1, "y": 2}))
    assert is_done(ann.call("merge", key="a/o", value={"y": 2, "z": None}))


def test_requirements_skip_back_ends_expiry_messages_and_checks() -> None:
    site = site_with("false", "create update delete")
    assert is_done(site.back_end.call("set", key="a/1", value=1, ttl_ms=1_000))
    ann = site.visitor("ann")
    assert is_done(ann.call("publish", key="a/1", value=1))
    assert is_done(
        ann.call("transaction", operations=[{"op": "check", "key": "a/1", "if_exists": True}])
    )
    site.node.clock.advance(5)
    assert site.node.core.catalogue.by_name[b"d"].value(b"a/1") is None


def test_a_role_that_a_requirement_names_is_kept_at_the_login() -> None:
    site = site_with("'muted' not in roles")
    assert is_done(site.visitor("ann", "other").call("set", key="a/1", value=1))
    assert not is_done(site.visitor("bob", "muted").call("set", key="a/1", value=1))


def test_lookups_ignore_read_rights_but_do_not_see_reserved_keys() -> None:
    site = site_with("get(new[0]) == new[1] and after(new[0]) == new[1] and count('$$*') == 0")
    site.set({"unlisted/deep": 5})
    ann = site.visitor("ann")
    for pair in (["unlisted/deep", 5], ["$$rules", None], ["$$token", None], ["", None]):
        assert is_done(ann.call("set", key="a/1", value=pair))


def test_a_field_of_a_missing_key_is_null() -> None:
    ann = site_with("get('b/' + id).type != 'private'").visitor("ann")
    assert is_done(ann.call("set", key="a/1", value=1))


def test_a_pair_is_checked_only_on_the_side_that_is_written() -> None:
    site = site_with("(after('b/' + id) == null) == (new == null)", "create delete")
    ann = site.visitor("ann")
    assert not is_done(transact(ann, {"a/1": 1}))
    assert is_done(transact(ann, {"a/1": 1, "b/1": 1, "a/2": 1, "b/2": 1}))
    assert not is_done(transact(ann, {"a/1": None}))
    assert is_done(transact(ann, {"a/1": None, "b/1": None}))
    assert is_done(transact(ann, {"b/2": None}))


def test_get_sees_the_state_before_the_transaction() -> None:
    site = site_with("get('b/1') == 1 and after('b/1') == 2")
    site.set({"b/1": 1})
    assert is_done(transact(site.visitor("ann"), {"b/1": 2, "a/1": 0}))


def test_count_sees_the_whole_transaction() -> None:
    ann = site_with("count('a/*') <= 2").visitor("ann")
    assert not is_done(transact(ann, {"a/1": 1, "a/2": 1, "a/3": 1, "a/9": None}))
    assert is_done(transact(ann, {"a/1": 1, "a/2": 1, "b/1": 1}))
    assert not is_done(transact(ann, {"a/3": 1}))
    assert is_done(transact(ann, {"a/3": 1, "a/2": 2, "a/1": None}))


def test_a_transaction_decodes_each_value_once_and_within_a_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = MemoryNode(limits=Limits(max_message_bytes=2_000))
    site = site_with("get(new) != null and after(new) != null", node=node)
    site.set({"b/1": "x" * 1_200, "b/2": "x" * 1_200})
    ann, decoded = site.visitor("ann"), list[bytes]()

    def recording(text: bytes) -> Any:
        decoded.append(text)
        return parsed(text)

    monkeypatch.setattr(requirements, "parsed", recording)
    assert is_done(transact(ann, {"a/1": "b/1", "a/2": "b/1"}))
    assert decoded.count(b"x" * 1_200) == 1
    assert not is_done(transact(ann, {"a/1": "b/1", "a/2": "b/2"}))
    assert "NUN_MAX_LINE" in last_reason(site)


def test_the_keys_of_a_transaction_share_its_steps() -> None:
    site = site_with("'x' not in get('b/1')")
    site.set({"b/1": "a" * 300_000})
    ann = site.visitor("ann")
    assert is_done(transact(ann, {"a/1": 1, "a/2": 1}))
    assert not is_done(transact(ann, {"a/1": 1, "a/2": 1, "a/3": 1}))
    assert "take too long" in last_reason(site)


def test_the_keys_of_a_pattern_are_removed_as_far_as_the_limits_allow() -> None:
    site = site_with("old != null and count('a/*') >= 1", "delete")
    site.set({f"a/{at}": "x" * 100 for at in range(3)})
    database = site.node.core.catalogue.by_name[b"d"]
    rules = rules_of(database)
    assert rules is not None

    def admitted(max_decoded: int, keys: int) -> int:
        names = [b"a/%d" % at for at in range(keys)]
        return count_removable(database, Principal(b"ann"), rules, names, 0.0, max_decoded)

    assert admitted(1_000, 2) == 2
    assert admitted(150, 2) == 1
    for max_decoded, keys in ((1_000, 3), (50, 1)):
        with pytest.raises(CommandError, match="No"):
            admitted(max_decoded, keys)


@pytest.mark.parametrize("trusted", [False, True])
def test_requirements_apply_to_a_plugin_command_unless_it_is_trusted(trusted: bool) -> None:
    def put(context: CommandContext, key: str, value: object) -> None:
        context.set(key, value)

    node = MemoryNode(plugins=[Commands(Command("put", put, "w", "", trusted))])
    response = site_with("false", node=node).visitor("ann").call("put", key="a/1", value=1)
    assert is_done(response) == trusted


def test_requirements_apply_to_superusers_and_over_rest() -> None:
    site = site_with("new == 7")
    assert not is_done(site.visitor("ann", "admin").call("set", key="a/1", value=1))
    headers = b"Authorization: Bearer " + token().encode(), b"Content-Type: application/json"
    _, body = site.node.request(b"PUT", "1", b"/v1/db/d/keys/a/1", *headers)
    assert "No." in str(body)
    assert "new ==" not in str(body)


# -- claims ----------------------------------------------------------------------------------------


def token(**claims: Any) -> str:
    return signed(sub="ann", permissions=None, **claims)


def test_requirements_see_the_listed_claims_of_the_latest_token() -> None:
    page = site_with("claims == new").node.page()
    page.call("login", database="d", token=token(name="Ann", org={"id": 1}, email="a@b"))
    assert is_done(page.call("set", key="a/1", value={"name": "Ann", "org": {"id": 1}}))
    page.call("login", database="d", token=token(name="Anna"))
    assert not is_done(page.call("set", key="a/1", value={"name": "Ann", "org": {"id": 1}}))
    assert is_done(page.call("set", key="a/1", value={"name": "Anna"}))


@pytest.mark.parametrize("name", ["a" * 2_048, float("nan"), "\ud800"], ids=["long", "nan", "half"])
def test_a_login_is_refused_rather_than_losing_a_listed_claim(name: Any) -> None:
    node = site_with("true").node
    response = node.page().call("login", database="d", token=token(name=name))
    assert response["data"]["kind"] == "unauthorized"
    assert "that the rules list" in response["message"]
    assert "user" in node.page().call("login", database="d", token=token(unlisted=name))


def test_the_rules_must_list_the_claims_that_they_use_and_few() -> None:
    admin = site_with("true").admin
    for use in ("claims.muted", "claims['muted']"):
        response = admin.call("set_rules", text=f'[keys.a]\nrequire = ["{use} != true"]')
        assert 'claims does not list "muted"' in response["message"]
    text = f"auth.claims = {[str(at) for at in range(17)]}"
    assert "16 at most" in admin.call("set_rules", text=text)["message"]


def test_claims_reach_the_primary_and_the_cause_reaches_only_the_secondary() -> None:
    nodes = MemorySet()
    nodes.run(5)
    primary, secondary = nodes.nodes[nodes.primary()], nodes.nodes[nodes.secondaries()[0]]
    site_with("new == claims.name", node=primary)
    nodes.run(1)
    page = secondary.page()
    page.call("login", database="d", token=token(name="Ann"))
    for value in ("Ann", "Bob"):
        assert page.call("set", key="a/1", value=value) is None
        nodes.run(0.5)
        (response,) = page.messages()
        assert ("result" in response) == (value == "Ann")
    assert response["error"]["message"] == "No."
    assert "claims" not in str(response)
    (refusal,) = secondary.page("d", PASSWORD, user=USER).call("refusals")["refusals"]
    assert '"new == claims.name" for update does not hold' in refusal["reason"]


# -- rules check -----------------------------------------------------------------------------------


def test_rules_check_names_the_requirement_that_fails_or_cannot_be_checked() -> None:
    text = "old == null and new.by == me and new.name == claims.name"
    site = site_with(text, more='owner = "by"')
    site.set({"a/1": {}})

    def check(action: str, key: str, **more: Any) -> tuple[bool, str]:
        verdict = site.admin.call("check_access", action=action, key=key, user="signed:a", **more)
        return verdict["allowed"], verdict["reason"]

    failed = f'the requirement "{text}" for %s does not hold: No.'
    unchecked = f'create = "anyone"; "{text}" is not checked without '
    ann = {"name": "Ann"}
    assert check("update", "a/1") == (False, failed % "update")
    assert check("create", "a/2") == (True, unchecked + "a value")
    assert check("create", "a/2", value=ann) == (True, unchecked + "claims")
    assert check("create", "a/2", value=ann, claims={}) == (False, failed % "create")
    assert check("create", "a/2", value=ann, claims=ann) == (True, 'create = "anyone"')
    assert check("delete", "a/1") == (True, 'delete = "anyone"')


def test_rules_check_tries_the_removal_of_a_key_that_must_be_ephemeral() -> None:
    admin = site_with("1 < old", "delete", "ephemeral = true").admin
    for action in ("create", "delete"):
        verdict = admin.call("check_access", action=action, key="a/1", user="anon:1")
        assert "for delete has failed: `<` cannot take a number and null" in verdict["reason"]


def test_rules_check_tries_the_requirements_for_a_pattern() -> None:
    admin = site_with("false", "delete", 'list = "anyone"').admin
    assert "version" in admin.call("set", key="a/1", value=1)
    verdict = admin.call("check_access", action="delete", key="a/*", user="anon:1")
    assert verdict["reason"].endswith('"false" for delete does not hold')


@pytest.mark.parametrize(
    ("role", "is_limited"), [("trial", True), ("muted", True), ("admin", False), ("editor", True)]
)
def test_only_a_superuser_is_exempt_from_the_rate(role: str, is_limited: bool) -> None:
    site = Site(f"""
        auth = {{ superusers = "role admin", banned = "role muted and exists bans/{{me}}" }}
        [keys."{A}"]
        write = ["anyone", "role editor"]
        require = ["'trial' not in roles or new < 10"]
        rate = "1/hour"
    """)
    ann = site.visitor("ann", role)
    assert is_done(ann.call("set", key="a/1", value=1))
    response = ann.call("set", key="a/2", value=1)
    assert refused(response)[0] == "rate_limited" if is_limited else is_done(response)


def test_a_superuser_by_key_is_exempt_from_the_rate_while_the_key_exists() -> None:
    site = Site('auth.superusers = "exists boss/{me}"\n[keys.a]\nwrite = "anyone"\nrate = "1/hour"')
    site.set({"boss/signed:ann": True})
    ann = site.visitor("ann")
    assert all(is_done(ann.call("set", key="a", value=value)) for value in range(3))
    site.back_end.call("remove", key="boss/signed:ann")
    assert is_done(ann.call("set", key="a", value=1))
    assert refused(ann.call("set", key="a", value=2))[0] == "rate_limited"

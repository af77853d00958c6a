"""Rules in a replica set whose nodes run different releases."""

from fnmatch import fnmatchcase

import pytest

from nuntwist.errors import CommandError
from nuntwist.model.access.rule_compatibility import NEW_SETTINGS, refuse_unreadable
from nuntwist.model.access.rules import parser
from nuntwist.model.database import RULES_KEY
from tests.support.memory_nodes.rules import Site
from tests.support.memory_sets.deployments import Deployment

GROWTH = '[auth]\ngrowth = "off"'
OF_1_1_0 = {
    "": "auth keys",
    "auth": "anonymous upload providers superusers banned claims",
    "auth.providers.p": "allow_http issuer audience jwks_uri tenants roles",
    "auth.providers.p.roles.r": "claim has",
    "keys.k": "read list create update delete publish write owner created counts order_by where"
    " rate max_bytes ephemeral require schema",
}
OF_3_0_0 = (
    "auth.accounts",
    "auth.file_quota",
    "auth.growth",
    "auth.providers.*.guest",
    "auth.providers.*.verifies_addresses",
    "functions",
    "keys.*.file",
    "keys.*.updated",
    "keys.*.where.[]",
)
EVERY_TABLE = """
[auth.providers.p]
issuer = "https://example.org"
audience = "a"
roles.r = { claim = "c", has = 1 }
[keys.k]
"""


def test_each_setting_that_1_1_0_lacks_is_listed(monkeypatch: pytest.MonkeyPatch) -> None:
    added: list[str] = []

    def record(table: parser._Table) -> None:
        names = set(table._known).difference(OF_1_1_0[table._place].split())
        added.extend(f"{table._place}.{name}".lstrip(".") for name in names)

    monkeypatch.setattr(parser._Table, "finish", record)
    parser.parse(EVERY_TABLE)
    assert "auth.growth" in added
    for path in added:
        assert any(fnmatchcase(path, new) for new in NEW_SETTINGS), f"add {path} to NEW_SETTINGS"


@pytest.mark.parametrize(
    ("text", "setting"),
    [
        (GROWTH, "auth.growth"),
        ('[keys.a]\nwhere = [["a"], ["b", "tags[]"]]', "keys.*.where.[]"),
        ("[functions]", "functions"),
        ("[auth.accounts]", "auth.accounts"),
        ('[keys.a]\n[keys."b.c/{id}"]\nupdated = "at"', "keys.*.updated"),
    ],
)
def test_a_refusal_names_the_setting_and_the_node(text: str, setting: str) -> None:
    known = {"new:1": set(NEW_SETTINGS), "old:1": set(NEW_SETTINGS) - {setting}}
    with pytest.raises(CommandError) as caught:
        refuse_unreadable(parser.stored_form(text), known)
    assert f"use {setting}, which the older release on old:1 cannot" in str(caught.value)


@pytest.mark.parametrize(
    ("rules", "setting"),
    [
        ('[auth.accounts]\nname = "a%sb"', "auth.accounts.name"),
        ('keys.a.require = { if = "true", message = "a%sb" }', "keys.*.require.message"),
        ('keys.a.require = ["true", { if = "true", message = "a%sb" }]', "keys.*.require.message"),
    ],
)
@pytest.mark.parametrize("special", ["\u00a0", "\u3000", "\u200c", r"\u200d"])
def test_special_text_is_accepted_unless_a_node_runs_3_0_0(
    rules: str, setting: str, special: str
) -> None:
    parser.parse(rules % special)
    refuse_unreadable(parser.stored_form(rules % special), {"new:1": NEW_SETTINGS})
    refuse_unreadable(parser.stored_form(f"{rules % 'é 😀'} # \u00a0"), {"old:1": OF_3_0_0})
    with pytest.raises(CommandError) as caught:
        refuse_unreadable(parser.stored_form(rules % special), {"old:1": OF_3_0_0})
    assert f"use {setting} with special spaces or invisible characters, which" in str(caught.value)


def test_new_settings_are_accepted_only_if_every_node_supports_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    Deployment(is_set=True).set_rules(GROWTH)
    monkeypatch.setattr("nuntwist.cluster.peers.table.NEW_SETTINGS", ())
    mixed = Deployment(is_set=True)
    similar = '[keys.functions]\ncreated = "updated"\n[keys.updated]\nwhere = [["tags"]]'
    mixed.set_rules(similar)
    assert "upgrade all nodes" in mixed.call(mixed.admin, "set_rules", text=GROWTH)["message"]
    assert mixed.call(mixed.admin, "get_rules") == {"text": similar}


def test_only_the_admin_writes_while_the_rules_are_unreadable() -> None:
    site = Site("[keys.a]")
    site.back_end.call("set", key="a", value=1, ttl_ms=1_000)
    database = site.node.core.catalogue.by_name[b"d"]
    site.node.core.writer.write_unchecked(
        database, RULES_KEY, parser.stored_form("[of_the_future]")
    )
    assert site.back_end.call("set", key="a", value=2)["data"]["kind"] == "unavailable"
    assert site.back_end.call("remove", key="a")["data"]["kind"] == "unavailable"
    assert site.value("a") == 1
    assert "version" in site.admin.call("set", key="b", value=1)
    site.node.clock.advance(2)
    assert database.value(b"a") is None
    site.admin.call("set_rules", text="[keys.a]")
    site.set({"a": 3})

"""Typos that make a key, or a rule's lookup of a key, miss the intended key template."""

import pytest

from nuntwist.model.access.rules.lint import MAX_WARNINGS, warnings_of
from nuntwist.model.access.rules.parser import parse
from tests.support.memory_nodes.rules import Site

RULES = '[keys."bans/{user}"]\n[keys."likes/{post}/{user}"]\n[keys."posts/{id}"]\n'


@pytest.mark.parametrize(
    ("setting", "right", "wrong"),
    [
        ('[auth]\nbanned = "exists bans/{me}"', "bans", "ban"),
        ('[auth]\nsuperusers = "exists bans/{me}"', "bans", "ban"),
        ('[functions.f]\ncall = "not exists bans/{me}"', "bans", "ban"),
        ('write = "not exists bans/{me}"', "{me}", "{me}/*"),
        ('read = "exists likes/{id}/*"', "/*", ""),
        ('read = "open of posts/{id} is true"', "posts", "post"),
        ('counts.n = "likes/{id}/*"', "likes", "like"),
        ("require = \"get('bans/' + me) == null\"", "bans/", "bans/x/"),
        ("require = \"after('likes/' + new.path) == null\"", "likes", "like"),
        ("require = \"count('likes/' + id + '/*') < get(new.key)\"", "likes", "like"),
    ],
)
def test_only_the_mistyped_lookup_gets_a_warning(setting: str, right: str, wrong: str) -> None:
    assert warnings_of(parse(RULES + setting)) == []
    [warning] = warnings_of(parse(RULES + setting.replace(right, wrong)))
    assert "did you mean" in warning


def test_the_admin_gets_the_warnings_with_the_rules() -> None:
    site = Site(RULES + '[auth]\nbanned = "exists ban/{me}"')
    assert site.admin.call("get_rules")["warnings"] == [
        '[auth] banned looks up "ban/{me}", which matches no template; did you mean "bans/{user}"?'
    ]


def test_the_warnings_are_limited() -> None:
    conditions = [f"exists other{number}" for number in range(100)]
    *named, last = warnings_of(parse(f"{RULES}read = {conditions}"))
    assert len(named) == MAX_WARNINGS
    assert last == "further look-ups match no template"


@pytest.mark.parametrize("key", ["/posts/a", "//posts/a"])
def test_a_leading_slash_does_not_evade_a_template(key: str) -> None:
    site = Site(RULES)
    assert 'did you mean "posts/a"?' in site.back_end.call("set", key=key, value=7)["message"]
    assert site.back_end.call("increment", key=key)["data"]["kind"] == "invalid"
    assert site.value(key) is None


def test_other_keys_may_have_a_leading_slash() -> None:
    site = Site(RULES)
    site.node.admin("use-db d t", "set /posts/classic 1")
    site.set({"/posts/classic": 2, "/other/a": 1, "/posts/a/b": 1})
    assert "message" not in site.back_end.call("remove", key="/posts/absent")

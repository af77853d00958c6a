"""Parsing of rules: key templates, and the errors for invalid rules."""

import pytest

from nuntwist.errors import CommandError
from nuntwist.model.access.rules.parser import parse
from nuntwist.model.access.tokens.user_ids import user_id
from tests.support.memory_nodes.rules import BOARDS, QA

A = '[keys."a/{x}"]\n'
P = '[auth.providers.p]\nissuer = "https://p/"\n'


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("[keys", "the rules are not TOML: "),
        pytest.param("a = " + "1" * 5000, "the rules are not TOML: ", id="a huge number"),
        ("#" * 70_000, "the rules may have at most 65536 bytes"),
        ("[key]", "key: there is no such setting; did you mean keys?"),
        ("keys = 1", "keys: this must be a table"),
        ("[auth]\nanonymous = true", '[auth] anonymous: this must be a rate such as "5/minute"'),
        ('[auth]\nanonymous = "1KiB/hour"', "[auth] anonymous: this must be a rate"),
        ('[auth]\nupload = "1MB/minute"', '[auth] upload: this must be a rate such as "1MiB/'),
        (P, "[auth.providers.p] audience: this setting is missing"),
        (P.replace("https", "http"), "[auth.providers.p] issuer: this must be a URL with https"),
        (P.replace(".p]", ".anon]"), "[auth.providers.anon]: the name of a provider"),
        (P + 'audience = "a"\nroles.m = { claim = "c" }', "[auth.providers.p.roles.m] has: this"),
        ('[keys."a/b{x}"]', """[keys."a/b{x}"]: the segment 'b{x}' is neither"""),
        ('[keys."a//b"]', """[keys."a//b"]: the segment '' is neither"""),
        ('[keys."$a"]', '[keys."$a"]: keys that begin with $'),
        ('[keys."{x}/{x}"]', '[keys."{x}/{x}"]: a variable may appear only once'),
        ('[keys."a/{me}"]', '[keys."a/{me}"]: {me} is only for conditions'),
        (A + '[keys."{y}/b"]', '[keys."{y}/b"]: a key could match both this and "a/{x}"'),
        (
            A + 'raed = "anyone"',
            '[keys."a/{x}"] raed: there is no such setting; did you mean read?',
        ),
        (A + "read = true", '[keys."a/{x}"] read: this must be a text'),
        (A + 'read = "anyone or {x}"', '[keys."a/{x}"] read: "anyone or {x}" is none of'),
        (A + 'read = "{y}"', '[keys."a/{x}"] read: the template has no variable {y}'),
        (A + 'read = "exists b/{y}"', '[keys."a/{x}"] read: the template has no variable {y}'),
        (A + 'read = "exists b*"', """[keys."a/{x}"] read: the segment 'b*'"""),
        (A + 'update = "owner"', '[keys."a/{x}"] update: the condition owner needs a setting'),
        (A + 'owner = "o"\nwrite = "owner"', '[keys."a/{x}"] write: owner is a condition only'),
        (A + 'owner = "o"\ncreated = "o"', '[keys."a/{x}"]: owner, created, updated and counts'),
        (A + 'counts.n = "b/*"', '[keys."a/{x}"] counts: "b/*" must end in /*, and use exactly'),
        (A + 'counts.n = "b/{x}"', '[keys."a/{x}"] counts: "b/{x}" must end in /*'),
        (A + 'counts.n = "b/{x}/{me}/*"', '[keys."a/{x}"] counts: "b/{x}/{me}/*" must'),
        (A + 'where = ["a"]', '[keys."a/{x}"] where: this must be a list of lists of fields'),
        (A + 'where = [["a."]]', '[keys."a/{x}"] where: this must be a list of fields'),
        (A + "where = [[]]", '[keys."a/{x}"] where: each list must have 1 to 4 different'),
        (A + 'where = [["a", "a"]]', '[keys."a/{x}"] where: each list must have 1 to 4'),
        (A + 'where = [["a", "b", "c", "d", "e"]]', '[keys."a/{x}"] where: each list must'),
        (A + 'order_by = ["a."]', '[keys."a/{x}"] order_by: this must be a list of fields'),
        (A + "max_bytes = 0", '[keys."a/{x}"] max_bytes: this must be a number of bytes'),
        (
            A + 'schema.type = "strin"',
            '[keys."a/{x}"] schema: this is not a valid JSON Schema: at /type',
        ),
        (A + 'schema.pattern = "(?=a)b"', '[keys."a/{x}"] schema: this is not a valid JSON Schema'),
        (
            A + 'schema."$ref" = "file:///etc/hosts"',
            '[keys."a/{x}"] schema: this is not a valid JSON',
        ),
        (A + "schema.const = 2026-01-01", '[keys."a/{x}"] schema: JSON has no dates'),
    ],
)
def test_an_error_names_the_table_and_the_setting(text: str, said: str) -> None:
    with pytest.raises(CommandError) as caught:
        parse(text)
    assert str(caught.value).startswith(said)


@pytest.mark.parametrize(
    ("key", "template"),
    [
        ("questions/1", "questions/{id}"),
        ("questions/" + "x" * 256, "questions/{id}"),
        ("votes/1/anon:2", "votes/{question}/{user}"),
        *[(key, None) for key in ("questions/", "questions/1/2", "questions/*", "questions/{a}")],
        ("questions/" + "x" * 257, None),
    ],
)
def test_a_key_matches_the_expected_template_or_none(key: str, template: str | None) -> None:
    rule = parse(QA).of_key(key.encode())
    assert (rule and rule.template.text) == template


def test_no_template_matches_a_reserved_key() -> None:
    rules = parse('[keys."{any}"]')
    assert (rules.of_key(b"$$token"), rules.reached_by(b"$")[0]) == (None, [])
    assert parse("").of_key(b"") is None


@pytest.mark.parametrize(
    ("prefix", "reached", "closed"),
    [("", 3, 0), ("c", 1, 0), ("cards/a/b/", 1, 3), ("cards/a/b", 1, 2), ("cards/a/b/c/", 0, 4)],
)
def test_a_prefix_reports_the_templates_it_reaches_and_its_complete_segments(
    prefix: str, reached: int, closed: int
) -> None:
    assert tuple(map(len, parse(BOARDS).reached_by(prefix.encode()))) == (reached, closed)


def test_a_counted_key_maps_to_the_key_that_holds_its_count() -> None:
    rules = parse('[keys."p/{a}/{b}"]\ncounts.n = "v/{b}/x/{a}/{b}/*"')
    assert rules.counting_keys(b"v/2/x/1/2/any/thing") == [b"p/1/2"]
    for other in (b"v/2/x/1/2", b"v/2/x/1/3/u", b"v/2/y/1/2/u", b"v//x/1//u"):
        assert rules.counting_keys(other) == []


def test_the_id_of_a_user_is_one_segment() -> None:
    assert user_id(b"p:", "auth0|a/b c%{*}é") == "p:auth0|a%2Fb%20c%25%7B%2A%7Dé".encode()
    assert [user_id(b"p:", one) for one in ("", "/" * 100, "\ud800")] == [None] * 3

"""A mistake in the rules of an application is reported with its line."""

from pathlib import Path
from unittest.mock import create_autospec

import pytest

from nuntwist import client
from nuntwist.cli.app.apply import store_rules
from nuntwist.cli.app.folder import checked_rules
from nuntwist.cli.output import CliError
from nuntwist.cli.rule_lines import line_of
from tests.support.work import count_calls

GOOD = '[keys."a/{id}"]\nread = [\n  "anyone",\n]\n# rate\n'
OBJECT = 'schema.type = "object"\n'
ONE_OF = '[[keys."a/{id}".schema.oneOf]]\n'
REQUIRE = '[[keys."a/{id}".require]]\n'


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize(
    ("mistake", "line"),
    [
        ('rate = "fast"', 6),
        ('[keys."b.c/{id}"]\nread = [\n"anyone",\n"nobody"]\nlist = "anyone"\n', 7),
        ('[functions.roll]\nrate = "1/second"\n', 6),
        ('\n[keys."a/{other}"]\n', 7),
        ("[auht]\n", 6),
        ("rate = \n", 6),
        ('schema.type = "string"\nschema.minLength = 1\nschema.maxLength = "9"', 8),
        ('schema.type = "string"\nschema.maxLenght = 9\nschema.minLength = 1', 7),
        (OBJECT + 'schema.properties.a.type = "string"\nschema.properties.b.type = "text"', 8),
        (OBJECT + 'schema.properties.a.type = "null"\nschema.properties."b/c".type = "text"', 8),
        (OBJECT + 'owner = "b"\nschema.properties.b.type = "string"', 8),
        (OBJECT + '[keys."a/{id}".schema.properties.a]\ntype = "string"\nmaxItems = 1', 9),
        (ONE_OF + 'type = "null"\n' + ONE_OF + 'title = "b"\ntype = "text"', 10),
        (REQUIRE + 'if = "true"\n' + REQUIRE + 'if = "true"\non = "read"', 10),
        ('[auth.providers.p.guest]\nclaim = "a"\nhas = 1\n[auth.providers.p]\naudience = "a"', 9),
        ('schema.title = """\n[x]\nrate = "\\"""\n""""\nrate = "fast"', 10),
        ("schema.title = '''[\nrate = 1''' # it's [\nschema.description = '\\'\nrate = 1", 9),
    ],
)
def test_a_mistake_in_the_rules_is_reported_with_its_line_number(
    tmp_path: Path, mistake: str, line: int, newline: str
) -> None:
    (tmp_path / "rules.toml").write_text(GOOD + mistake, newline=newline)
    with pytest.raises(CliError, match=rf"line {line}\b"):
        checked_rules(tmp_path)


def test_finding_a_line_takes_linear_work() -> None:
    def work(items: int) -> int:
        text = GOOD + "schema.enum = [\n" + '"value",\n' * items + ']\nrate = "fast"\n'
        error = '[keys."a/{id}"] rate: this must be a rate'
        assert line_of(text, error) == items + 8
        return count_calls(lambda: line_of(text, error))

    assert work(1_500) < 11 * work(150)


def test_rules_are_read_as_utf_8_with_or_without_a_byte_order_mark(tmp_path: Path) -> None:
    text = f"{GOOD}# é\n"
    (tmp_path / "rules.toml").write_text(text, "utf-8-sig")
    assert checked_rules(tmp_path) == text
    (tmp_path / "rules.toml").write_text(text, "cp1252")
    with pytest.raises(CliError, match=r"rules\.toml is not UTF-8 text \(line 6\)\.$"):
        checked_rules(tmp_path)


def test_an_invisible_character_in_a_name_is_named(tmp_path: Path) -> None:
    (tmp_path / "rules.toml").write_text('[auth.accounts]\nname = "My\u202enotes"', "utf-8")
    with pytest.raises(CliError, match=r"line 2: .* without the invisible U\+202E\.$"):
        checked_rules(tmp_path)


def test_a_loophole_is_a_warning_in_unchanged_rules_and_an_error_in_new_ones(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "rules.toml").write_text(GOOD + 'schema.required = ["text"]')
    text = checked_rules(tmp_path)
    admin = create_autospec(client.Admin, instance=True)
    admin.get_rules.return_value = text
    assert not store_rules(admin, "d", text)
    assert 'add type = "object"' in capsys.readouterr().err
    admin.get_rules.return_value = GOOD
    with pytest.raises(CliError, match=r'line 6: .* add type = "object"'):
        store_rules(admin, "d", text)

"""A mistake in the rules of an application is reported with its line."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import create_autospec

import pytest

from nuntwist import client
from nuntwist.cli.app.apply import store_rules
from nuntwist.cli.app.folder import checked_rules
from nuntwist.cli.output import CliError

GOOD = '[keys."a/{id}"]\nread = [\n  "anyone",\n]\n# rate\n'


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
    ],
)
def test_a_mistake_in_the_rules_is_reported_with_its_line_number(
    tmp_path: Path, mistake: str, line: int, newline: str
) -> None:
    (tmp_path / "rules.toml").write_text(GOOD + mistake, newline=newline)
    with pytest.raises(CliError, match=rf"line {line}\b"):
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

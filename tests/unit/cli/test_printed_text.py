"""Which characters the command line prints as they are."""

import shlex

import pytest

from nuntwist.cli.output import printable, shown


@pytest.mark.parametrize("name", ["a\u00a0b", "a\u3000b", "a\u200cb", "\U0001f469\u200d\U0001f4bb"])
def test_a_printed_command_keeps_its_path(name: str) -> None:
    assert shlex.split(printable(shlex.join(["cd", name]))) == ["cd", name]
    assert shown(name) == name


def test_controls_are_replaced_beside_ordinary_text() -> None:
    assert printable("\u00a0\x1b\u202e\u2028") == "\u00a0" + r"\u001b\u202e\u2028"
    assert shown("\u00a0\x1b") == "\u00a0?"

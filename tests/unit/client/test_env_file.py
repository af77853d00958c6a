"""Reading the ``.env`` file of an application."""

from pathlib import Path

import pytest

from nuntwist.client import Invalid
from nuntwist.client.env_file import env_file_variables


def test_the_environment_wins_over_the_file_and_nun_variables_are_skipped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SHOP_HOST", "real")
    lines = ["\ufeffSHOP_KEY='a b'", "SHOP_HOST=file", "SHOP_URL=//${SHOP_HOST}", "NUN_X=1"]
    (tmp_path / ".env").write_text("\n".join(lines), "utf-8")
    assert env_file_variables(tmp_path) == {"SHOP_KEY": "a b", "SHOP_URL": "//real"}


@pytest.mark.parametrize(
    ("lines", "value"),
    [
        ('B=b\nA="<${B}>" # ${UNSET}', "<b>"),
        ("B=\nA=<${B}>", "<>"),
        ("A=${SHOP_UNSET:-default}", "default"),
        ("A=k9${:-$}{Zq}7w", "k9${Zq}7w"),
        ("A='k9$Zq{7}w${'", "k9$Zq{7}w${"),
        ('A="two\r\nlines"\r\n', "two\nlines"),
        ("B=1\n\ufeff# Another file was appended.\n\ufeffA=2", "2"),
    ],
)
def test_a_value_is_read(tmp_path: Path, lines: str, value: str) -> None:
    (tmp_path / ".env").write_bytes(lines.encode())
    assert env_file_variables(tmp_path)["A"] == value


def test_a_missing_file_or_a_virtual_environment_adds_nothing(tmp_path: Path) -> None:
    assert env_file_variables(tmp_path) == {}
    (tmp_path / ".env").mkdir()
    assert env_file_variables(tmp_path) == {}


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"A=1\n\nB='hunter2", "line 3"),
        (b"A=hunter2\0", "line 1"),
        (b"'A=B'=hunter2", "line 1"),
        (b"A=1\nB=hunter2\xff", r"\.env is not UTF-8 text \(line 2\)"),
        ("A=hunter2".encode("utf-16"), "is not UTF-8 text"),
        (b"# comment\r\n\r\nACCOUNTS_SIGN_UP:hunter2\r\n", "line 3: expected NAME=value"),
        (b"A: hunter2", "line 1: expected NAME=value"),
        (b"URL:https://a.test/?key=hunter2", "line 1: expected NAME=value"),
        (b"$env:A=hunter2", "line 1: expected NAME=value"),
        (b"KEY=wrapped\nhunter2", "line 2: expected NAME=value"),
        (b"hunter2=1\nexport A = 'k9${hunter2}7w'", "line 2: .* single quotes"),
        (b"A='${B:-hunter2}'", "line 1: .* single quotes"),
        (b"A=1\nB=`hunter2`\r\n", "line 2: backticks are not quotes"),
        (b"export A = `hunter2 #1` # comment\n", "line 1: backticks are not quotes"),
        (b"A=k9${hunter2}7w", "line 1: .* not set"),
        (b'A="${hunter2}"\nhunter2=1', "line 1: .* not set"),
    ],
)
def test_a_mistake_is_reported_without_its_text(
    content: bytes, message: str, tmp_path: Path
) -> None:
    (tmp_path / ".env").write_bytes(content)
    with pytest.raises(Invalid, match=message) as raised:
        env_file_variables(tmp_path)
    assert "hunter2" not in str(raised.value).replace(str(tmp_path), "")


def test_backticks_that_do_not_enclose_a_value_are_a_part_of_it(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text('A=`k9\nB=`k`9\nC="`k9`"\nD=`\n')
    assert env_file_variables(tmp_path) == {"A": "`k9", "B": "`k`9", "C": "`k9`", "D": "`"}

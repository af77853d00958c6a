"""The errors for JSON values on the command line."""

from collections.abc import Callable

import pytest

from nuntwist.cli import keys
from nuntwist.cli.output import CliError


@pytest.mark.parametrize("read", [keys.json_value, keys._json_or_string])
@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (r'"cut \ud83d"', "half of a surrogate pair"),
        (r'{"a": ["\ude00"]}', "half of a surrogate pair"),
        ("[" * 1_000_000, "64 levels"),
    ],
    ids=["end", "start", "deep"],
)
def test_an_invalid_value_is_refused_with_its_cause(
    read: Callable[[str], object], text: str, cause: str
) -> None:
    with pytest.raises(CliError, match=cause):
        read(text)


def test_a_bare_text_with_a_backslash_lacks_quotes() -> None:
    with pytest.raises(CliError, match="needs double quotes"):
        keys.json_value(r"C:\ud83d")

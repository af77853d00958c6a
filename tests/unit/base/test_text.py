"""Which characters belong in a line of text."""

import pytest

from nuntwist.base.text import is_ordinary

SCOTLAND = "\U0001f3f4\U000e0067\U000e0062\U000e0073\U000e0063\U000e0074\U000e007f"


@pytest.mark.parametrize(
    "text",
    [
        "My notes",
        "Trop\u00a0long\u202f!",
        "私の\u3000メモ",
        "می\u200cشود",
        "\U0001f469\u200d\U0001f4bb",
        SCOTLAND,
        "Notiz\u00adbuch",
        "สมุด\u200bบันทึก",
        "שלום!\u200f",
    ],
)
def test_the_text_of_any_language_is_ordinary(text: str) -> None:
    assert all(map(is_ordinary, text))


@pytest.mark.parametrize(
    "character", "\0\t\n\r\x1b\x7f\x85\x9b\u2028\u2029\u202e\u2067\ufeff\udc80"
)
def test_controls_line_ends_and_overrides_are_not_ordinary(character: str) -> None:
    assert not is_ordinary(character)

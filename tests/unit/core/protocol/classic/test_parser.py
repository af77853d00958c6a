"""The classic parser: errors, numbers, whitespace in values, and arbitrary input."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from nuntwist.core.protocol.calls.call import INVALID
from nuntwist.core.protocol.classic.commands import BY_WORD, TABLE, ArgumentKind, ClassicCommand
from nuntwist.core.protocol.classic.parser import parse, split
from nuntwist.errors import SHOWN, shorten
from nuntwist.model.json_values import whole_number
from nuntwist.model.versions import VERSION_MAX, VERSION_MIN

WORDS = sorted(BY_WORD)
INT64_MIN, INT64_MAX = -(2**63), 2**63 - 1


def error_of(text: bytes) -> str:
    call = parse(text)
    assert call.operation == INVALID
    assert call.error is not None
    return call.error.message.decode()


def arguments_of(text: bytes) -> tuple[object, ...]:
    return split(text)[1]


# -- arbitrary input --

ANY_TEXT = st.one_of(
    st.binary(max_size=60),
    st.builds(
        lambda word, gap, rest: word + gap + rest,
        st.sampled_from(WORDS),
        st.sampled_from([b" ", b"  ", b"", b";", b"\r", b"\n"]),
        st.one_of(
            st.binary(max_size=40),
            st.lists(
                st.sampled_from(
                    [b"a", b"", b"-1", b"99999999999", b"$$token", b"\xff", b";", b"\r", b"\n"]
                ),
                max_size=6,
            ).map(b" ".join),
        ),
    ),
)


@given(ANY_TEXT)
@example(b"get k; extra")
@example(b"get k\r extra")
@example(b"set k a\n;b")
def test_any_bytes_give_a_call_or_an_error(text: bytes) -> None:
    call = parse(text)
    if call.error is None:
        assert len(call.words) == len(BY_WORD[call.name.encode()].arguments)
    else:
        assert 0 < len(call.error.message) < 200
        call.error.message.decode()


def test_aliases_are_the_same_command() -> None:
    for command in TABLE:
        for alias in command.aliases:
            assert BY_WORD[alias.encode()] is command
    assert parse(b"use d t") == parse(b"use-db d t")
    assert parse(b"ls x*") == parse(b"keys x*")


# -- errors --


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "empty command"),
        (" ;;\r", "empty command"),
        ("nope", "unknown command: nope"),
        ("GET k", "unknown command: GET"),
        ("get\tk", "unknown command: get\tk"),
        ("get", "get must contain a key"),
        ("get  k", "get must contain a key"),
        ("set  v", "set must contain a key"),
        ("unwatch", "unwatch must contain a key"),
        ("set-safe k", "set-safe must be followed by a version and key"),
        ("set-safe k  v", "set-safe must be followed by a version and key"),
        ("create-db d", "create-db must be followed by a token"),
        ("drop-db", "drop-db must be followed by DB"),
        ("create-user ana", "create-user must contain a name and a token"),
        ("set-permissions ana ", "permission list is mandatory"),
        ("set-safe k x v", "invalid number: x"),
        ("increment k x", "invalid number: x"),
        ("increment k 1.5", "invalid number: 1.5"),
        ("increment k 3 4", "invalid number: 3 4"),
    ],
)
def test_an_invalid_command_gets_the_expected_error_text(text: str, message: str) -> None:
    assert error_of(text.encode()) == message


@pytest.mark.parametrize("command", TABLE, ids=lambda command: command.word)
def test_a_missing_argument_gets_the_error_text_from_the_table(command: ClassicCommand) -> None:
    needed = [argument for argument in command.arguments if argument.default is None]
    if not needed or command.missing is None:
        assert parse(command.word.encode()).error is None
        return
    for count in range(len(needed)):
        given_ones = [
            "x" if argument.kind in (ArgumentKind.WORD, ArgumentKind.REST) else "1"
            for argument in needed[:count]
        ]
        assert error_of(" ".join([command.word, *given_ones]).encode()) == command.missing


def test_bad_input_is_truncated_in_the_error() -> None:
    message = error_of(b"x" * 10_000)
    assert message == "unknown command: " + "x" * SHOWN + "..."
    assert len(error_of(b"increment k " + b"9" * 10_000)) < 100


def test_bad_input_is_truncated_at_a_character_boundary() -> None:
    for lead in range(4):
        text = "x" * lead + "é€😀" * 100
        assert shorten(text.encode()).decode().endswith("...")


@pytest.mark.parametrize(
    "text", [b"\xff", b"get \xff", b"set k \xc3", b"set k \xed\xa0\x80", b"nope\xc0\x80"]
)
def test_invalid_utf_8_is_refused(text: bytes) -> None:
    assert error_of(text) == "command is not valid UTF-8"


# -- numbers --


@pytest.mark.parametrize(
    ("text", "number"),
    [
        (b"0", 0),
        (b"-0", 0),
        (b"+5", 5),
        (b"-5", -5),
        (b"007", 7),
        (b"9223372036854775807", INT64_MAX),
        (b"-9223372036854775808", INT64_MIN),
        (b"9223372036854775808", None),
        (b"-9223372036854775809", None),
        (b"1" * 5000, None),
        (b"1_000", None),
        (b"1 ", None),
        (b" 1", None),
        (b"1\n", None),
        (b"", None),
        (b"-", None),
        (b"+-1", None),
        (b"0x10", None),
        (b"1e3", None),
        (b"1.0", None),
        (b"nan", None),
        ("١٢".encode(), None),
        ("\uff11\uff12".encode(), None),
        ("²".encode(), None),
    ],
)
def test_only_ascii_decimal_integers_in_range_are_numbers(text: bytes, number: int | None) -> None:
    assert whole_number(text, INT64_MIN, INT64_MAX) == number


@pytest.mark.parametrize("version", [VERSION_MIN, VERSION_MAX, -2, -1, 0])
def test_versions_in_range_are_read(version: int) -> None:
    assert arguments_of(b"set-safe k %d v" % version) == (b"k", version, b"v")


@pytest.mark.parametrize("version", [VERSION_MIN - 1, VERSION_MAX + 1])
def test_versions_out_of_range_are_refused(version: int) -> None:
    for text in (b"set-safe k %d v", b"resolve 1 d k %d v", b"replicate d k %d v"):
        assert error_of(text % version) == f"invalid number: {version}"


def test_increments_have_64_bits() -> None:
    assert arguments_of(b"increment k %d" % INT64_MIN) == (b"k", INT64_MIN)
    assert error_of(b"increment k %d" % (INT64_MAX + 1)).startswith("invalid number: 922")


def test_a_missing_number_has_its_default() -> None:
    assert arguments_of(b"increment k") == arguments_of(b"increment k ") == (b"k", 1)
    assert arguments_of(b"increment k  3") == arguments_of(b"increment k 3 ") == (b"k", 3)


# -- splitting arguments --


@pytest.mark.parametrize(
    ("text", "arguments"),
    [
        ("set k v", ("k", "v")),
        ("set k", ("k", "")),
        ("set k ", ("k", "")),
        ("set k  v", ("k", " v")),
        ("set k a  b ", ("k", "a  b ")),
        ("set k a;b", ("k", "a;b")),
        ("set a;b c", ("a;b", "c")),
        ("set k v;", ("k", "v")),
        ("set k v;;\r\n", ("k", "v")),
        ("set k v; ", ("k", "v; ")),
        ("   set k v", ("k", "v")),
        ("set k \t", ("k", "\t")),
        ("set 😀 é", ("😀", "é")),
        ("set k a\nb", ("k", "ab")),
        ("get k more words", ("k",)),
        ("keys", ("",)),
        ("keys *x", ("*x",)),
        ("set-permissions ana r a*|w b, c", ("ana", "r a*|w b, c")),
        ("use-db d t", ("d", "t", "")),
        ("use-db d ana t", ("d", "ana", "t")),
        ("create-db d t", ("d", "t", "none")),
        ("auth", ("", "")),
        ("auth u", ("u", "")),
        ("snapshot", ("", "")),
        ("snapshot true a|b", ("true", "a|b")),
        ("rp 1 set k  v ", ("1", "set k  v ")),
    ],
)
def test_a_command_is_split_into_the_expected_arguments(
    text: str, arguments: tuple[str, ...]
) -> None:
    assert arguments_of(text.encode()) == tuple(argument.encode() for argument in arguments)


@given(st.text(st.characters(codec="utf-8", exclude_characters="\n")))
def test_a_value_keeps_its_trailing_spaces(value: str) -> None:
    assert arguments_of(f"set k {value} ".encode()) == (b"k", f"{value} ".encode())

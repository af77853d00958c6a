"""Which names and entries of a backup a node accepts."""

import pytest

from nuntwist.base.log_entry import CREATE_DATABASE, IN_RESOLUTION, SET, LogEntry
from nuntwist.core.operations.writes.foreign_entries import HIGHEST_VERSION, printable
from nuntwist.errors import CommandError
from nuntwist.features.backups.validation import check_entry, is_listing, is_local, is_name
from nuntwist.model.database import CONNECTIONS_KEY, MEMBERS_KEY, TOKEN_KEY, StoredDatabase


@pytest.mark.parametrize(
    ("name", "sound"),
    [
        (b"shop", True),
        ("caf\u00e9".encode(), True),
        (b"", False),
        (b"$admin", False),
        *((b"a%bb" % mark, False) for mark in (b" ", b"|", b";", b"\r", b"\n")),
    ],
)
def test_a_database_name_is_valid_only_if_a_client_could_create_it(
    name: bytes, sound: bool
) -> None:
    assert is_name(name) is sound


@pytest.mark.parametrize(
    ("key", "value", "version"),
    [
        (b"k", b"v", 0),
        (b"k", b"a value; of words", HIGHEST_VERSION),
        (b"k", b"", IN_RESOLUTION),
        ("caf\u00e9".encode(), "\u20ac".encode(), 3),
    ],
)
def test_an_entry_that_a_client_could_set_is_accepted(
    key: bytes, value: bytes, version: int
) -> None:
    check_entry(LogEntry(value, version, 5, 1, SET, 7, key))


@pytest.mark.parametrize(
    ("key", "value", "version"),
    [
        (b"", b"v", 0),
        (b"a b", b"v", 0),
        (b"a\nb", b"v", 0),
        (b"k", b"v\nw", 0),
        (b"k", b"v", HIGHEST_VERSION + 1),
        (b"k", b"v", -1),
        (b"k\xff", b"v", 0),
        (b"k", b"\xff", 0),
    ],
)
def test_an_entry_that_no_client_could_set_is_refused(
    key: bytes, value: bytes, version: int
) -> None:
    with pytest.raises(CommandError, match="contains an invalid entry"):
        check_entry(LogEntry(value, version, 5, 1, SET, 7, key))


def test_a_permission_list_that_cannot_be_set_is_refused() -> None:
    check_entry(LogEntry(b"r a,b", 0, 5, 1, SET, 7, b"$$permission_$all"))
    with pytest.raises(CommandError, match=r"permission_\$all: invalid permission list"):
        check_entry(LogEntry(b"garbage", 0, 5, 1, SET, 7, b"$$permission_$all"))


def test_arbitrary_bytes_are_quoted_as_one_short_printable_line() -> None:
    description = printable(b"a\n\x00\xff" + b"x" * 10_000)
    assert description.decode().isprintable()
    assert len(description) < 1_000


@pytest.mark.parametrize(
    ("key", "left_out"),
    [(TOKEN_KEY, True), (CONNECTIONS_KEY, True), (MEMBERS_KEY, True), (b"$$user_ann", False)],
)
def test_the_token_the_connection_count_and_the_member_list_are_local_keys(
    key: bytes, left_out: bool
) -> None:
    assert is_local(key) is left_out


def test_the_entry_that_lists_a_database_is_distinguished_from_ordinary_keys() -> None:
    by_id = {7: StoredDatabase(7, b"d", b"none")}
    created = LogEntry(b"", 0, 7, 1, CREATE_DATABASE, 0, b"d")
    assert is_listing(created, by_id)
    assert not is_listing(LogEntry(b"", 0, 7, 1, SET, 0, b"other"), by_id)
    assert not is_listing(LogEntry(b"", 0, 8, 1, SET, 0, b"d"), by_id)

"""``nun-db oplog``: its output, error messages and exit statuses."""

import json
import os
import random
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from nuntwist.base.log_entry import (
    CHECK_STATE,
    CREATE_DATABASE,
    DROP_DATABASE,
    NAME_DATABASE,
    PUBLISH,
    REMOVE,
    SET,
    Epoch,
    LogEntry,
)
from nuntwist.cli import main
from nuntwist.cli.oplog.dump import json_line, text_line
from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.storage.data_directory import DiskFiles
from nuntwist.storage.oplog.inspect import Logged
from nuntwist.storage.oplog.record import encode
from nuntwist.storage.oplog.segment import SEGMENT_HEAD, segment_name

ONE, TWO, THREE = segment_name(1), segment_name(5), segment_name(6)
EPOCH = Epoch(3, 0xABC)
# This timestamp is 2026-01-02T03:04:05.678Z.
STAMP = 1767323045678 << 16
HASH = b"scrypt$16384$8$1$c2FsdA$aGFzaA"


def op(index: int, kind: int, key: bytes, value: bytes | None = None, version: int = 0) -> LogEntry:
    return LogEntry(value, version, index, STAMP + index, kind, 1, key)


OPS = [
    op(1, CREATE_DATABASE, b"shop", b"newer " + HASH),
    op(2, SET, b"$$token", HASH),
    op(3, SET, b"$$user_ann", HASH),
    op(4, SET, "clé".encode(), "a\tb\\n\n€".encode(), 7),
    op(5, SET, b"raw", b"\xff\x00a"),
    op(6, REMOVE, b"raw", None, -1),
    op(7, DROP_DATABASE, b"shop", b""),
]


class Outcome(NamedTuple):
    status: int
    out: str
    err: str


Run = Callable[..., Outcome]


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A log of three segments: entries 1 to 4, 5, and 6 to 7."""
    for name, batches in (
        (ONE, [OPS[:3], OPS[3:4]]),
        (TWO, [OPS[4:5]]),
        (THREE, [OPS[5:6], OPS[6:]]),
    ):
        (tmp_path / name).write_bytes(SEGMENT_HEAD + b"".join(encode(EPOCH, 9, b) for b in batches))
    return tmp_path


@pytest.fixture
def run(directory: Path, capfd: pytest.CaptureFixture[str]) -> Run:
    def begin(*words: str) -> Outcome:
        status = main(("oplog", "--dbs-dir", str(directory), *words))
        return Outcome(status, *capfd.readouterr())

    return begin


def contents(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir() if path.name != "lock"}


def flip(path: Path, at: int) -> None:
    data = bytearray(path.read_bytes())
    data[at] ^= 1
    path.write_bytes(data)


# -- stat and verify ----------------------------------------------------------------------------


def test_stat_describes_each_segment_without_writing_to_the_directory(
    run: Run, directory: Path
) -> None:
    before = contents(directory)
    os.chmod(directory, 0o500)
    try:
        output = run("stat")
    finally:
        os.chmod(directory, 0o700)
    size = sum(map(len, before.values()))
    assert (output.status, output.err) == (0, "")
    lines = output.out.splitlines()
    assert lines[0] == (
        f"{ONE}: entries 1 to 4, {len(before[ONE])} bytes, 2026-01-02T03:04:05.678Z to"
        " 2026-01-02T03:04:05.678Z, epoch 3.0000000000000abc"
    )
    assert lines[3:] == [f"3 segments, {size} bytes, 7 entries"]
    assert contents(directory) == before
    assert not (directory / "lock").exists()


def test_stat_as_json_includes_the_size_of_an_incomplete_record(run: Run, directory: Path) -> None:
    (directory / THREE).write_bytes((directory / THREE).read_bytes()[:-3])
    output = run("stat", "--json")
    assert output.status == 0
    data = json.loads(output.out)
    assert (data["first"], data["last"], data["operations"]) == (1, 6, 6)
    last = data["segments"][-1]
    assert last.pop("incomplete_bytes") > 60
    assert last == {
        "name": THREE,
        "first": 6,
        "last": 6,
        "operations": 1,
        "bytes": len((directory / THREE).read_bytes()),
        "epoch": "3.0000000000000abc",
        "first_stamp": STAMP + 6,
        "last_stamp": STAMP + 6,
        "damage": None,
    }


def test_an_incomplete_last_record_is_reported_but_is_not_a_failure(
    run: Run, directory: Path
) -> None:
    (directory / THREE).write_bytes((directory / THREE).read_bytes()[:-3])
    for word in ("stat", "verify"):
        output = run(word)
        assert (output.status, output.err) == (0, "")
        assert "incomplete last record of " in output.out
    output = run("dump")
    assert output.status == 0
    assert len(output.out.splitlines()) == 6
    assert output.err.startswith(f"{THREE} ends with an incomplete last record of ")
    # With ``--count`` the dump stops before the incomplete record, so there is no warning.
    assert run("dump", "--count", "2").err == ""
    assert run("repair").out == "The log is not damaged; nothing was changed.\n"


def test_damage_is_reported_with_exit_status_1(run: Run, directory: Path) -> None:
    flip(directory / TWO, -1)
    before = contents(directory)
    sentence = "The log is damaged: nun-db oplog repair shows how to repair it.\n"
    output = run("verify")
    assert output == run("stat")
    assert (output.status, output.err) == (1, sentence)
    assert ", damaged at byte 16: a record does not match" in output.out
    data = json.loads(run("stat", "--json").out)
    assert data["segments"][1]["damage"] == {
        "offset": 16,
        "reason": "a record does not match its checksum",
    }
    output = run("dump")
    assert output.status == 1
    assert len(output.out.splitlines()) == 4
    assert output.err == (
        f"{TWO} is damaged at byte 16: a record does not match its checksum;"
        " the entries before it were printed.\n"
    )
    assert contents(directory) == before


def test_a_damaged_base_file_is_reported_and_can_be_repaired(run: Run, directory: Path) -> None:
    (directory / "oplog.base").write_bytes(b"nonsense")
    output = run("verify")
    assert output.status == 1
    assert output.out.startswith("oplog.base is damaged at byte 0: ")
    assert run("repair", "--yes").status == 0
    assert run("verify").status == 0


# -- dump -----------------------------------------------------------------------------------------


def test_dump_prints_one_escaped_line_per_entry_and_hides_secrets(run: Run) -> None:
    output = run("dump")
    assert (output.status, output.err) == (0, "")
    rows = [line.split("\t") for line in output.out.splitlines()]
    assert rows[3] == [
        "4",
        "2026-01-02T03:04:05.678Z",
        "set",
        "1",
        "clé",
        r"a\tb\\n\n€",
        "7",
        str(STAMP + 4),
        "3.0000000000000abc",
        "0000000000000009",
    ]
    assert [row[:1] + row[2:7] for row in rows] == [
        ["1", "create-database", "1", "shop", "newer <hidden>", "0"],
        ["2", "set", "1", "$$token", "<hidden>", "0"],
        ["3", "set", "1", "$$user_ann", "<hidden>", "0"],
        ["4", "set", "1", "clé", r"a\tb\\n\n€", "7"],
        ["5", "set", "1", "raw", r"\xff\x00a", "0"],
        ["6", "remove", "1", "raw", "-", "-1"],
        ["7", "drop-database", "1", "shop", "-", "0"],
    ]


def test_dump_as_json_escapes_what_a_terminal_would_obey() -> None:
    text = "é\x9b2J\u202e\x7f"
    line = json_line(Logged(EPOCH, 9, op(1, SET, text.encode(), text.encode())))
    assert line.isprintable()
    assert json.loads(line)["key"] == json.loads(line)["value"] == text


def test_dump_as_json_prints_one_object_per_entry_and_hides_secrets(run: Run) -> None:
    output = run("dump", "--json")
    found = [json.loads(line) for line in output.out.splitlines()]
    assert found[4] == {
        "index": 5,
        "time": "2026-01-02T03:04:05.678Z",
        "kind": "set",
        "db": 1,
        "key": "raw",
        "value": "\\xff\0a",
        "value_hex": "ff0061",
        "version": 0,
        "stamp": STAMP + 5,
        "epoch": "3.0000000000000abc",
        "node": "0000000000000009",
    }
    assert [one.get("value") for one in found] == [
        "newer <hidden>",
        "<hidden>",
        "<hidden>",
        "a\tb\\n\n€",
        "\\xff\0a",
        None,
        None,
    ]
    assert b"scrypt" not in output.out.encode()


def test_dump_filters_by_first_log_index_count_and_database(run: Run) -> None:
    def indexes(*words: str) -> list[int]:
        return [int(line.partition("\t")[0]) for line in run("dump", *words).out.splitlines()]

    assert indexes("--from", "3", "--count", "3") == [3, 4, 5]
    assert indexes("--from", "7") == [7]
    assert indexes("--from", "8") == []
    assert indexes("--count", "0") == []
    assert indexes("--db", "1") == [1, 2, 3, 4, 5, 6, 7]
    assert indexes("--db", "2") == []


@pytest.mark.parametrize(
    ("value", "shown"), [(b"none " + HASH, "none <hidden>"), (HASH, "<hidden>"), (b"", "<hidden>")]
)
def test_the_token_hash_of_a_new_database_is_hidden(value: bytes, shown: str) -> None:
    logged = Logged(EPOCH, 9, op(1, CREATE_DATABASE, b"d", value))
    assert text_line(logged).split("\t")[5] == shown
    assert json.loads(json_line(logged))["value"] == shown


def test_entries_with_extreme_values_are_still_printed() -> None:
    logged = Logged(EPOCH, 9, LogEntry(b"5", -2, 1, 2**64 - 1, NAME_DATABASE, 2**64 - 1, b"\xff"))
    fields = text_line(logged).split("\t")
    assert fields[:6] == ["1", "-", "name-database", str(2**64 - 1), r"\xff", "5"]
    data = json.loads(json_line(logged))
    assert (data["time"], data["key"], data["key_hex"]) == ("-", r"\xff", "ff")
    assert text_line(Logged(EPOCH, 9, op(2, SET, b"k", b""))).split("\t")[5] == ""


# -- repair ---------------------------------------------------------------------------------------


def test_repair_without_yes_only_says_what_it_would_do(run: Run, directory: Path) -> None:
    flip(directory / TWO, -1)
    before = contents(directory)
    output = run("repair")
    assert contents(directory) == before
    assert (output.status, output.err) == (
        1,
        "Nothing was changed: copy the data directory, then add --yes to do it.\n",
    )
    size = len(before[TWO]) - 16
    lines = output.out.splitlines()
    assert lines == [
        f"{TWO} is damaged at byte 16: a record does not match its checksum:"
        f" {size} bytes are moved to {TWO}.cut-16",
        f"{THREE} is damaged at byte 0: it begins with index 6, but 5 was expected:"
        f" the file is moved to {THREE}.cut-0",
        "Entries 5 to 7 are lost; the log ends at entry 4.",
    ]


def test_repair_moves_the_damaged_tail_to_cut_files(run: Run, directory: Path) -> None:
    flip(directory / TWO, -1)
    before = contents(directory)
    output = run("repair", "--yes")
    assert (output.status, output.err) == (0, "")
    assert f" bytes are moved to {TWO}.cut-16" in output.out
    assert f"the file is moved to {THREE}.cut-0" in output.out
    assert "Entries 5 to 7 are lost" in output.out
    assert contents(directory) == {
        ONE: before[ONE],
        TWO: before[TWO][:16],
        f"{TWO}.cut-16": before[TWO][16:],
        f"{THREE}.cut-0": before[THREE],
    }
    assert run("verify").status == 0
    assert len(run("dump").out.splitlines()) == 4
    assert run("repair", "--yes") == (0, "The log is not damaged; nothing was changed.\n", "")


@pytest.mark.parametrize("loses", [True, False])
def test_a_member_loses_its_vote_if_the_repair_loses_entries(
    run: Run, directory: Path, loses: bool
) -> None:
    """The member may have acknowledged the lost entries, so it must not vote."""
    NodeIdentity(DiskFiles(str(directory)), random.Random(1)).save(formed=7)
    if loses:
        flip(directory / THREE, -1)
    else:
        with (directory / ONE).open("ab") as file:
            file.write(b"xyz")
    run("repair")
    assert not NodeIdentity(DiskFiles(str(directory)), random.Random(1)).hard_state.incomplete
    assert ("it has no vote" in run("repair", "--yes").out) is loses
    assert NodeIdentity(DiskFiles(str(directory)), random.Random(1)).hard_state.incomplete is loses


def test_a_log_without_its_beginning_needs_a_backup(run: Run, directory: Path) -> None:
    (directory / ONE).unlink()
    flip(directory / THREE, -1)
    output = run("repair", "--yes")
    assert "Entries from 7 on are lost; the log ends at entry 6." in output.out
    assert "restore the whole data directory from a backup" in output.out


def test_a_repair_that_loses_nothing_says_so(run: Run, directory: Path) -> None:
    with (directory / ONE).open("ab") as file:
        file.write(b"xyz")
    output = run("repair", "--yes")
    assert output.status == 0
    assert output.out.splitlines()[1:] == ["No log entry is lost."]
    assert len(run("dump").out.splitlines()) == 7


def test_repair_is_refused_while_a_node_holds_the_lock(run: Run, directory: Path) -> None:
    flip(directory / TWO, -1)
    node = DiskFiles(str(directory))
    node.lock()
    before = contents(directory)
    for words in (("repair",), ("repair", "--yes")):
        output = run(*words)
        assert (output.status, output.out) == (1, "")
        assert "is used by another process" in output.err
        assert output.err.count("\n") == 1
    assert contents(directory) == before
    # Reading needs no lock.
    assert run("verify").status == 1
    node.unlock()
    assert run("repair", "--yes").status == 0
    assert run("repair", "--yes").status == 0


def test_repair_leaves_entries_of_a_newer_release_untouched(run: Run, directory: Path) -> None:
    newer = LogEntry(b"", 0, 8, STAMP + 8, 99, 1, b"k")
    with (directory / THREE).open("ab") as file:
        file.write(encode(EPOCH, 9, [newer]))
    before = contents(directory)
    output = run("repair", "--yes")
    assert (output.status, output.out) == (1, "")
    assert "a newer release wrote it; use that release: nothing was changed." in output.err
    assert contents(directory) == before


# -- usage ----------------------------------------------------------------------------------------


def test_a_missing_directory_is_reported_and_not_created(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("NUN_DBS_DIR", "~")
    missing = tmp_path / "none"
    for word in ("stat", "dump", "verify", "repair"):
        assert main(("oplog", "--dbs-dir", str(missing), word)) == 1
        assert capfd.readouterr() == (
            "",
            f"There is no directory {missing}; give another with --dbs-dir.\n",
        )
        assert not missing.exists()
        assert main(("oplog", word)) == 1
        assert capfd.readouterr() == ("", f"There is no operation log in {tmp_path}.\n")
        assert list(tmp_path.iterdir()) == []


def test_an_unreadable_file_is_reported_in_one_sentence(
    run: Run, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(self: DiskFiles, name: str) -> None:
        raise PermissionError(13, "Permission denied", str(directory / name))

    monkeypatch.setattr(DiskFiles, "open_read", refuse)
    for words in (("stat",), ("dump",), ("verify",), ("repair", "--yes")):
        output = run(*words)
        assert output.status == 1
        assert output.err in (
            f"{directory}/{ONE} cannot be read or written: Permission denied.\n",
            f"{directory}/oplog.base cannot be read or written: Permission denied.\n",
        )


@pytest.fixture
def long_log(tmp_path: Path) -> Path:
    ops = [op(index, SET, b"key", b"x" * 200) for index in range(1, 5001)]
    (tmp_path / ONE).write_bytes(SEGMENT_HEAD + encode(EPOCH, 9, ops))
    return tmp_path


def test_dump_into_a_pipe_that_closes_early_exits_cleanly(long_log: Path) -> None:
    command = [sys.executable, "-m", "nuntwist.cli", "oplog", "--dbs-dir", str(long_log), "dump"]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, cwd=Path(__file__).parents[3]
    ) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        assert process.stdout.readline().startswith(b"1\t")
        process.stdout.close()
        assert process.stderr.read() == b""
        assert process.wait() == 0


# -- files of divergent entries --------------------------------------------------------------------


def test_dump_prints_a_file_of_divergent_entries(directory: Path, run: Run) -> None:
    name = "divergent-3-5.op"
    (directory / name).write_bytes(SEGMENT_HEAD + encode(EPOCH, 9, OPS[4:6]))
    whole = run("dump").out.splitlines()
    assert run("dump", name) == (0, "\n".join(whole[4:6]) + "\n", "")
    assert run("dump", str(directory / name)).out.splitlines() == whole[4:6]
    assert run("dump", "--from", "6", name).out.splitlines() == whole[5:6]
    assert run("dump", "--count", "1", name).out.splitlines() == whole[4:5]
    assert json.loads(run("dump", "--json", name).out.splitlines()[0])["index"] == 5
    # The divergent file is not part of the log.
    assert run("dump").out.splitlines() == whole


def test_an_incomplete_damaged_or_missing_divergent_file_is_reported(
    directory: Path, run: Run
) -> None:
    name = "divergent-3-5.op"
    data = SEGMENT_HEAD + encode(EPOCH, 9, OPS[4:5]) + encode(EPOCH, 9, OPS[5:6])
    (directory / name).write_bytes(data[:-1])
    outcome = run("dump", name)
    assert (outcome.status, outcome.out.count("\n")) == (0, 1)
    assert f"{name} ends with an incomplete last record" in outcome.err
    (directory / name).write_bytes(data)
    flip(directory / name, len(data) - 1)
    outcome = run("dump", name)
    assert (outcome.status, outcome.out.count("\n")) == (1, 1)
    assert "is damaged" in outcome.err
    assert run("dump", "divergent-1-1.op").status == 1
    assert run("dump", name, "more").status == 1


def test_dump_shows_checks_of_the_state_and_messages(run: Run, directory: Path) -> None:
    with open(directory / THREE, "ab") as file:
        file.write(encode(EPOCH, 9, [op(8, CHECK_STATE, b""), op(9, PUBLISH, b"chat", b"hi")]))
    lines = run("dump").out.splitlines()
    assert [line.split("\t")[2] for line in lines[-2:]] == ["check-state", "publish"]

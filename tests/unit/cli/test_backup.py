"""``nun-db backup``, ``restore`` and ``export``: messages, exit statuses and cleanup."""

from __future__ import annotations

import base64
import io
import json
import os
import sys
from pathlib import Path

import pytest

from nuntwist.base.log_entry import REMOVE, SET, Epoch, LogEntry
from nuntwist.cli import main
from nuntwist.cli.backup import AT_ONCE
from nuntwist.storage.oplog.record import encode
from nuntwist.storage.oplog.segment import SEGMENT_HEAD
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.fake_node import Network, Run, behind, is_refused, run

__all__ = ["run"]

FILE = "x.nun"


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode()
    node.admin("create-db d t", "create-db e t newer").close()
    client = node.tcp()
    client.send("use-db d t")
    client.deliver(b"".join(b"set key-%d v;%d\n" % (n, n) for n in range(2_500)))
    client.send("set-safe key-7 41 é")
    client.close()
    return node


@pytest.fixture
def fresh() -> MemoryNode:
    return MemoryNode()


@pytest.fixture
def net(node: MemoryNode, fresh: MemoryNode) -> Network:
    return Network(a=behind(node), b=behind(fresh))


def all_of(node: MemoryNode, name: str) -> list[str]:
    """Return the keys, versions and values of a database as lines."""
    keys = node.post(f"auth nun nun-pwd; use-db {name} t; keys").split("keys ")[1].strip()
    names = [key for key in keys.split(",") if key and key[0] != "$"]
    responses = node.post(f"use-db {name} t;" + ";".join(f"get-safe {key}" for key in names))
    return [f"{key} {text}" for key, text in zip(names, responses.split("\n;"), strict=True)]


# -- backup and restore ----------------------------------------------------------------------------


def test_a_restore_reproduces_the_databases_of_a_backup(
    run: Run, net: Network, node: MemoryNode, fresh: MemoryNode, tmp_path: Path
) -> None:
    done = run("-h", "http://a", "backup", FILE)
    size = os.path.getsize(FILE)
    assert done == (0, f"3 databases, 2,502 entries, {size:,} bytes in T s\n", "")
    assert sorted(os.listdir(tmp_path)) == [FILE]
    assert os.stat(FILE).st_mode & 0o777 == 0o600
    restored = run("-h", "http://b", "restore", FILE)
    assert restored == (0, "restored 3 databases, 2,502 entries in T s\n", "")
    assert all_of(fresh, "d") == all_of(node, "d")
    assert "value-version 42 é" in " ".join(all_of(fresh, "d"))
    assert not node.node.archives.backups._under_way
    assert not fresh.node.archives.restores._under_way
    # HTTP has no sessions, so every request must authenticate.
    assert all(body.startswith("auth nun nun-pwd;") for _, body in net.bodies)


def test_a_large_archive_is_transferred_in_batched_chunks(
    run: Run, net: Network, node: MemoryNode
) -> None:
    client = node.tcp()
    client.send("use-db d t")
    for number in range(30):
        client.send(f"set large-{number} {'x' * 200_000}")
    assert run("-h", "http://a", "backup", "--db", "d", FILE).status == 0
    pieces = os.path.getsize(FILE) // (256 << 10) + 1
    assert net.sent("backup-read") == (pieces // AT_ONCE + 1) * AT_ONCE
    net.bodies.clear()
    assert run("-h", "http://b", "restore", FILE).status == 0
    assert net.sent("restore-write") == pieces
    assert max(len(body) for _, body in net.bodies) < 2 << 20


def test_the_db_option_selects_the_databases_to_back_up_or_restore(
    run: Run, fresh: MemoryNode
) -> None:
    assert run("-h", "http://a", "backup", "--db", "e", "-d", "d", FILE).status == 0
    assert run("-h", "http://b", "restore", "--db", "e", FILE).status == 0
    assert set(fresh.node.catalogue.by_name) == {b"$admin", b"e"}
    is_refused(run("-h", "http://b", "restore", "--db", "x", FILE), "no database x; it has e, d.")


def test_a_restore_says_that_it_has_removed_links(run: Run, node: MemoryNode) -> None:
    run("-h", "http://a", "backup", FILE)
    node.admin("link-db d ws://other peer secret").close()
    assert run("-h", "http://a", "restore", "--force", "--db", "e", FILE).err == ""
    done = run("-h", "http://a", "restore", "--force", FILE)
    assert (done.status, done.err.count("are removed")) == (0, 1)
    assert done.err.startswith("The links of d are removed")


def test_restoring_over_a_database_needs_force_or_merge(run: Run, node: MemoryNode) -> None:
    run("-h", "http://a", "backup", FILE)
    is_refused(
        run("-h", "http://a", "restore", FILE),
        "already exists: d; --force",
    )
    is_refused(run("-h", "http://a", "restore", "--db", "e", FILE), "already exists: e; --force")
    before = all_of(node, "d")
    node.post("use-db d t; set key-1 changed; set new v")
    done = run("-h", "http://a", "restore", "--force", FILE)
    assert done == (0, "restored 3 databases, 2,502 entries in T s\n", "")
    assert all_of(node, "d") == before
    node.post("use-db d t; remove key-1; set new v")
    assert run("-h", "http://a", "restore", "--merge", "--db", "d", FILE).status == 0
    assert node.post("use-db d t; get key-1; get new") == "empty;value v;1\n;value v\n"


def test_a_restore_is_refused_if_the_admin_database_holds_keys(run: Run, fresh: MemoryNode) -> None:
    run("-h", "http://a", "backup", FILE)
    fresh.post("use-db $admin nun-pwd; set own v")
    refused = run("-h", "http://b", "restore", FILE)
    is_refused(refused, "http://b refused: database already exists: $admin holds keys; --force")
    assert set(fresh.node.catalogue.by_name) == {b"$admin"}


def test_restore_with_check_verifies_a_file_without_a_node(run: Run, net: Network) -> None:
    run("-h", "http://a", "backup", FILE)
    net.bodies.clear()
    status, out, err = run("restore", "--check", FILE)
    assert (status, err, net.bodies) == (0, "", [])
    assert out.splitlines()[:3] == [
        "$admin: 0 entries, strategy newer",
        "d: 2,501 entries, strategy none",
        "e: 1 entry, strategy newer",
    ]
    assert out.splitlines()[3].startswith("whole; made 2026-01-01T00:00:00+00:00 by nuntwist ")


def test_a_damaged_file_is_found_before_anything_is_sent(run: Run, net: Network) -> None:
    run("-h", "http://a", "backup", FILE)
    whole = Path(FILE).read_bytes()
    net.bodies.clear()
    spoiled = whole[:-200] + bytes([whole[-200] ^ 1]) + whole[-199:]
    for content in (spoiled, whole[:-1], whole + b"x", b"", b"something else"):
        Path(FILE).write_bytes(content)
        for words in (("restore", FILE), ("restore", "--check", FILE)):
            is_refused(run(*words, NUN_URL="http://b"), f"{FILE} is damaged at byte ")
    assert net.bodies == []


# -- files -----------------------------------------------------------------------------------------


def test_an_existing_file_is_overwritten_only_with_force(run: Run, net: Network) -> None:
    Path(FILE).write_text("old")
    is_refused(run("-h", "http://a", "backup", FILE), f"{FILE} already exists: --force")
    assert net.bodies == []
    assert Path(FILE).read_text() == "old"
    os.symlink(FILE, "link")
    assert run("-h", "http://a", "backup", "--force", "link").status == 0
    assert os.path.islink("link")
    assert run("restore", "--check", FILE).status == 0


def test_an_unusable_path_is_refused_with_the_reason(run: Run, tmp_path: Path) -> None:
    here = ("-h", "http://a")
    is_refused(run(*here, "backup", "no/x"), "no/x cannot be read or written: No such file")
    is_refused(run(*here, "backup", "--force", "."), ". is not a file")
    is_refused(run(*here, "backup", "--force", os.devnull), "is not a file")
    is_refused(run(*here, "restore", "no"), "no cannot be read or written: No such file")
    is_refused(run(*here, "restore", "."), "Is a directory")
    is_refused(run(*here, "restore", os.devnull), "is not a file")
    is_refused(run(*here, "backup", "s3://bucket"), "is not the name of an object")
    is_refused(run(*here, "export", "--db", "d", "s3://b/k"), "export writes to a file")
    assert os.listdir(tmp_path) == []


def test_a_file_created_during_the_backup_is_not_overwritten(
    run: Run, net: Network, tmp_path: Path
) -> None:
    def come(body: str) -> None:
        Path(FILE).write_text("of another")

    net.faults = come
    is_refused(run("-h", "http://a", "backup", FILE), "already exists")
    assert Path(FILE).read_text() == "of another"
    assert os.listdir(tmp_path) == [FILE]


def test_a_dash_means_standard_output_or_standard_input(
    run: Run, monkeypatch: pytest.MonkeyPatch, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    assert main(("-h", "http://a", "backup", "-")) == 0
    archive, output = capfdbinary.readouterr()
    assert output.startswith(b"3 databases, 2,502 entries, ")
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(archive)))
    assert main(("-h", "http://b", "restore", "-")) == 0
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(archive[:-3])))
    assert main(("restore", "--check", "-")) == 1
    assert b"the backup is damaged at byte" in capfdbinary.readouterr().err


# -- failures during the transfer ------------------------------------------------------------------


def test_a_refused_backup_reports_the_reason_and_leaves_no_file(
    run: Run, net: Network, tmp_path: Path
) -> None:
    is_refused(run("-p", "no", "-h", "http://a", "backup", FILE), "does not accept this user")
    unknown = "http://a refused: x is not a valid database name."
    is_refused(run("-h", "http://a", "backup", "--db", "x", FILE), unknown)
    is_refused(run("-h", "http://c", "backup", FILE), "Cannot reach http://c: Connection refused")
    is_refused(run("-h", "ftp://a", "backup", FILE), "is not the URL of a node")
    net.faults = lambda body: (500, "broken") if "backup-read" in body else None
    is_refused(run("-h", "http://a", "backup", FILE), "responded with status 500: broken")
    assert net.sent("backup-drop") == 1
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize(
    ("response", "words"),
    [
        ("no such backup", "http://a refused: no such backup."),
        ("backup-data ****\n", "sent a chunk that is not valid base64."),
        ("backup-data é\n", "sent a chunk that is not valid base64."),
        ("backup-data \n;backup-end\n", "the backup is damaged at byte 0: it is cut short."),
        (f"backup-data {base64.b64encode(b'x' * 99).decode()}\n", "is not a backup or a snapshot"),
        ("", "http://a refused: an empty response."),
    ],
)
def test_a_malformed_response_fails_the_backup_and_leaves_no_file(
    run: Run, net: Network, tmp_path: Path, response: str, words: str
) -> None:
    net.faults = lambda body: f"valid auth\n;{response}" if "backup-read" in body else None
    is_refused(run("-h", "http://a", "backup", FILE), words)
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize("damage", ["cut", "bit"])
def test_a_backup_damaged_in_transit_is_not_kept(
    run: Run, net: Network, node: MemoryNode, tmp_path: Path, damage: str
) -> None:
    def spoil(body: str) -> str | None:
        if "backup-read" not in body:
            return None
        head, middle, rest = node.post(body).partition("backup-data ")
        text, end, rest = rest.partition("\n")
        data = bytearray(base64.b64decode(text))
        if damage == "cut":
            del data[-1:]
        else:
            data[1_000] ^= 4
        return f"{head}{middle}{base64.b64encode(data).decode()}{end}{rest}"

    net.faults = spoil
    is_refused(run("-h", "http://a", "backup", FILE), "the backup is damaged at byte ")
    assert os.listdir(tmp_path) == []


def test_a_restore_refused_at_any_step_is_reported_and_cleaned_up(
    run: Run, net: Network, fresh: MemoryNode
) -> None:
    run("-h", "http://a", "backup", FILE)
    refusals = {
        "restore-begin": "too many restores at once",
        "restore-write": "empty;storage unavailable: the log failed;no such restore",
        "restore-commit": "database already exists: d",
    }
    for word, response in refusals.items():
        net.bodies.clear()
        net.faults = lambda body, w=word, a=response: f"valid auth\n;{a}" if w in body else None  # type: ignore[misc]
        text = response.removeprefix("empty;").partition(";")[0]
        is_refused(run("-h", "http://b", "restore", FILE), f"http://b refused: {text}.")
        assert net.sent("restore-drop") == (word != "restore-begin")
    assert fresh.node.catalogue.staged() == []


def test_an_error_that_only_quotes_already_exists_gets_no_hint(run: Run, net: Network) -> None:
    run("-h", "http://a", "backup", FILE)
    error = "invalid database name: already exists"
    net.faults = lambda body: f"valid auth\n;{error}" if "restore-write" in body else None
    is_refused(run("-h", "http://b", "restore", FILE), f"http://b refused: {error}.")


def test_a_commit_without_a_response_is_reported_as_an_unknown_outcome(
    run: Run, net: Network
) -> None:
    run("-h", "http://a", "backup", FILE)
    net.stuck = "restore-commit"
    unknown = "so whether the databases were restored is not known."
    is_refused(run("-h", "http://b", "restore", FILE), f"http://b within 60 s, {unknown}")
    net.faults = lambda body: (504, "late") if "restore-commit" in body else None
    net.stuck = None
    is_refused(run("-h", "http://b", "restore", FILE), f"status 504: late, {unknown}")
    net.stuck, net.interrupt = "restore-commit", True
    is_refused(run("-h", "http://b", "restore", FILE), f"Interrupted, {unknown}")


@pytest.mark.parametrize(("word", "dropped"), [("backup-read", 1), ("backup-begin", 0)])
def test_an_interrupted_backup_is_dropped_and_leaves_no_file(
    run: Run, net: Network, node: MemoryNode, tmp_path: Path, word: str, dropped: int
) -> None:
    net.stuck, net.interrupt = word, True
    is_refused(run("-h", "http://a", "backup", FILE), "Interrupted; nothing was changed.")
    assert net.sent("backup-drop") == dropped
    assert not node.node.archives.backups._under_way
    assert os.listdir(tmp_path) == []


def test_an_interrupted_restore_is_dropped_and_says_what_was_changed(
    run: Run, net: Network, fresh: MemoryNode
) -> None:
    run("-h", "http://a", "backup", FILE)
    net.stuck, net.interrupt = "restore-write", True
    is_refused(run("-h", "http://b", "restore", FILE), "Interrupted; nothing was changed.")
    assert net.sent("restore-drop") == 1
    assert not fresh.node.archives.restores._under_way
    is_refused(
        run("-h", "http://b", "restore", "--merge", FILE),
        "sent before have been applied.",
    )


# -- export ----------------------------------------------------------------------------------------


def test_an_export_writes_one_json_line_per_key(run: Run) -> None:
    done = run("-h", "http://a", "export", "--db", "d", "x.jsonl")
    lines = Path("x.jsonl").read_bytes().decode().splitlines()
    assert done.out == f"2,500 keys, {os.path.getsize('x.jsonl'):,} bytes in T s\n"
    entries = {entry["key"]: entry for entry in map(json.loads, lines)}
    assert len(entries) == len(lines) == 2_500
    assert entries["key-8"] == {"key": "key-8", "value": "v;8", "version": 0}
    assert '{"key": "key-7", "value": "é", "version": 42}' in lines
    everything = run("-h", "http://a", "export", "--db", "d", "--all", "-")
    assert '{"key": "$$token", "value": "$scrypt$' in everything.out
    assert everything.err.startswith("2,501 keys, ")
    is_refused(run("-h", "http://a", "export", "--db", "d", "x.jsonl"), "already exists")


def test_an_export_into_a_closed_pipe_ends_cleanly(
    run: Run, net: Network, node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Gone(io.BytesIO):
        def write(self, data: object) -> int:
            raise BrokenPipeError

        def fileno(self) -> int:
            return os.open(os.devnull, os.O_WRONLY)

    class Output:
        buffer = Gone()
        fileno = buffer.fileno

        def isatty(self) -> bool:
            return False

        def flush(self) -> None:
            pass

    monkeypatch.setattr(sys, "stdout", Output())
    assert run("-h", "http://a", "export", "--db", "d", "-").status == 0
    assert net.sent("backup-drop") == 1
    assert not node.node.archives.backups._under_way


def test_a_backup_shows_its_progress_on_a_terminal(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    assert run("-h", "http://a", "backup", FILE).status == 0
    assert "/2507" in terminal.getvalue()


# -- replay ----------------------------------------------------------------------------------------


def test_replay_writes_the_entries_that_a_failover_discarded(run: Run, node: MemoryNode) -> None:
    number = node.node.catalogue.by_name[b"e"].number
    late = node.node.stamps.next()
    node.clock.advance(1.0)
    ops: list[LogEntry] = [
        (b"first", 0, 101, late, SET, number, b"a;b"),
        (b"x; remove a;b", 1, 102, late + 1, SET, number, b"a;b"),
        (b"gone", 0, 103, late + 2, SET, number, b"gone"),
        (None, -1, 104, late + 3, REMOVE, number, b"gone"),
        (b"lost", 0, 105, late + 4, SET, 99, b"k"),
        (b"hidden", 0, 106, late + 5, SET, number, b"$$token"),
    ]
    Path("divergent-1-101.op").write_bytes(SEGMENT_HEAD + encode(Epoch(1, 2), 0, ops))
    outcome = run("-h", "http://a", "oplog", "replay", "divergent-1-101.op")
    assert (outcome.status, outcome.err) == (1, "")
    assert outcome.out.splitlines() == [
        "1 of 2 keys were written",
        "1 not written: their database does not exist on this node: create it first, then set the"
        " keys by hand (nun-db oplog dump FILE shows them)",
    ]
    client = node.tcp()
    assert client.ask("use-db e t\nget a;b\nget gone") == (
        "ok \nvalue x; remove a;b\nok \nvalue <Empty>\nok \n"
    )
    again = run("-h", "http://a", "oplog", "replay", "divergent-1-101.op")
    assert "1 not written: a later change is there" in again.out


def test_a_missing_or_damaged_replay_file_is_reported(run: Run) -> None:
    is_refused(run("-h", "http://a", "oplog", "replay", "missing.op"), "missing.op cannot be read")
    Path("x.op").write_bytes(SEGMENT_HEAD + b"\1" * 200)
    is_refused(run("-h", "http://a", "oplog", "replay", "x.op"), "x.op")

"""The transfer of an archive: chunks, progress, failures and cleanup."""

import base64
import io
import os
import sys
from pathlib import Path

import pytest

from nuntwist.cli.backups.archive_transfer import AT_ONCE
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.archive_nodes import FILE, fresh, net, node
from tests.support.memory_nodes.fake_node import Network, Run, is_refused, run

__all__ = ["fresh", "net", "node", "run"]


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


@pytest.mark.parametrize(
    ("response", "words"),
    [
        ("no such backup", "http://a refused: no such backup; a load balancer must forward Web"),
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
    assert fresh.node.core.catalogue.staged() == []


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


@pytest.mark.parametrize("error", ["no such restore", "outcome unknown: no primary answered"])
def test_a_commit_during_a_failover_has_an_unknown_outcome(
    run: Run, net: Network, error: str
) -> None:
    run("-h", "http://a", "backup", FILE)
    net.faults = lambda body: f"valid auth\n;{error}" if "restore-commit" in body else None
    is_refused(run("-h", "http://b", "restore", FILE), "were restored is not known.")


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


def test_a_backup_shows_its_progress_on_a_terminal(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    assert run("-h", "http://a", "backup", FILE).status == 0
    assert "/2507" in terminal.getvalue()

"""``nun-db restore``: what it restores, and what it refuses."""

import os
from pathlib import Path

from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.archive_nodes import FILE, all_of, fresh, net, node
from tests.support.memory_nodes.fake_node import Network, Run, is_refused, run

__all__ = ["fresh", "net", "node", "run"]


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


def test_the_db_option_selects_the_databases_to_back_up_or_restore(
    run: Run, fresh: MemoryNode
) -> None:
    assert run("-h", "http://a", "backup", "--db", "e", "-d", "d", FILE).status == 0
    assert run("-h", "http://b", "restore", "--db", "e", FILE).status == 0
    assert set(fresh.node.core.catalogue.by_name) == {b"$admin", b"e"}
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
    done = run("-h", "http://a", "restore", "--force", "--discard-replaced", FILE)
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
    assert set(fresh.node.core.catalogue.by_name) == {b"$admin"}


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

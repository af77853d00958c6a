"""A backup captures the state at one moment, and a restore is all or nothing."""

import base64

import pytest
from twisted.internet.defer import maybeDeferred

from nuntwist.features.backups.transfers import AT_ONCE, IDLE_SECONDS
from nuntwist.model.database import MEMBERS_KEY, RESTORED
from nuntwist.storage.archive_format import ArchiveHead, ArchiveReader, DatabaseHead
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import LineConnection, MemoryNode, MemoryOplog
from tests.support.memory_nodes.backups import archive_of, backup, begin, read_on, rest_of, restore
from tests.support.memory_nodes.faulty import LateOplog
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.memory_set import MemorySet

Contents = dict[bytes, dict[bytes, tuple[bytes | None, int]]]


def contents(archive: bytes) -> Contents:
    """Return the value and the version of each key in an archive, by database."""
    reader = ArchiveReader("the archive")
    found: Contents = {}
    current: dict[bytes, tuple[bytes | None, int]] = {}
    for piece in reader.feed(archive):
        if isinstance(piece, DatabaseHead):
            current = found[piece.name] = {}
        elif isinstance(piece, list):
            assert not current.keys() & {op.key for op in piece}
            current.update({op.key: (op.value, op.version) for op in piece})
            current.pop(RESTORED, None)
        else:
            assert isinstance(piece, ArchiveHead)
    reader.finish()
    return found


UNSETTABLE = "error the backup contains an invalid entry: "


def using(node: MemoryNode, name: str = "d") -> LineConnection:
    """Return a client that has selected a database."""
    client = node.tcp()
    assert client.ask(f"use-db {name} t") == "ok \n"
    return client


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode()
    node.admin("create-db d t", "create-db e t newer", "use-db $admin nun-pwd", "set own 1")
    client = using(node)
    for number in range(300):
        client.send(f"set key-{number} value-{number}")
    for _ in range(3):
        client.send("set key-7 again")
    client.send("remove key-8")
    using(node, "e").send("set é;x,| ü ")
    return node


def test_a_backup_contains_the_current_keys_values_and_versions(node: MemoryNode) -> None:
    found = contents(backup(node))
    assert list(found) == [b"$admin", b"d", b"e"]
    assert found[b"$admin"] == {b"own": (b"1", 0)}
    token = found[b"d"].pop(b"$$token")
    assert (token[0] or b"").startswith(b"$scrypt")
    expected = {b"key-%d" % n: (b"value-%d" % n, 0) for n in range(300) if n not in (7, 8)}
    assert found[b"d"] == expected | {b"key-7": (b"again", 3)}
    assert found[b"e"]["é;x,|".encode()] == ("ü ".encode(), 0)
    assert list(contents(backup(node, "e|d"))) == [b"e", b"d"]


def test_a_backup_ignores_the_writes_that_follow_its_start(node: MemoryNode) -> None:
    before = contents(backup(node))
    admin, client = node.admin(), using(node)
    number = begin(admin)
    # Write before the first read, because the first chunk holds most of this small backup.
    client.send(
        "set key-1 other\nset key-1 third\nset new v\nremove key-2\nremove key-3\nset key-3 x"
    )
    client.send("increment key-9\nset key-10 a;set key-10 b")
    client.deliver(b"".join(b"set key-%d later\nset more-%d x\n" % (n, n) for n in range(11, 90)))
    node.admin("drop-db e", "create-db f t", "set-permissions all r *")
    assert contents(rest_of(admin, number)) == before
    assert client.ask("get key-1") == "value third\nok \n"
    assert node.core.catalogue.by_name[b"d"].scans == []


def test_a_large_backup_is_read_in_chunks_while_writes_continue(node: MemoryNode) -> None:
    client, admin = using(node), node.admin()
    for number in range(60):
        client.send(f"set large-{number} {number % 10}{'x' * 30_000}")
    client.send("set huge " + "y" * 700_000)
    before = contents(backup(node))
    number = begin(admin)
    data = b""
    for turn in range(1_000):
        piece = read_on(admin, number)
        if not piece:
            break
        data += piece
        assert len(piece) <= 256 << 10
        client.send(f"set large-{turn % 60} changed\nset key-{turn} changed\nremove key-{turn + 1}")
    assert turn > 8
    assert contents(data) == before


def test_a_node_that_refuses_writes_can_be_backed_up() -> None:
    files = SimulatedFiles()
    node = MemoryNode(FileOplog(files, 1), DiskStorage(files, maybeDeferred))
    admin = node.admin("create-db d t", "use-db d t")
    files.room = 0
    assert admin.ask("set k 1") == "ok \n"
    assert admin.ask("set k 2") == "error storage unavailable: No space left on device \n"
    archive = rest_of(admin, begin(admin, "d"))
    assert contents(archive)[b"d"][b"k"] == (b"1", 0)


def test_a_backup_starts_only_when_earlier_writes_are_durable() -> None:
    log = LateOplog()
    node = MemoryNode(log)
    node.admin("create-db d t")
    admin, client = node.admin(), using(node)
    log.hold()
    client.send("set k v")
    admin.send("backup-begin d")
    node.settle()
    assert admin.received() == ""
    log.flush()
    node.settle()
    assert admin.received().startswith("backup 1 ")
    assert contents(rest_of(admin, "1"))[b"d"][b"k"] == (b"v", 0)


def test_idle_backups_expire_and_excess_or_invalid_requests_are_refused(node: MemoryNode) -> None:
    admin = node.admin()
    numbers = [begin(admin) for _ in range(AT_ONCE)]
    assert admin.ask("backup-begin") == "error too many backups at once \n"
    assert admin.ask(f"backup-drop {numbers[0]}") == "ok \n"
    assert admin.ask(f"backup-read {numbers[0]}") == "error no such backup \n"
    begin(admin)
    for _ in range(3):
        node.clock.advance(IDLE_SECONDS - 1)
        admin.ask(f"backup-read {numbers[1]}")
        if _ == 0:
            numbers[1] = (
                begin(admin) if "end" in admin.ask(f"backup-read {numbers[1]}") else numbers[1]
            )
    node.clock.advance(IDLE_SECONDS)
    assert admin.ask(f"backup-read {numbers[2]}") == "error no such backup \n"
    assert node.core.catalogue.by_name[b"d"].scans == []
    assert node.tcp().ask("backup-begin") == "error Not auth \n"
    assert admin.ask("backup-begin x") == "error x is not a valid database name \n"
    assert admin.ask("backup-read x") == "error invalid number: x \n"


# -- restores --------------------------------------------------------------------------------------


def test_a_restore_into_an_empty_node_recreates_everything_durably(node: MemoryNode) -> None:
    archive = backup(node)
    files = SimulatedFiles()
    fresh = on_files(files)
    admin = fresh.admin()
    assert restore(admin, archive) == ["restored 3 303", "ok "]
    assert contents(backup(fresh)) == contents(archive)
    assert using(fresh).ask("get-safe key-7") == "value-version 3 again\nok \n"
    assert "e : newer" in admin.ask("debug list-dbs")
    assert admin.ask("use-db $admin nun-pwd") == "ok \n"
    assert admin.ask("keys") == "keys ,$$token,$admin,$connections,d,e,own\nok \n"
    for snapshotted in (False, True):
        if snapshotted:
            fresh.node.core.snapshots.take_changed()
            fresh.settle()
        files.restart()
        fresh = on_files(files)
        assert contents(backup(fresh)) == contents(archive)


def on_files(files: SimulatedFiles) -> MemoryNode:
    """Start a node whose log and snapshots are in the given in-memory files."""
    return MemoryNode(FileOplog(files, 1), DiskStorage(files, maybeDeferred))


def test_a_restore_overwrites_an_existing_database_only_if_forced(node: MemoryNode) -> None:
    archive = backup(node, "d")
    admin = node.admin()
    before = contents(backup(node))
    assert restore(admin, archive) == ["error database already exists: d "]
    assert contents(backup(node)) == before
    client, watcher, framed = using(node), using(node), node.ws()
    assert framed.ask("use-db d t") == ["ok \n"]
    watcher.ask("watch key-1")
    client.ask("set key-1 changed")
    watcher.received()
    assert restore(admin, archive, "force", 77) == ["restored 1 300", "ok "]
    assert contents(backup(node)) == before
    # Clients that had selected the replaced database are disconnected.
    assert client.closed
    assert watcher.closed
    assert framed.received_frames()[-1] == (8, b"\x03\xe9the database was replaced")
    assert using(node).ask("get key-1") == "value value-1\nok \n"
    assert node.core.catalogue.staged() == []


@pytest.mark.parametrize("version", ["9" * 5_000, "9223372036854775807", "-3", "+5", "1_0"])
def test_a_restored_conflict_with_an_invalid_version_does_not_stop_the_node(version: str) -> None:
    conflict = f"resolve 4 d {version} k a b"
    entries = [("$$token", "h", 0), ("k", "a", -2), ("$conflicts_k_4", conflict, 0)]
    files = SimulatedFiles()
    node = on_files(files)
    assert restore(node.admin(), archive_of("d", entries, "arbiter")) == ["restored 1 3", "ok "]
    node.oplog.close()
    files.restart()
    node = on_files(files)
    again = node.core.catalogue.by_name[b"d"]
    assert again.conflicts == {b"k": [b"$conflicts_k_4"]}
    assert node.admin("use-db d nun-pwd").ask("resolve 4 d k 0 b") == "ok \n"


def test_only_the_named_databases_are_restored(node: MemoryNode) -> None:
    archive = backup(node)
    fresh = MemoryNode()
    admin = fresh.admin()
    number = admin.ask("restore-begin new e|$admin").split()[1]
    admin.ask(f"restore-write {number} {base64.b64encode(archive).decode()}")
    assert admin.ask(f"restore-commit {number}") == "restored 2 3\nok \n"
    assert list(contents(backup(fresh))) == [b"$admin", b"e"]
    number = admin.ask("restore-begin new nope").split()[1]
    response = admin.ask(f"restore-write {number} {base64.b64encode(archive).decode()}")
    assert response == "error the backup has no database nope \n"


def test_an_uncommitted_restore_is_invisible_and_is_discarded_at_a_restart(
    node: MemoryNode,
) -> None:
    archive = backup(node)
    files = SimulatedFiles()
    for snapshotted in (False, True):
        fresh = on_files(files)
        admin = fresh.admin()
        number = admin.ask("restore-begin new").split()[1]
        assert (
            admin.ask(f"restore-write {number} {base64.b64encode(archive[:-9]).decode()}")
            == "ok \n"
        )
        assert list(contents(backup(fresh))) == [b"$admin"]
        assert admin.ask("debug list-dbs") == "dbs-list \n$admin : newer\nok \n"
        assert admin.ask("use-db $restoring d") == "error Not a valid database name \n"
        if snapshotted:
            fresh.node.core.snapshots.take_changed()
            fresh.settle()
        else:
            assert admin.ask(f"restore-commit {number}").startswith("error the backup is damaged")
            assert fresh.node.core.catalogue.staged() == []
            admin.ask("restore-begin new")
        files.restart()
        fresh = on_files(files)
        assert fresh.node.core.catalogue.staged() == []
        assert list(fresh.node.core.catalogue.by_id) == [0]
        files.restart()
    assert list(on_files(files).node.core.catalogue.by_id) == [0]


def test_a_damaged_archive_is_refused_and_changes_nothing(node: MemoryNode) -> None:
    archive = bytearray(backup(node, "d"))
    archive[len(archive) // 2] ^= 1
    fresh = MemoryNode()
    (response,) = restore(fresh.admin(), bytes(archive))
    assert response.startswith("error the backup is damaged at byte ")
    assert fresh.node.core.catalogue.staged() == []
    assert fresh.admin().ask("restore-write 1 AAAA") == "error no such restore \n"


def test_an_idle_restore_is_aborted(node: MemoryNode) -> None:
    archive = backup(node, "d")
    fresh = MemoryNode()
    admin = fresh.admin()
    admin.ask("restore-begin new")
    admin.ask(f"restore-write 1 {base64.b64encode(archive[:2_000]).decode()}")
    assert len(fresh.node.core.catalogue.staged()) == 1
    fresh.clock.advance(IDLE_SECONDS)
    fresh.settle()
    assert fresh.node.core.catalogue.staged() == []
    assert admin.ask("restore-write 1 AAAA") == "error no such restore \n"


@pytest.mark.parametrize(
    ("archive", "response"),
    [
        (archive_of("d", [("k", "v", 0)]), "error no token for the database d "),
        (
            archive_of("d", [("a b", "v", 0)]),
            UNSETTABLE + "a b: the key holds a space or a line break ",
        ),
        (
            archive_of("d", [("k", "v\nw", 0)]),
            UNSETTABLE + "k: the value holds a line break ",
        ),
        (
            archive_of("$admin", [("", "v", 0)]),
            UNSETTABLE + ": the key is empty ",
        ),
        (
            archive_of("d", [("$$token", "h", 0), ("k", "v", (1 << 63) - 1)]),
            UNSETTABLE + "k: 9223372036854775807 is not a version ",
        ),
        (
            archive_of("d", [("$$token", "h", 0), ("k\nok ", "v", 0)]),
            UNSETTABLE + "k?ok : the key holds a space or a line break ",
        ),
        (
            archive_of("d", [("$$token", "h", 0), ("k\udc80", "v", 0)]),
            UNSETTABLE + "k\ufffd: the key is not valid UTF-8 ",
        ),
        (archive_of("d\nok ", [("$$token", "h", 0)]), "error invalid database name: d?ok  "),
        (archive_of("d", [("$$token", "h", 0)], "a\nb"), "error unknown strategy: a?b "),
        (
            archive_of("$admin", [("k", "v", -3)]),
            UNSETTABLE + "k: -3 is not a version ",
        ),
        (archive_of("$x", [("$$token", "h", 0)]), "error invalid database name: $x "),
        (archive_of("a b", [("$$token", "h", 0)]), "error invalid database name: a b "),
        (archive_of("d", [("$$token", "h", 0)], "odd"), "error unknown strategy: odd "),
    ],
)
def test_an_archive_with_an_invalid_database_or_entry_is_refused(
    archive: bytes, response: str
) -> None:
    node = MemoryNode()
    assert restore(node.admin(), archive) == [response]
    assert list(node.core.catalogue.by_id) == [0]


def test_invalid_restore_commands_are_refused(node: MemoryNode) -> None:
    admin = node.admin()
    assert admin.ask("restore-begin over") == (
        "error restore-begin takes new, force, force-data, merge, merge-all, merge-data, missing,"
        " force-keep-rules, force-data-keep-rules, merge-all-keep-rules, merge-data-keep-rules:"
        " over \n"
    )
    assert admin.ask("restore-begin new") == "restore 1\nok \n"
    assert admin.ask("restore-write 1 AAA") == "error restore-write takes base64 \n"
    assert admin.ask("restore-commit 1").startswith("error the backup is damaged at byte 0")
    assert node.tcp().ask("restore-begin new") == "error Not auth \n"


def test_a_merge_adds_and_replaces_keys_and_keeps_the_others(node: MemoryNode) -> None:
    watcher, admin = using(node), node.admin()
    watcher.ask("watch key-7")
    entries = [("key-7", "merged", 1), ("new", "v", 5), ("$$token", "nonsense", 9)]
    assert restore(admin, archive_of("d", entries), "merge") == ["restored 1 3", "ok "]
    assert watcher.received() == "changed key-7 merged\nchanged-version key-7 4 merged\n"
    client = using(node)
    assert client.ask("get-safe new") == "value-version 5 v\nok \n"
    assert client.ask("get key-9") == "value value-9\nok \n"
    token = [("$$token", "scrypt$x", 0), ("k", "v", 2)]
    assert restore(admin, archive_of("fresh", token), "merge") == ["restored 1 2", "ok "]
    assert node.core.catalogue.by_name[b"fresh"].value(b"k") == b"v"


def test_a_restore_can_continue_when_the_log_accepts_writes_again(node: MemoryNode) -> None:
    archive = backup(node, "d")
    log = MemoryOplog()
    fresh = MemoryNode(log)
    admin = fresh.admin()
    admin.ask("restore-begin new")
    half = len(archive) // 2
    admin.ask(f"restore-write 1 {base64.b64encode(archive[:half]).decode()}")
    log.refuse("No space left on device")
    rest = f"restore-write 1 {base64.b64encode(archive[half:]).decode()}"
    assert admin.ask(rest) == "error storage unavailable: No space left on device \n"
    log.refusal = log.failed = None
    log.progressed()
    assert admin.ask(rest) == "ok \n"
    assert admin.ask("restore-commit 1").startswith("restored 1 ")
    assert contents(backup(fresh, "d")) == contents(archive)


# -- replica sets ----------------------------------------------------------------------------------


def test_a_restore_into_another_replica_set_keeps_its_member_list() -> None:
    one, other = MemorySet(3), MemorySet(3, seed=7)
    for nodes in (one, other):
        nodes.run(3.0)
    one.nodes[1].admin("create-db d t", "use-db d t", "set k v", "use-db $admin nun-pwd", "set a 1")
    one.run(1.0)
    archive = backup(one.nodes[2])
    assert set(contents(archive)[b"$admin"]) == {b"a"}
    saved = other.nodes[1].node.core.catalogue.admin.value(MEMBERS_KEY)
    assert restore(other.nodes[1].admin(), archive)[-1] == "ok "
    other.run(1.0)
    for me in other.ids:
        catalogue = other.nodes[me].node.core.catalogue
        assert catalogue.by_name[b"d"].value(b"k") == b"v"
        assert catalogue.admin.value(b"a") == b"1"
        assert catalogue.admin.value(MEMBERS_KEY) == saved
    assert other.primary() == 1


def test_a_member_list_in_an_older_backup_is_ignored() -> None:
    nodes = MemorySet(3)
    nodes.run(3.0)
    saved = nodes.nodes[1].node.core.catalogue.admin.value(MEMBERS_KEY)
    archive = archive_of("$admin", [("$$members", "x", 9), ("a", "1", 0)], "newer")
    assert restore(nodes.nodes[1].admin(), archive, "force")[-1] == "ok "
    nodes.run(1.0)
    assert nodes.nodes[1].node.core.catalogue.admin.value(MEMBERS_KEY) == saved
    assert nodes.nodes[3].node.core.catalogue.admin.value(b"a") == b"1"


# -- conflicts -------------------------------------------------------------------------------------


def in_conflict(name: str = "shop") -> MemoryNode:
    """Return a node with an open conflict on the key ``k``, and no connected arbiter."""
    node = MemoryNode()
    node.admin(f"create-db {name} t arbiter")
    arbiter = using(node, name)
    arbiter.ask("arbiter")
    client = using(node, name)
    client.send("set-safe k 4 old")
    assert "conflitct unresolved" in client.ask("set-safe k 1 new")
    arbiter.close()
    return node


def entries_of(node: MemoryNode, name: bytes) -> list[tuple[str, str, int]]:
    """Return the key, value and version of each entry of a database, including its token."""
    found = contents(backup(node))[name]
    return [(key.decode(), (value or b"").decode(), one) for key, (value, one) in found.items()]


def test_a_conflict_restored_under_another_database_name_is_resolved_in_the_copy_only() -> None:
    node = in_conflict()
    archive = archive_of("staging", entries_of(node, b"shop"), "arbiter")
    assert restore(node.admin(), archive)[-1] == "ok "
    arbiter = using(node, "staging")
    message = arbiter.ask("arbiter").removesuffix("ok \n")
    word, number, name, *rest = message.split(" ")
    assert (word, name, rest) == ("resolve", "staging", ["5", "k", "old", "new"])
    assert arbiter.ask(f"resolve {number} {name} k 4 decided").endswith("ok \n")
    assert using(node, "staging").ask("get k") == "value decided\nok \n"
    assert using(node, "shop").ask("get-safe k") == "value-version -2 old\nok \n"


def test_a_backup_keeps_the_conflicts_of_its_databases() -> None:
    node = in_conflict()
    fresh = MemoryNode()
    assert restore(fresh.admin(), backup(node))[-1] == "ok "
    assert contents(backup(fresh)) == contents(backup(node))


@pytest.mark.parametrize("strategy", ["none", "newer", "arbiter"])
@pytest.mark.parametrize(
    "entries",
    [
        [("k", "old", -2)],
        # The conflict record is malformed, names another key, or is already resolved.
        [("k", "old", -2), ("$conflicts_k_4", "nonsense", 0)],
        [("k", "old", -2), ("$conflicts_k_4", "resolve 4 d 1 l old new", 0)],
        [("k", "old", -2), ("$conflicts_k_4", "resolved new", 0)],
        # The key that the conflict record names is not marked as conflicting, or does not exist.
        [("k", "old", 3), ("$conflicts_k_4", "resolve 4 d 1 k old new", 0)],
        [("k", "old", 3), ("$conflicts_l_4", "resolve 4 d 1 l old new", 0)],
    ],
)
@pytest.mark.parametrize("mode", ["new", "merge"])
def test_a_key_with_an_inconsistent_conflict_is_restored_as_an_ordinary_key(
    strategy: str, entries: list[tuple[str, str, int]], mode: str
) -> None:
    node = MemoryNode()
    if mode == "merge":
        node.admin(f"create-db d t {strategy}", "use-db d t", "set k before")
        assert restore(node.admin(), archive_of("d", entries), mode)[-1] == "ok "
    else:
        archive = archive_of("d", [("$$token", "h", 0), *entries], strategy)
        assert restore(node.admin(), archive, mode)[-1] == "ok "
    client = node.admin("use-db d nun-pwd")
    assert client.ask("get k") == "value old\nok \n"
    assert client.ask("arbiter") == "ok \n"
    assert client.ask("debug pending-conflicts") == "conflitcts-list \nok \n"
    assert client.ask("set k new") == "ok \n"
    assert client.ask("remove k") == "ok \n"


def test_conflicts_are_not_restored_into_the_admin_database() -> None:
    node = MemoryNode()
    entries = [("k", "old", -2), ("$conflicts_k_4", "resolve 4 $admin 1 k old new", 0)]
    for mode in ("new", "merge"):
        assert restore(node.admin(), archive_of("$admin", entries), mode)[-1] == "ok "
        client = node.admin("use-db $admin nun-pwd")
        assert client.ask("set k new") == "ok \n"
        assert "$conflicts" not in client.ask("keys")


def test_a_version_above_the_highest_that_a_client_can_set_is_restored(node: MemoryNode) -> None:
    client = using(node)
    highest = (1 << 31) - 1
    assert client.ask(f"set-safe high {highest} v") == "ok \n"
    assert client.ask("set high w") == "ok \n"
    before = client.ask("get-safe high")
    fresh = MemoryNode()
    assert restore(fresh.admin(), backup(node))[-1] == "ok "
    assert using(fresh).ask("get-safe high") == before

"""``nun-db import`` from JSON lines, NunDB directories, other servers and Firebase exports."""

import io
import json
import shlex
import struct
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from nuntwist.features.backups import firebase, import_sources
from nuntwist.testing import MemoryNode
from tests.support.inputs.nundb_files import files
from tests.support.memory_nodes.fake_node import FakeNunDB, Network, Run, behind, is_refused, run
from tests.support.memory_nodes.memory_client import memory_admin

__all__ = ["run"]

HERE = ("-h", "http://b")
LINES = '{"key": "a", "value": 1}\n{"key": "é", "value": "x; y", "version": 4}\n'
RESTORED = "restored 1 database, {} entries in T s\n"


@pytest.fixture
def fresh() -> MemoryNode:
    return MemoryNode()


@pytest.fixture
def net(fresh: MemoryNode) -> Network:
    return Network(b=behind(fresh))


def names(node: MemoryNode) -> set[bytes]:
    return set(node.core.catalogue.by_name)


# -- lines -----------------------------------------------------------------------------------------


def test_json_lines_create_a_new_database_that_needs_a_token(run: Run, fresh: MemoryNode) -> None:
    Path("x").write_text(LINES)
    is_refused(
        run(*HERE, "import", "--db", "d", "x"), "The imported database d has no token: give one"
    )
    assert names(fresh) == {b"$admin"}
    words = ("import", "--db", "d", "--token", "tok", "--strategy", "newer", "x")
    assert run(*HERE, *words) == (0, RESTORED.format(3), "")
    assert fresh.post("use-db d tok; get a; get-safe é") == (
        "empty;value 1\n;value-version 4 x; y\n"
    )
    assert "d : newer" in fresh.admin().ask("debug list-dbs")
    stored = fresh.node.core.catalogue.by_name[b"d"].value(b"$$token") or b""
    assert stored.startswith(b"$scrypt$ln=14,")
    is_refused(run(*HERE, *words), "database already exists: d; --force")


def test_an_import_needs_no_temporary_directory(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """A container may be able to write only its volume."""
    Path("x").write_text(LINES)
    with monkeypatch.context() as patch:
        patch.setattr("tempfile.tempdir", None)
        patch.setattr("tempfile._candidate_tempdir_list", list)
        result = run(*HERE, "import", "--db", "d", "--token", "tok", "x", NUN_DBS_DIR=".")
    assert result == (0, RESTORED.format(3), "")


def test_force_keeps_the_rules_unless_the_source_has_some(run: Run, fresh: MemoryNode) -> None:
    fresh.admin("create-db d tok")
    admin = memory_admin(fresh)
    admin.set_rules("d", "\ufeff# old")
    assert run(*HERE, "export", "--db", "d", "--all", "all").status == 0
    admin.set_rules("d", "# new")
    Path("x").write_text(LINES)
    for source, rules in (("x", "# new"), ("all", "# old")):
        assert run(*HERE, "import", "--db", "d", "--force", "--token", "tok", source).status == 0
        assert admin.get_rules("d") == rules


def test_an_existing_database_is_replaced_by_force_or_extended_by_merge(
    run: Run, fresh: MemoryNode
) -> None:
    fresh.admin("create-db d tok", "use-db d tok", "set a old", "set b kept")
    Path("x").write_text(LINES)
    merged = run(*HERE, "import", "--db", "d", "--merge", "x")
    assert merged == (0, RESTORED.format(2), "")
    assert fresh.post("use-db d tok; get-safe a; get b") == (
        "empty;value-version 1 1\n;value kept\n"
    )
    imported = run(*HERE, "import", "--db", "d", "--merge", "--token", "new", "x")
    assert imported.err == "The database d existed, so it has kept its token and its strategy.\n"
    forced = run(*HERE, "import", "--db", "d", "--force", "--token", "new", "x")
    assert forced.status == 0
    assert fresh.post("use-db d tok") == "Invalid token"
    assert fresh.post("use-db d new; get b") == "empty;value <Empty>\n"


def test_an_export_with_all_keys_imports_with_its_users_and_versions(
    run: Run, net: Network, fresh: MemoryNode
) -> None:
    node = MemoryNode()
    net.servers["a"] = behind(node)
    node.admin("create-db d t", "use-db d t", "create-user ann s3cret", "set-permissions ann r *")
    node.post("use-db d t; set-safe k 6 v")
    assert run("-h", "http://a", "export", "--all", "--db", "d", "x").status == 0
    assert run(*HERE, "import", "--db", "d", "x") == (0, RESTORED.format(4), "")
    assert fresh.post("use-db d ann s3cret; get-safe k") == "empty;value-version 7 v\n"
    assert fresh.post("use-db d t; get k") == "empty;value v\n"


def test_tokens_in_clear_are_hashed(run: Run, fresh: MemoryNode) -> None:
    lines = '{"key": "$$token", "value": "tok"}\n{"key": "$$user_ann", "value": "s3cret"}\n'
    Path("x").write_text(lines)
    assert run(*HERE, "import", "--db", "d", "x").status == 0
    database = fresh.node.core.catalogue.by_name[b"d"]
    for key in (b"$$token", b"$$user_ann"):
        assert (database.value(key) or b"").startswith(b"$scrypt$ln=14,")
    assert fresh.post("use-db d tok; use-db d ann s3cret") == "empty;empty"


def test_the_last_of_two_lines_with_the_same_key_wins(run: Run, fresh: MemoryNode) -> None:
    Path("x").write_text(LINES + '{"key": "a", "value": "2", "version": 9}\n')
    assert run(*HERE, "import", "--db", "d", "-t", "t", "x").status == 0
    assert fresh.post("use-db d t; get-safe a") == "empty;value-version 9 2\n"


def test_wrong_lines_change_nothing(
    run: Run, net: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("x").write_text(LINES + "\n[]\n")
    words = ("import", "--db", "d", "--token", "t", "--force")
    refused = run(*HERE, *words, "x")
    is_refused(refused, "x, line 4: Expected `object`, got `array`; nothing was changed.")
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"\xff")))
    is_refused(run(*HERE, *words, "-"), "Standard input is not UTF-8 text (line 1)")
    is_refused(run(*HERE, *words, "no"), "no cannot be read or written: No such file")
    assert net.bodies == []


@pytest.mark.parametrize("content", [b"", b"\r\n \n", b"\xef\xbb\xbf"])
def test_force_refuses_a_file_without_keys(run: Run, fresh: MemoryNode, content: bytes) -> None:
    fresh.admin("create-db d tok", "use-db d tok", "set a kept")
    Path("x").write_bytes(content)
    refused = run(*HERE, "import", "--db", "d", "--force", "--token", "new", "x")
    is_refused(refused, "x has no keys, so --force would only remove data; nothing was changed.")
    assert fresh.post("use-db d tok; get a") == "empty;value kept\n"
    # The export of an empty database is such a file too.
    assert run(*HERE, "import", "--db", "copy", "--token", "new", "x").status == 0


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16", "utf-16-le"])
@pytest.mark.parametrize("value", ['"é"', '{"name": "é"}'])
def test_another_encoding_is_named_as_the_cause(run: Run, encoding: str, value: str) -> None:
    Path("x").write_text(f'{{"key": "k", "value": {value}}}\n', encoding)
    words = (*HERE, "import", "--db", "d", "--token", "t")
    is_refused(run(*words, "x"), "x is not UTF-8 text (line 1)")
    is_refused(run(*words, "--template", "{id}", "--firebase", "x"), "x is not UTF-8 text (line 1)")


def test_force_refuses_empty_files_of_nundb(run: Run, fresh: MemoryNode) -> None:
    fresh.admin("create-db d tok", "use-db d tok", "set a kept")
    for ending in (import_sources.KEYS, import_sources.VALUES):
        Path(f"d{ending}").touch()
    refused = run(*HERE, "import", "--db", "d", "--force", "--token", "new", "--nundb-dir", ".")
    is_refused(refused, "d-nun.data.keys has no keys")
    assert fresh.post("use-db d tok; get a") == "empty;value kept\n"


def test_files_of_windows_may_be_joined(run: Run, fresh: MemoryNode) -> None:
    parts = [f"{line}\r\n".encode("utf-8-sig") for line in LINES.splitlines()]
    Path("x").write_bytes(b"".join(parts))
    assert run(*HERE, "import", "--db", "d", "--token", "t", "x").status == 0
    assert fresh.post("use-db d t; get a; get é") == "empty;value 1\n;value x; y\n"


def test_keys_can_be_imported_into_the_admin_database(run: Run, fresh: MemoryNode) -> None:
    Path("x").write_text(LINES)
    assert run(*HERE, "import", "--db", "$admin", "x").status == 0
    assert fresh.post("use-db $admin nun-pwd; get a") == "empty;value 1\n"


# -- a directory of NunDB --------------------------------------------------------------------------


@pytest.fixture
def directory(run: Run) -> Path:
    """A NunDB directory with two databases and the ``$admin`` catalogue."""
    path = Path("nundb")
    path.mkdir()

    def put(name: str, strategy: int | None, *entries: tuple[bytes, bytes, int]) -> None:
        keys, values = files(*entries)
        (path / (name + import_sources.KEYS)).write_bytes(keys)
        (path / (name + import_sources.VALUES)).write_bytes(values)
        if strategy is not None:
            (path / (name + import_sources.META)).write_bytes(struct.pack("<Qi", 3, strategy))

    put("shop", 2, (b"$$token", b"tok", 0), (b"$$user_ann", b"s3cret", 0), (b"k", b"a;b", 5))
    put("other", None, (b"$$token", b"o", 0), (b"gone", b"x", -1), (b"$connections", b"2", 1))
    put("$admin", 1, (b"$admin", b"{}", 0), (b"$$token", b"root", 0), (b"shop", b"{}", 0))
    (path / "keys-nun.keys").write_bytes(b"odd")
    return path


def test_all_databases_of_a_nundb_directory_are_imported(
    run: Run, fresh: MemoryNode, directory: Path
) -> None:
    done = run(*HERE, "import", "--nundb-dir", "nundb")
    assert done == (0, "restored 2 databases, 4 entries in T s\n", "")
    assert fresh.post("use-db shop ann s3cret; use-db shop tok; get-safe k") == (
        "empty;empty;value-version 5 a;b\n"
    )
    listed = fresh.admin().ask("debug list-dbs")
    assert "other : newer" in listed
    assert "shop : arbiter" in listed
    hashed = fresh.node.core.catalogue.by_name[b"shop"].value(b"$$user_ann") or b""
    assert hashed.startswith(b"$scrypt$")
    is_refused(run(*HERE, "import", "--nundb-dir", "nundb"), "already exists: other; --force")


def test_one_database_of_a_directory_is_imported_with_a_new_token(
    run: Run, fresh: MemoryNode, directory: Path
) -> None:
    words = ("import", "--nundb-dir", "nundb", "--db", "shop", "-t", "new", "-s", "none")
    assert run(*HERE, *words).status == 0
    assert names(fresh) == {b"$admin", b"shop"}
    assert fresh.post("use-db shop tok; use-db shop new; get k") == (
        "Invalid token;empty;value a;b\n"
    )
    assert "shop : none" in fresh.admin().ask("debug list-dbs")


def test_user_keys_in_the_admin_database_are_imported_too(
    run: Run, fresh: MemoryNode, directory: Path
) -> None:
    keys, values = files((b"shop", b"{}", 0), (b"own", b"v", 2))
    (directory / ("$admin" + import_sources.KEYS)).write_bytes(keys)
    (directory / ("$admin" + import_sources.VALUES)).write_bytes(values)
    assert run(*HERE, "import", "--nundb-dir", "nundb").status == 0
    assert fresh.post("use-db $admin nun-pwd; get-safe own") == "empty;value-version 2 v\n"


def test_an_unreadable_or_damaged_directory_is_refused_with_the_reason(
    run: Run, net: Network, fresh: MemoryNode, directory: Path
) -> None:
    def said(*words: str) -> str:
        refused = run(*HERE, "import", "--nundb-dir", *words)
        is_refused(refused, "")
        return refused.err

    assert said("nowhere") == "nowhere cannot be read: No such file or directory.\n"
    assert "nundb has no database x of a NunDB" in said("nundb", "--db", "x")
    Path("empty").mkdir()
    assert "empty has no databases of a NunDB" in said("empty")
    values = directory / ("shop" + import_sources.VALUES)
    whole = values.read_bytes()
    values.write_bytes(whole[:-1])
    assert "shop-nun.data.values is damaged at byte 33: it ends within an entry" in said("nundb")
    values.unlink()
    assert "shop-nun.data.values cannot be read: No such file" in said("nundb")
    values.write_bytes(whole)
    (directory / ("shop" + import_sources.META)).write_bytes(b"x")
    assert "shop-nun.madadata is damaged at byte 0: it has 1 bytes" in said("nundb")
    (directory / "old-nun.data").write_bytes(b"x")
    assert "a database of an early NunDB, old:" in said("nundb")
    assert net.bodies == []


# -- another server --------------------------------------------------------------------------------

FROM = ("import", "--host", "http://s", "--db", "shop")
ADMIN = ("--source-user", "root", "--source-pwd", "pw")


@pytest.fixture
def source(net: Network) -> FakeNunDB:
    keys = {f"k-{number:04}": (f"v{number}", number) for number in range(450)}
    keys |= {"$connections": ("3", 7), "odd": ("a;value-version 1 b;", 2), "e": ("", 0)}
    keys |= {"$$token": ("tok", 0), "$$user_ann": ("s3cret", 1), "$$permission_$ann": ("r *", 2)}
    source = FakeNunDB("tok", keys)
    net.servers["s"] = source
    return source


def test_a_server_is_copied_with_only_the_database_token(
    run: Run, net: Network, fresh: MemoryNode, source: FakeNunDB
) -> None:
    done = run(*HERE, *FROM, "--token", "tok")
    assert done == (0, RESTORED.format(453), "")
    assert fresh.post("use-db shop tok; get-safe k-0449; get-safe odd; get-safe e") == (
        "empty;value-version 449 v449\n;value-version 2 a;value-version 1 b;\n;value-version 0 \n"
    )
    assert "shop : none" in fresh.admin().ask("debug list-dbs")
    asked = [body for host, body in net.bodies if host == "s"]
    assert len(asked) == 5
    assert not any("auth" in body for body in asked)


def test_a_copy_as_admin_includes_users_and_the_strategy(
    run: Run, fresh: MemoryNode, source: FakeNunDB
) -> None:
    source.keys["$$permission_$bob"] = ("rw x,y|i z*", 3)
    done = run(*HERE, *FROM, "--source-token", "tok", *ADMIN)
    assert (done.status, done.err) == (0, "")
    assert fresh.post("use-db shop ann s3cret; get k-0001") == "empty;value v1\n"
    assert fresh.post("use-db shop tok; get k-0002") == "empty;value v2\n"
    assert "shop : arbiter" in fresh.admin().ask("debug list-dbs")
    again = run(*HERE, *FROM, "--source-token", "tok", "--token", "new", "--force", *ADMIN)
    assert again.status == 0
    assert fresh.post("use-db shop new") == "empty"


def test_the_source_password_can_come_from_the_environment(run: Run, source: FakeNunDB) -> None:
    words = (*HERE, *FROM, "--token", "tok", "--source-user", "root")
    is_refused(run(*words), "--source-user needs --source-pwd or NUN_SOURCE_PWD.")
    is_refused(run(*words, NUN_SOURCE_PWD="no"), "http://s does not accept this user and password")
    assert run(*words, NUN_SOURCE_PWD="pw").status == 0


def test_keys_of_an_incomplete_batch_response_are_requested_one_by_one(
    run: Run, net: Network, fresh: MemoryNode, source: FakeNunDB
) -> None:
    def spoil(body: str) -> str | None:
        several = body.count("get-safe") > 1 and "get-safe k-0100" in body
        return "empty;value-version 1 x\n" if several else None

    net.faults = spoil
    assert run(*HERE, *FROM, "--token", "tok") == (0, RESTORED.format(453), "")
    assert fresh.post("use-db shop tok; get k-0100; get k-0101") == (
        "empty;value v100\n;value v101\n"
    )
    net.faults = lambda body: "empty;permission denied\n" if "k-0100" in body else None
    refused = run(*HERE, *FROM, "--token", "tok", "--force")
    is_refused(refused, "http://s did not return the key 'k-0100': permission denied.")


def test_keys_with_commas_are_reported_as_not_copied(
    run: Run, fresh: MemoryNode, source: FakeNunDB
) -> None:
    source.keys |= dict.fromkeys(("x", "x,y", "z"), ("a", 0))
    done = run(*HERE, *FROM, "--token", "tok")
    assert (done.status, done.out) == (1, RESTORED.format(455))
    assert done.err.startswith("2 listed keys could not be read: ")


def test_keys_removed_during_the_copy_are_reported(
    run: Run, fresh: MemoryNode, source: FakeNunDB
) -> None:
    source.gone = {"k-0003", "k-0004"}
    done = run(*HERE, *FROM, "--token", "tok")
    assert done == (
        1,
        RESTORED.format(451),
        "2 listed keys could not be read: removed meanwhile, or with a comma in their names, which"
        " only --nundb-dir can import.\n",
    )


@pytest.mark.parametrize("login", [(), ("--source-user", "root", "--source-pwd", "pw")])
def test_a_nuntwist_source_is_refused(run: Run, net: Network, login: tuple[str, ...]) -> None:
    node = MemoryNode(user="root", password="pw")
    net.servers["s"] = behind(node)
    node.admin("create-db shop tok")
    refused = run(*HERE, *FROM, "--token", "tok", *login)
    is_refused(refused, "http://s is a nuntwist node")
    assert "nun-db export" in refused.err
    assert net.bodies == [("s", "ping")]


@pytest.mark.parametrize(
    ("words", "part"),
    [
        (("--db", "shop", "--token", "no"), "http://s refused: Invalid token."),
        (("--db", "no", "--token", "tok"), "http://s refused: Not a valid database name."),
    ],
)
def test_a_refusal_by_the_source_stops_the_import(
    run: Run, net: Network, source: FakeNunDB, words: tuple[str, ...], part: str
) -> None:
    is_refused(run(*HERE, "import", "--host", "http://s", *words), part)
    assert net.sent("restore-begin") == 0


@pytest.mark.parametrize(
    ("spoil", "part"),
    [
        (lambda s: s.keys.update({"a;b": ("v", 0)}), "The key 'a;b' cannot be requested"),
        (
            lambda s: s.keys.update({"bad": ("v", -7)}),
            "The key 'bad' of http://s cannot be imported",
        ),
        (
            lambda s: s.keys.update({"bad": ("a\nb", 1)}),
            "cannot be imported: the value holds a line",
        ),
    ],
)
def test_a_key_that_cannot_be_copied_stops_the_import(
    run: Run, net: Network, source: FakeNunDB, spoil: Callable[[FakeNunDB], None], part: str
) -> None:
    spoil(source)
    is_refused(run(*HERE, *FROM, "--token", "tok"), part)
    assert net.sent("restore-begin") == 0


def test_a_source_that_is_unreachable_or_not_a_nundb_is_refused(run: Run, net: Network) -> None:
    def said(host: str) -> str:
        words = ("import", "--host", host, "--db", "shop", "--token", "tok")
        refused = run(*HERE, *words)
        is_refused(refused, "")
        return refused.err

    assert said("http://x").startswith("Cannot reach http://x: ")
    assert "is not the URL of a node" in said("x")
    net.servers["s"] = lambda body: "<html>"
    assert said("http://s") == "http://s refused: <html>.\n"
    net.servers["s"] = lambda body: "empty;Not auth"
    assert said("http://s") == "http://s refused: Not auth.\n"
    assert net.sent("restore-begin") == 0


# -- an export of Firebase -------------------------------------------------------------------------

FIREBASE = (*HERE, "import", "--db", "d", "--firebase", "export.json")
BY_TEMPLATE = (*FIREBASE, "--template", "m/{id}")


@pytest.mark.parametrize("export", ["null", "{}", '{"error": "Permission denied"}'])
def test_force_refuses_an_export_without_keys(
    run: Run, fresh: MemoryNode, monkeypatch: pytest.MonkeyPatch, export: str
) -> None:
    fresh.admin("create-db d tok", "use-db d tok", "set m/1 kept")
    monkeypatch.setattr("nuntwist.client.Admin.get_rules", lambda *_: "# rules")
    Path("export.json").write_text(export)
    refused = run(*BY_TEMPLATE, "--force", "--partial", "-t", "new")
    assert refused.status == 1
    assert "export.json has no keys" in refused.err
    assert fresh.post("use-db d tok; get m/1") == "empty;value kept\n"


@pytest.mark.parametrize("name", ["export.json", "-"])
def test_too_large_an_export_is_refused_before_it_is_read_or_copied(
    run: Run, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr("shutil.copyfileobj", None)
    # A read of this size would fail.
    monkeypatch.setattr(firebase, "_CHUNK", 1 << 62)
    with open("export.json", "w+") as sparse:
        sparse.truncate(5 << 30)
        monkeypatch.setattr(sys, "stdin", sparse)
        refused = run(*FIREBASE[:-1], name, "--template", "m/{id}", "-t", "t")
    is_refused(refused, "it has over 4294967296 bytes")


def test_an_export_that_exceeds_the_memory_gets_a_sentence(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(firebase, "_CHUNK", 1 << 62)
    Path("export.json").write_text("{}")
    is_refused(run(*BY_TEMPLATE, "-t", "t"), "export.json does not fit into memory")


def test_the_proposed_templates_import_the_export(run: Run, net: Network) -> None:
    export = {
        "users": {"ann": {"name": "Ann", "home": {"city": "Oslo"}}, "bob": {"name": "Bob"}},
        "messages": {"lobby": {"-Na": {"text": "hi"}, "-Nb": {"text": "ho"}}},
        "scores": {"u1": 3, "u2": 4},
        "levels": [None, {"size": 3}],
        "site settings": {"open": True},
        "gone": None,
    }
    Path("export.json").write_text(json.dumps(export))
    outcome = run(*FIREBASE, "-t", "t")
    _, proposal, refusal = outcome.err.splitlines()
    assert outcome.status == 1
    assert "give --template or --rules" in refusal
    assert net.sent("restore-") == 0
    options = shlex.split(proposal)
    assert options[1::2] == [
        "users/{id}",
        "messages/{id}/{id2}",
        "scores/{id}",
        "levels/{id}",
        "site%20settings",
    ]
    assert run(*FIREBASE, "-t", "t", *options).out == "restored 1 database, 8 keys in T s\n"


def test_imported_rules_are_checked_like_others(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "nuntwist.cluster.log.ReplicaSetLog.rule_settings", lambda _: {"old:3014": ()}
    )
    Path("export.json").write_text("{}")
    Path("rules.toml").write_text('[auth]\ngrowth = "off"\nbanned = "exists ban/{me}"')
    outcome = run(*BY_TEMPLATE, "-t", "t", "--rules", "rules.toml")
    assert outcome.status == 1
    assert 'Warning: [auth] banned looks up "ban/{me}"' in outcome.err
    assert "the older release on old:3014 cannot read" in outcome.err


def test_paths_that_are_left_out_need_partial(run: Run, net: Network, fresh: MemoryNode) -> None:
    Path("export.json").write_text('{"m": {"a b": 1, "c": "long", ".priority": 1}, "logs": [1]}')
    words = (*BY_TEMPLATE, "--token", "t", "--max-value", "3")
    report = "/m/c: it is too large, with 4 bytes of 3 at most\n/logs: it matches no template\n"
    refusal = "2 paths cannot be imported, so nothing was changed; --partial imports the rest.\n"
    assert run(*words) == (1, "", report + refusal)
    assert net.sent("restore-") == 0
    remarks = "Leaving out 2 paths.\nDropping 1 priority.\nPercent-encoding names in 1 key.\n"
    assert run(*words, "--partial") == (0, "restored 1 database, 1 key in T s\n", report + remarks)
    assert fresh.post("use-db d t; get m/a%20b") == "empty;value 1\n"


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (BY_TEMPLATE, "needs a token"),
        ((*FIREBASE, "-t", "t"), "it is not one JSON value"),
        ((*FIREBASE, "-t", "t", "--template", "m/*"), "neither a word nor a whole {variable}"),
        ((*FIREBASE, "-t", "t", "--rules", "export.json"), "the rules are not TOML"),
        ((*BY_TEMPLATE, "-t", "t"), "Cannot import export.json: it is not one JSON value"),
        ((*BY_TEMPLATE, "export.json"), "needs one of a file, --firebase"),
        ((*HERE, "import", "-d", "d", "--partial", "x"), "cannot be used without --firebase"),
        ((*HERE, "import", "-d", "$admin", "--firebase", "x"), "cannot be used for $admin"),
    ],
)
def test_a_refused_export_sends_nothing(
    run: Run, net: Network, words: tuple[str, ...], reason: str
) -> None:
    Path("export.json").write_text('{"m": {"a": 1}, "n": ')
    is_refused(run(*words), reason)
    assert net.sent("restore-") == 0


@pytest.mark.parametrize("mode", ["--force", "--merge"])
def test_a_lost_connection_changes_data_only_with_merge_and_says_so(
    run: Run, net: Network, fresh: MemoryNode, mode: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    fresh.admin("create-db d t", "use-db d t", "set m/0 old")
    monkeypatch.setattr("nuntwist.client.Admin.get_rules", lambda *_: None)
    Path("export.json").write_text(json.dumps({"m": ["x" * 300_000] * 6}))

    def lose(body: str) -> None:
        if "restore-write" in body and not net.broken:
            net.broken = ConnectionResetError()

    net.faults = lose
    outcome = run(*BY_TEMPLATE, mode, "--token", "t")
    is_refused(outcome, "closed the connection")
    is_changed = fresh.post("use-db d t; get m/0") != "empty;value old\n"
    assert is_changed == ("may have been applied" in outcome.err) == (mode == "--merge")

"""``nun-db accounts import``, and the programs in its guide."""

import json
import sqlite3
from collections.abc import Callable
from contextlib import closing, nullcontext
from pathlib import Path
from unittest import mock

import pytest
from django.db import connection

from nuntwist.accounts import user_file
from nuntwist.cli.accounts import store
from nuntwist.features.backups.import_sources import line_of, read_lines
from nuntwist.model.access.tokens.user_ids import user_id
from tests.support.accounts_server import Browser, Server, last_code, server
from tests.support.documents import ROOT, block
from tests.support.memory_nodes.fake_node import Network, Outcome, Run, is_refused, run

__all__ = ["run", "server"]

GUIDE = ROOT / "docs/guide/import-users.md"
UUID = "3f2b8c1e-9d4a-4e6f-8a7b-5c0d1e2f3a4b"
Import = Callable[..., Outcome]


@pytest.fixture
def net() -> Network:
    """An empty network, because the subcommand contacts no node."""
    return Network()


@pytest.fixture
def run_import(run: Run, server: Server, monkeypatch: pytest.MonkeyPatch) -> Import:
    """A function that imports a file's content into the test's server, in small batches."""
    monkeypatch.setattr(store, "django_on", nullcontext)
    monkeypatch.setattr(server.module("database"), "set_up", lambda: None)
    monkeypatch.setattr(server.module("importing"), "BATCH_USERS", 2)
    data = Path("notes/.nuntwist/accounts")
    data.mkdir(parents=True)
    (data / "accounts.sqlite3").touch()

    def run_import(content: str | bytes, *options: str) -> Outcome:
        Path("users").write_bytes(content.encode() if isinstance(content, str) else content)
        return run("accounts", "import", "users", *options, ACCOUNTS_DATA=str(data))

    return run_import


def dump() -> list[str]:
    return list(connection.connection.iterdump())


def assert_errors(outcome: Outcome, expected: list[str], first_line: int) -> None:
    """Assert that consecutive lines have these errors; an empty text stands for a good line."""
    *errors, summary = outcome.err.splitlines()
    assert (outcome.status, outcome.out) == (1, "")
    assert summary.startswith("Nothing was imported")
    bad = [(line, part) for line, part in enumerate(expected, first_line) if part]
    for error, (line, part) in zip(errors, bad, strict=True):
        assert error.startswith(f"Line {line}: ")
        assert part in error


def test_users_sign_in_with_the_printed_ids(run_import: Import, server: Server) -> None:
    ids = [UUID, "Xy9", "xY9", "auth0|a_b.c:".ljust(user_file.MAX_ID, "d")]
    lines = [f"User{9 - number}@A.test,{former}" for number, former in enumerate([*ids, "", ""])]
    content = "\n".join(["email,id", *lines])
    printed = run_import(content, "--json").out
    accounts = [json.loads(line) for line in printed.splitlines()]
    assert [account["user"] for account in accounts[:-2]] == [f"account:{one}" for one in ids]
    assert all(user_id(b"", former) == former.encode() for former in ids)
    server.advance(hours=1)
    server.module("sessions").delete_expired()
    assert not any(user.has_usable_password() for user in server.rows("auth.User"))
    assert server.rows("account.EmailAddress").filter(verified=True, primary=True).count() == 6
    for account in accounts:
        assert Browser("10.0.0.1").sign_in(account["email"])["user"] == account["user"]
    before = dump()
    assert run_import(content, "--json").out == printed.replace("created", "existed")
    assert dump() == before


@pytest.mark.parametrize(
    "content",
    [
        "\ufeffID;Email\r\n7;ann@a.test\r\n;\r\n",
        '\n"email", "id"\r" ann@a.test ", 7',
        '\ufeff{"id": 7, "email": " Ann@a.test"}\n\n',
        '{"ID": 7, "Email": "ann@a.test"}',
        "Email\tId\r\nann@a.test\t7\r\n\t\r\n",
        "\temail\tid\t\n\tann@a.test\t7\t\n",
        "email,id,\nann@a.test,7,",
        "sep=;\r\nemail;id\r\nann@a.test;7",
        '#TYPE System.Management.Automation.PSCustomObject\r\n"email","id"\r\n"ann@a.test","7"',
        "email,id,,\nann@a.test,7",
        "email,id\nann@a.test,7,",
        '"",""\n"email","id"\n"ann@a.test","7"\n"",""\n""',
        """email,id\n"'ann@a.test","'7"\n""",
    ],
)
def test_common_variants_of_the_formats_are_read(run_import: Import, content: str) -> None:
    assert run_import(content).out.split()[3:] == ["account:7", "ann@a.test", "created"]


def test_only_a_leading_apostrophe_of_csv_is_dropped(run_import: Import) -> None:
    printed = run_import("email\tid\n'o'neil@a.test\t\n''t@a.test\t'", "--json").out
    assert [json.loads(line)["email"] for line in printed.splitlines()] == [
        "o'neil@a.test",
        "'t@a.test",
    ]


def test_each_bad_line_is_named_and_nothing_changes(run_import: Import, server: Server) -> None:
    run_import("email,id\nann@a.test,ann\ngone@a.test,gone")
    server.rows("auth.User").filter(email="gone@a.test").delete()
    before = dump()
    lines = {
        b"good@a.test,good": "",
        b"ANN@a.test,other": "belongs to account:ann",
        b"a@a.test,ann": "belongs to ann@a.test",
        b"gone@a.test,gone": "belongs to a deleted account",
        b"Good@a.test,": "address good@a.test is also in line 2",
        b"b@a.test,good": "id good is also in line 2",
        b'"c@a.test,': "quotes",
        b"d%e.test@a.test,": "unusual",
        b"e..e@a.test,": "not a valid address",
        b",f": "no address",
        b"g@a.test,g,g": "number of fields",
        b"h@a.test,h/*": "An id must",
        b"i@a.test," + b"i" * 129: "An id must",
        b"j@a.test,account:j": "without the prefix",
        b"k@a.test": "the header also has id",
    }
    assert_errors(run_import(b"\n".join([b"email,id", *lines])), [*lines.values()], first_line=2)
    assert dump() == before


def test_each_bad_line_of_json_is_named(run_import: Import) -> None:
    lines = {
        '{"email": "a@a.test", "verified": false}': "remove the field 'verified'",
        '{"email": "b@a.test", "email": "c@a.test"}': "twice",
        '{"email": "b@a.test", "Email": "c@a.test"}': "twice",
        """{"email": "'j@a.test"}""": "apostrophe",
        '{"email": "d@a.test", "id": null}': "null",
        '{"email": "e@a.test", "id": 1.5}': "An id must",
        r'{"email": "f@\ud800.test"}': "address",
        r'{"email": "g\u0000@a.test"}': "address",
        '{"email": ["h@a.test"]}': "no address",
        '[["email", "i@a.test"]]': "not a JSON object",
        "[" * 9000: "not a JSON object",
    }
    assert_errors(run_import("\n".join(lines)), [*lines.values()], first_line=1)


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ("", "empty"),
        ("ann@a.test", "header"),
        ("user_id,email\n7,ann@a.test", "To keep the users' ids, name their field id."),
        ("email,password\nann@a.test,x", "remove the field 'password'"),
        ("email\nann@a.test".encode("utf-16"), "users is not UTF-8 text (line 1)."),
        ("email\nann@a.test\nk@ä.test".encode("cp1252"), "users is not UTF-8 text (line 3)."),
        ("email\nann@a.test".encode("utf-16-le"), "users is not UTF-8 text (line 1)."),
        (b"email\rann@a.test\rk@\xc3", "users is not UTF-8 text (line 3)."),
        ('{"users": [\n{}]}', "one JSON document"),
        ("email,verified\nann@a.test,0", "no verified address"),
        ("email\na\nb\nc", "split"),
        pytest.param("a" * 20_000, "one user on each line", id="long"),
    ],
)
def test_an_unusable_file_is_refused(run_import: Import, content: str | bytes, reason: str) -> None:
    with mock.patch.object(user_file, "MAX_USERS", 2):
        is_refused(run_import(content), reason)


def test_files_with_byte_order_marks_can_be_joined(run_import: Import) -> None:
    parts = ['{"email": "ann@a.test"}\r\n', "\r\n", '{"email": "bob@a.test"}\r\n']
    outcome = run_import(b"".join(part.encode("utf-8-sig") for part in parts))
    assert outcome.status == 0
    assert "Created 2 " in outcome.err


def test_a_wrong_directory_gets_no_database(run: Run) -> None:
    is_refused(run("accounts", "import", "-", ACCOUNTS_DATA="typo"), "start the server once")
    assert not Path("typo").exists()


def test_a_code_from_before_the_import_still_works(run_import: Import, server: Server) -> None:
    ann = Browser("10.0.0.1")
    ann.ask("ann@a.test")
    run_import("email,id\nann@a.test,ann")
    assert server.rows("account.EmailAddress").get().verified
    assert ann.grant()["guest"]
    ann.enter(last_code())
    assert ann.grant()["user"] == "account:ann"


def test_a_guest_gets_no_token_for_an_imported_id(run_import: Import) -> None:
    guest = Browser("10.0.0.1")
    user = guest.grant()["user"]
    run_import(f"email,id\nann@a.test,{user.removeprefix('account:')}")
    assert guest.sign_in("eve@a.test")["user"] != user


def test_an_interrupted_import_is_rolled_back(run_import: Import, server: Server) -> None:
    before = dump()
    # The second batch is interrupted, after the first one has been inserted.
    passwords = ["!", KeyboardInterrupt]
    with mock.patch.object(server.module("importing"), "make_password", side_effect=passwords):
        is_refused(run_import("email\na@a.test\nb@a.test\nc@a.test"), "interrupted")
    assert dump() == before


def test_a_sign_up_does_not_scan_the_users(server: Server) -> None:
    from allauth.account.utils import filter_users_by_username

    assert "SCAN" not in server.rows("auth.User").filter(email="ann@a.test").explain()
    assert "SCAN" not in filter_users_by_username("Ann").explain()


def write_exports(ann: str, ben: str) -> None:
    """Write the same users and post in the formats of Firebase and of PocketBase."""
    users = [
        {"localId": ann, "email": "ann@example.com", "emailVerified": True, "salt": "c2FsdA=="},
        {"localId": ben, "email": "ben@example.com", "emailVerified": True, "disabled": False},
        {"localId": "eve", "email": "eve@example.com", "emailVerified": False},
        {"localId": "banned", "email": "ban@example.com", "emailVerified": True, "disabled": True},
        {"localId": "anonymous", "providerUserInfo": []},
    ]
    Path("users.json").write_text(json.dumps({"users": users}))
    posts = {ann: {"p1": {"author": ann, "text": "Hi"}}}
    Path("export.json").write_text(json.dumps({"posts": posts}))
    Path("pb_data").mkdir()
    with closing(sqlite3.connect("pb_data/data.db")) as database, database:
        database.execute("CREATE TABLE users (id TEXT, email TEXT, verified BOOLEAN)")
        insert = "INSERT INTO users VALUES (:localId, :email, :emailVerified)"
        database.executemany(insert, users[:3])
        database.execute("CREATE TABLE posts AS SELECT 'p1' id, ? author, 'Hi' text", [ann])
        database.execute("INSERT INTO posts VALUES ('p2', '', 'Without an author')")


@pytest.mark.parametrize("source", ["Firebase", "PocketBase"])
def test_the_programs_of_the_guide_convert_an_export(run_import: Import, source: str) -> None:
    expected = block(GUIDE, "text", "List the users")
    printed = block(GUIDE, "text", "Import the users")
    ann, ben = (line.split(",")[1] for line in expected.splitlines()[1:])
    write_exports(ann, ben)
    for heading in (f"Users of {source}", f"Data of {source}"):
        program = block(GUIDE, "python", heading)
        exec(program, {"__name__": "__main__"})
    assert Path("users.csv").read_text() == expected
    outcome = run_import(Path("users.csv").read_bytes())
    assert (outcome.out + outcome.err).endswith(printed)
    (entry,) = read_lines(Path("data.jsonl").read_bytes().splitlines())
    post = json.loads(line_of(entry))
    assert post["key"] == f"posts/account:{ann}/p1"
    assert json.loads(post["value"]) == {"author": f"account:{ann}", "text": "Hi"}


@pytest.mark.parametrize("source", ["Firebase", "PocketBase"])
def test_the_programs_can_bring_unverified_users_too(run_import: Import, source: str) -> None:
    write_exports("ann", "ben")
    program = block(GUIDE, "python", f"Users of {source}")
    exec(program.replace("UNVERIFIED = False", "UNVERIFIED = True"), {"__name__": "__main__"})
    assert "Created 3 accounts" in run_import(Path("users.csv").read_bytes()).err
    assert Browser("10.0.0.1").sign_in("eve@example.com")["user"] == "account:eve"

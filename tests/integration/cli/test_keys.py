"""The subcommands that use the Python client, run in this process against one real node."""

import io
import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from nuntwist.cli import keys, main
from nuntwist.client import Admin, Database, Invalid, connect
from tests.support.memory_nodes.fake_node import Outcome, Run, is_refused
from tests.support.memory_nodes.rules import QA
from tests.support.processes.command_line import CREDENTIALS, NUN_DB, url
from tests.support.processes.harness import LIMIT, PASSWORD, USER, Process, clean_environment


@pytest.fixture
def run(shared: Process, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Run:
    """Run ``nun-db`` with an empty database ``d``; ``typed`` is input from a terminal."""
    shared.admin("drop-db d", "create-db d tok")
    for name, value in {"NUN_URL": url(shared), "NUN_USER": USER, "NUN_PWD": PASSWORD}.items():
        monkeypatch.setenv(name, value)

    def begin(*words: str, piped: str = "", typed: str | None = None) -> Outcome:
        stdin = io.TextIOWrapper(io.BytesIO((typed or piped).encode()))
        monkeypatch.setattr(stdin, "isatty", lambda: typed is not None)
        monkeypatch.setattr(sys, "stdin", stdin)
        return Outcome(main(words), *capfd.readouterr())

    return begin


@pytest.fixture
def db(shared: Process, run: Run) -> Iterator[Database]:
    with connect(url(shared), "d", token="tok") as db:
        yield db


def lines(outcome: Outcome) -> list[Any]:
    return [json.loads(line) for line in outcome.out.splitlines()]


@pytest.mark.parametrize(
    "value", ['{"text":"fixed; really"}', "-5", "null", '"ä"', "[1.10000000000000000001]"]
)
def test_get_prints_exactly_the_value_that_set_stored(run: Run, value: str) -> None:
    assert run("set", "-d", "d", "q/1", value) == (0, "", "")
    assert run("get", "-d", "d", "-t", "tok", "q/1") == (0, f"{value}\n", "")


def test_standard_input_may_be_a_file_of_windows(run: Run) -> None:
    assert run("set", "-d", "d", "k", piped='\ufeff{\r\n  "a": 1\r\n}\r\n').status == 0
    assert run("set-token", "-d", "d", "--stdin", piped="\ufeffnew-token\r\n").status == 0
    assert run("get", "-d", "d", "-t", "new-token", "k").out == '{"a":1}\n'


def test_an_empty_input_does_not_replace_the_rules(run: Run) -> None:
    assert run("rules", "set", "-d", "d", "-", piped=f"\ufeff{QA}").status == 0
    is_refused(run("rules", "set", "-d", "d", "-"), "Standard input is empty")
    assert run("rules", "get", "-d", "d").out == QA


def test_set_reads_the_value_from_standard_input(run: Run) -> None:
    (written,) = lines(run("set", "-d", "d", "--json", "k", piped='{\n  "a": 1\n}\n'))
    assert lines(run("get", "-d", "d", "--json", "k")) == [{**written, "value": {"a": 1}}]


@pytest.mark.parametrize(
    ("words", "part"),
    [
        ("set -d d k hello", """'"hello"'"""),
        ("set -d d k", "not JSON"),
        ('set -d d k {"a":1,}', "not JSON: trailing comma in object (byte 7)."),
        ("publish -d d k {a:1}", """not JSON: expected '"' (byte 1)."""),
        ('call -d d f {"a":', "not JSON: input data was truncated."),
        ("set -d d --jsno 1", "No such option"),
        ("set -d d k\udcff 1", "not valid UTF-8"),
        ("set -d d a/../b 1", "segment"),
        ("get -d d k", "There is no key k."),
        ("get -d nope k", "There is no database nope."),
        ("get -d d -t wrong k", "check the token"),
        ("-p wrong dbs", "check NUN_USER and NUN_PWD"),
        ("drop-db -d nope --yes", "There is no database nope."),
        ("set-token -d nope", "There is no database nope."),
        ("set-token -d d --stdin", "Give the token of the database d"),
        ("-p tok set-token -d d", "check NUN_USER and NUN_PWD"),
        ("drop-db -d d", "needs --yes"),
        ("rm -d d *", "needs --yes"),
        ("-h http://127.0.0.1:1 status", "Cannot reach http://127.0.0.1:1"),
        ("-h nowhere ls -d d", "not the URL of a node"),
    ],
)
def test_a_failed_command_prints_one_sentence_and_writes_nothing(
    run: Run, words: str, part: str
) -> None:
    is_refused(run(*words.split()), part)
    assert run("ls", "-d", "d") == (0, "", "")


def test_status_names_the_node_that_refuses_the_password(run: Run, shared: Process) -> None:
    refusal = f"{url(shared)} refuses the login (Invalid token): check NUN_USER and NUN_PWD."
    is_refused(run("-p", "wrong", "status"), refusal)


def test_a_user_with_read_permission_can_get_but_not_set(run: Run, shared: Process) -> None:
    shared.admin("use-db d tok", "set k 1", "create-user ana pw", "set-permissions ana r =k")
    assert run("-u", "ana", "get", "-d", "d", "-t", "pw", "k").out == "1\n"
    is_refused(run("-u", "ana", "set", "-d", "d", "-t", "pw", "k", "2"), "denied")


def test_a_password_overrides_the_token_of_the_environment(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NUN_TOKEN", "wrong")
    is_refused(run("ls", "-d", "d"), "check the token")
    assert run("-p", PASSWORD, "ls", "-d", "d") == (0, "", "")


def test_importing_the_output_of_ls_restores_the_same_values(run: Run, shared: Process) -> None:
    values = ['"42"', "42", "null", '"null"', '""', '"<Empty>"', '"<hidden>"', r'"\"a\"\n\u202e"']
    values += ['{"id":1161380288898609914123,"a":[1.10,"x; y"]}', r'"{\"a\":1}"', "-0.0", "1E2"]
    for number, value in enumerate(values):
        assert run("set", "-d", "d", f"k{number:02}", value).status == 0
    shared.admin("use-db d tok", "set text 042", "set spaced [1, 2]")
    listed = run("ls", "-d", "d", "--json").out
    for options in (("--force", "-t", "tok"), ("--merge",)):
        assert run("import", "-d", "d", *options, "-", piped=listed).status == 0
        assert run("ls", "-d", "d", "--json").out == listed
    assert run("get", "-d", "d", "k08").out == f"{values[8]}\n"
    assert run("ls", "-d", "d", "--order-by", ".", "--equal", "").out == 'k04\t""\n'


def test_a_string_that_is_not_marked_as_json_is_imported_as_stored_text(run: Run) -> None:
    lines = '{"key":"a","value":"[1]"}\n{"key":"b","value":"[1]","json":true}\n'
    assert run("import", "-d", "d", "--merge", "-", piped=lines).status == 0
    assert run("ls", "-d", "d").out == 'a\t[1]\nb\t"[1]"\n'


def test_ls_prints_the_bytes_of_each_value_as_json(run: Run, shared: Process) -> None:
    shared.admin("use-db d tok", "set a [1, 2]", "set b/1 né")
    assert run("ls", "-d", "d", "--sizes").out == "a\t5\nb/1\t5\n"
    assert run("ls", "-d", "d", "--sizes", "--json", "a").out == '{"key":"a","size":5}\n'
    assert run("ls", "-d", "d", "--sizes", "--shallow").out == "a\t5\nb/\t(1 key)\n"
    is_refused(run("ls", "-d", "d", "--sizes", "--count"), "--sizes")


def test_a_key_after_two_dashes_may_look_like_an_option(run: Run) -> None:
    assert run("set", "-d", "d", "--", "--k", "-1e-3").status == 0
    assert run("get", "-d", "d", "--", "--k").out == "-1e-3\n"


def test_control_characters_in_keys_and_values_are_printed_escaped(
    run: Run, db: Database, shared: Process
) -> None:
    text = "\x1b[2J\x9b\x7f\u202e\U000e0041"
    db.set("k\u202e", text)
    for words in (("ls",), ("ls", "--json"), ("get", "k\u202e"), ("get", text)):
        outcome = run(*words, "-d", "d")
        printed = outcome.out + outcome.err
        assert "\\u202e" in printed
        assert printed.replace("\t", "").removesuffix("\n").isprintable()
    listed = {"key": "k\u202e", "value": text, "json": True}
    assert lines(run("ls", "-d", "d", "--json")) == [listed]


def test_ls_filters_by_fields(run: Run, db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keys, "BATCH_KEYS", 1)
    rows = [("a=b", 7), ("a=b", "7"), ("", 7), ("a=b", 7)]
    db.set_many({f"t/{n}": {"s": s, "by": {"id": by}, "due": -n} for n, (s, by) in enumerate(rows)})

    def listed(words: str) -> list[str]:
        return [one["key"] for one in lines(run("ls", "-d", "d", "--json", *words.split()))]

    assert listed("--where s=a=b --where by.id=7 --order-by due") == ["t/3", "t/0"]
    assert (listed('--where by.id="7"'), listed("--where s=")) == (["t/1"], ["t/2"])
    assert run("ls", "-d", "d", "--count", "--where", "by.id=7").out == "3\n"
    for wrong in ("s", "s=1 --where s=2"):
        assert "each field once" in run("ls", "-d", "d", "--where", *wrong.split()).err


def test_ls_refuses_a_filter_that_is_not_one_equality(run: Run, db: Database) -> None:
    db.set("k", {"n": 7, "tag": "<b>", "text": "a,b=c", "pair": "you and me"})
    for wrong in ("n>=7", "n<=7", "n>6", "n!=1", "n==7", "n=>7", "n >= 7", "tag~=b"):
        assert "--order-by n --from 7" in run("ls", "-d", "d", "--where", wrong).err
    for wrong in ("n=7,tag=b", "n=7 AND m>1", "n=7||n=8", "n=7 m=1", "n=7&m=1", "tag='b'"):
        assert "repeat the option" in run("ls", "-d", "d", "--where", wrong).err
    for right in ("n = 7", 'tag="<b>"', 'text="a,b=c"', "pair=you and me"):
        assert run("ls", "-d", "d", "--count", "--where", right).out == "1\n"


def test_rm_takes_a_name_with_an_inner_star_only_as_an_existing_key(run: Run, db: Database) -> None:
    db.set("user:*:name", 1)
    assert run("rm", "-d", "d", "user:*:name").err == ""
    assert "only at its end" in run("rm", "-d", "d", "user:*:name").err


@pytest.mark.parametrize(
    ("given", "suggested"),
    [
        ("posts", "posts/*"),
        ("posts/{id}", "posts/*"),
        ("posts/{id}*", "posts/*"),
        ("rooms/${room}/posts/*", "rooms/*"),
    ],
)
def test_an_empty_listing_suggests_a_pattern(run: Run, given: str, suggested: str) -> None:
    outcome = run("ls", "-d", "d", given)
    assert outcome[:2] == (0, "")
    assert outcome.err.endswith(f"as in '{suggested}'.\n")


def test_ls_pages_through_a_query(run: Run, db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keys, "BATCH_KEYS", 2)
    db.set_many({"a": 1, **{f"q/{n}": {"votes": 9 - n} for n in range(6)}, "z": "x"})

    def listed(words: str) -> list[str]:
        return [one["key"] for one in lines(run("ls", "-d", "d", "--json", *words.split()))]

    assert listed("") == ["a", *(f"q/{n}" for n in range(6)), "z"]
    assert listed("q/* --order-by votes --from 5 --to 7") == ["q/4", "q/3", "q/2"]
    assert listed("--order-by . --equal x") == ["z"]
    first = run("ls", "-d", "d", "--limit", "3")
    assert (first.out.count("\n"), first.err) == (3, "More keys follow: --after q/1\n")
    assert listed("--after q/1 --limit 1") == ["q/2"]
    assert run("ls", "-d", "d", "--shallow", "--reverse").out == 'z\t"x"\nq/\t(6 keys)\na\t1\n'
    assert run("ls", "-d", "d", "--count", "q/*").out == "6\n"


def test_removing_a_pattern_or_a_database_asks_for_confirmation(run: Run, db: Database) -> None:
    db.set_many({"q/1": 1, "q/2": 2, "k": 3, "stays": 4})
    assert run("rm", "-d", "d", "k") == (0, "", "")
    declined = run("rm", "-d", "d", "q/*", typed="\n")
    assert declined == (1, "", "Remove 2 keys of q/* from d? [y/N] Nothing was removed.\n")
    assert run("rm", "-d", "d", "q/*", typed="y\n").out == "Removed 2 keys.\n"
    assert run("drop-db", "-d", "d", typed="no\n").status == 1
    assert db.query("*") == {"stays": 4}
    assert "\nd " in run("dbs").out
    assert run("drop-db", "-d", "d", "--yes") == (0, "Dropped the database d.\n", "")
    assert "d" not in [one["name"] for one in lines(run("dbs", "--json"))]


def test_dbs_counts_the_keys_that_ls_lists(run: Run, db: Database) -> None:
    db.set_many({"a": 1, "b": 2})
    counts = {listed["name"]: listed["keys"] for listed in lines(run("dbs", "--json"))}
    assert counts["d"] == len(lines(run("ls", "-d", "d", "--json"))) == 2


def test_dropping_says_that_uploads_stay(run: Run, db: Database, tmp_path: Path) -> None:
    rules = tmp_path / "rules.toml"
    rules.write_text('[keys."photos/{id}"]\nread = "anyone"\nfile = {}')
    assert run("rules", "set", "-d", "d", str(rules)).status == 0
    assert "files purge -d d" in run("drop-db", "-d", "d", "--yes").err


def test_accounts_do_not_replace_anonymous_users_in_one_step(
    run: Run, db: Database, shared: Process, tmp_path: Path
) -> None:
    anonymous, accounts = 'auth.anonymous = "10/hour"\n', "[auth.accounts]\n"
    rules = tmp_path / "rules.toml"
    store = ("rules", "set", "-d", "d", str(rules))
    apply = ("apply", "-d", "d", str(tmp_path))
    # The database is still empty.
    for text in (anonymous, accounts, anonymous):
        rules.write_text(text)
        assert run(*store).status == 0
    db.set("notes/1", "milk")
    rules.write_text(accounts)
    for command in (store, apply, (*apply, "--check")):
        outcome = run(*command)
        assert (outcome.status, "keep auth.anonymous for now" in outcome.err) == (1, True)
    admin = Admin(url(shared), USER, PASSWORD)
    with pytest.raises(Invalid, match="Move the keys of anonymous users"):
        admin.set_rules("d", accounts)
    assert admin.get_rules("d") == anonymous
    for text in (anonymous + accounts, accounts):
        rules.write_text(text)
        outcome = run(*apply)
        assert (outcome.status, outcome.err) == (0, "")


def test_publish_reaches_a_listener(run: Run, db: Database) -> None:
    with db.listen("chat") as received:
        assert run("publish", "-d", "d", "chat", '"a;b"') == (0, "", "")
        assert received.next(LIMIT).value == "a;b"


def test_status_names_the_node_that_is_unreachable(run: Run, shared: Process) -> None:
    outcome = run("-h", f"http://127.0.0.1:1,{url(shared)}", "status", "--json")
    assert (outcome.status, [row["role"] for row in lines(outcome)]) == (1, ["primary"])
    assert outcome.err.startswith("Cannot reach http://127.0.0.1:1")


def test_create_db_on_a_terminal_prints_a_working_command_to_connect(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    created = run("create-db", "-d", "plain", "-t", "t")
    assert created.out.startswith("Created the database plain. To connect:\n")
    assert run(*created.out.splitlines()[1].partition("nun-db")[2].split()) == (0, "", "")
    assert run("create-db", "-d", "plain", "-t", "t").out.startswith("The database plain exists.")
    is_refused(run("create-db", "-d", "plain", "-t", "other"), "already exists")


def test_create_db_with_rules_can_be_repeated_with_the_same_rules(run: Run) -> None:
    create = ("create-db", "-d", "ruled", "-t", "t", "--rules", "-")
    assert run(*create, piped=QA).status == 0
    assert run(*create, piped=QA) == (0, 'Response "valid auth\\n;database already exists"\n', "")
    is_refused(run(*create, piped="# other"), "without these rules")
    assert run("rules", "get", "-d", "ruled").out == QA


def test_ls_takes_one_key_unless_it_has_the_options_of_a_query(run: Run) -> None:
    run("set", "-d", "d", "posts/1", '"a"')
    assert run("ls", "-d", "d", "posts/1") == (0, 'posts/1\t"a"\n', "")
    assert lines(run("ls", "-d", "d", "--json", "posts/1")) == [{"key": "posts/1", "value": "a"}]
    for words in (("posts", "--count"), ("posts", "--limit", "5"), ("posts/",)):
        is_refused(run("ls", "-d", "d", *words), "posts/*")


def test_shell_completion_offers_subcommands_and_options(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "_NUN_DB_COMPLETE=zsh_complete" in run("completion", "zsh").out
    monkeypatch.setenv("_NUN_DB_COMPLETE", "bash_complete")
    for words, found in (("nun-db wa", "watch"), ("nun-db ls --or", "--order-by")):
        monkeypatch.setenv("COMP_WORDS", words)
        monkeypatch.setenv("COMP_CWORD", str(words.count(" ")))
        assert run().out == f"plain,{found}\n"


def test_watch_exits_quietly_when_its_output_pipe_is_closed(shared: Process, db: Database) -> None:
    db.set("k", 1)
    command = [*NUN_DB, *CREDENTIALS, "-h", url(shared), "watch", "-d", "d"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, env=clean_environment(), stdout=pipe, stderr=pipe) as child:
        assert child.stdout is not None
        assert child.stderr is not None
        try:
            assert child.stdout.readline() == b"k\t1\n"
            db.remove("k")
            assert child.stdout.readline() == b"k\t(removed)\n"
            child.stdout.close()
            assert (child.wait(LIMIT), child.stderr.read()) == (0, b"")
        finally:
            child.kill()


def test_set_token_takes_a_chosen_token_and_does_not_print_it(run: Run) -> None:
    command = ("set-token", "-d", "d", "--stdin")
    assert "one word" in run(*command, piped="two words").err
    outcome = run(*command, piped="hush\n")
    assert outcome[:2] == (0, "")
    assert "hush" not in outcome.err
    assert run("ls", "-d", "d", "-t", "hush")[0] == 0


def test_rules_can_be_set_checked_and_removed(run: Run, db: Database) -> None:
    db.set("questions/1", {"text": 5})
    first = run("rules", "set", "-d", "d", "-", piped=QA).out
    assert "1 stored value;" in first
    assert "  questions/1: " in first
    assert "set-token" not in run("rules", "set", "-d", "d", "-", piped=QA).out
    assert run("rules", "set", "-d", "d", "-", piped="[wrong]")[:2] == (1, "")
    untyped = run("rules", "set", "-d", "d", "-", piped="[keys.a]\nschema.maximum = 1")
    assert "line 2: [keys.a] schema" in untyped.err
    assert run("rules", "get", "-d", "d") == (0, QA, "")
    check = ("rules", "check", "-d", "d", "--as", "anon:1")
    allowed = 'Allowed by [keys."questions/{id}"] create = "anyone"\n'
    assert run(*check, "create", "questions/2", '{"text":"a"}') == (0, allowed, "")
    assert run(*check, "create", "questions/2", "-5")[0] == 1
    assert run(*check, "--claims", '{"a":1}', "create", "questions/2") == (0, allowed, "")
    assert run(*check, "delete", "questions/1")[0] == 1
    assert run(*check, "--role", "moderator", "delete", "questions/1")[0] == 0
    advice = first.partition("  nun-db ")[2].splitlines()[0]
    (token,) = run(*advice.split()).out.splitlines()
    assert run("ls", "-d", "d", "-t", "tok")[0] == 1
    assert run("ls", "-d", "d", "-t", token)[0] == 0
    assert run("rules", "rm", "-d", "d")[0] == 0
    assert run("rules", "get", "-d", "d") == (1, "", "The database d has no rules.\n")


def test_rules_given_to_create_db_survive_an_export_and_an_import(run: Run, tmp_path: Path) -> None:
    create = ("create-db", "-d", "d", "--rules", "-")
    assert run(*create, piped=QA)[:2] == (1, "")
    assert run("rules", "get", "-d", "d")[0] == 1
    run("drop-db", "-d", "d", "--yes")
    assert run(*create, piped="[wrong]")[:2] == (1, "")
    assert "d" not in [one["name"] for one in lines(run("dbs", "--json"))]
    response, token = run(*create, piped=QA).out.splitlines()
    assert response == r'Response "valid auth\n;create-db success\n"'
    assert run("ls", "-d", "d", "-t", token.removeprefix("Token "))[0] == 0
    file = str(tmp_path / "d.jsonl")
    assert run("export", "-d", "d", "--all", file)[0] == 0
    run("drop-db", "-d", "d", "--yes")
    assert run("import", "-d", "d", file)[::2] == (0, "")
    assert run("rules", "get", "-d", "d") == (0, QA, "")

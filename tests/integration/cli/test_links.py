"""``nun-db link`` and ``nun-db conflicts``, run in this process against two real nodes."""

import io
import json
import sys
from collections.abc import Iterator

import pytest

from nuntwist.cli import links, main
from nuntwist.client import Admin, connect
from tests.support.memory_nodes.fake_node import Outcome, Run, is_refused
from tests.support.processes.command_line import url
from tests.support.processes.harness import LIMIT, PASSWORD, USER, Process, wait_until

PATIENT = ("--wait", str(LIMIT))


@pytest.fixture(scope="module")
def other(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    with Process(tmp_path_factory.mktemp("other")) as node:
        yield node


@pytest.fixture
def run(
    shared: Process,
    other: Process,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
) -> Run:
    """Run ``nun-db`` at the site ``shared``.

    Both sites have an empty database ``d``. The site ``other`` also has a user for the link.
    """
    for node in (shared, other):
        node.admin("drop-db d", "create-db d tok")
    Admin(url(other), USER, PASSWORD).create_user("d", "ship", "secret", "s *")
    for name, value in {"NUN_URL": url(shared), "NUN_USER": USER, "NUN_PWD": PASSWORD}.items():
        monkeypatch.setenv(name, value)

    def begin(*words: str, piped: bytes = b"secret\n", is_terminal: bool = False) -> Outcome:
        stdin = io.TextIOWrapper(io.BytesIO(piped))
        monkeypatch.setattr(stdin, "isatty", lambda: is_terminal)
        monkeypatch.setattr(sys, "stdin", stdin)
        return Outcome(main([*words, "-d", "d"]), *capfd.readouterr())

    return begin


def test_a_link_is_added_shown_and_removed(run: Run, other: Process) -> None:
    added = json.loads(run("link", "add", url(other), "ship", "--json", *PATIENT).out)
    assert (added["name"], added["connected"], added["problem"]) == (url(other), True, None)
    assert json.loads(run("link", "status", "--json").out).keys() == added.keys()
    row = run("link", "status").out.splitlines()[1]
    assert row.split()[:4] == [url(other), "out", "ship", "yes"]
    removed = json.loads(run("link", "rm", url(other), "--json").out)
    assert removed == {"name": url(other), "removed": True}
    assert run("link", "status", "--json") == (0, "", "")
    is_refused(run("link", "rm", url(other)), "link")


def test_a_refused_link_reports_the_reason_and_can_be_added_with_another_token(
    run: Run, other: Process, monkeypatch: pytest.MonkeyPatch
) -> None:
    def add_wrong(seconds: str) -> Outcome:
        return run("link", "add", url(other), "ship", "--wait", seconds, piped=b"wrong")

    is_refused(add_wrong("0"), "The link is stored, but has not connected")
    wait_until(lambda: "token" in add_wrong("1").err, "the reason")
    assert "token" in run("link", "status").out
    monkeypatch.setattr(links.getpass, "getpass", lambda prompt: "secret")
    typed = run("link", "add", url(other), "ship", *PATIENT, piped=b"", is_terminal=True)
    assert typed == (0, f"Linked d to {url(other)}.\n", "")
    # The link is connected with the correct token. Adding it again with a wrong token must fail,
    # instead of taking that earlier connection as proof of success.
    is_refused(add_wrong("0"), "has not connected")


@pytest.mark.parametrize(
    ("address", "piped", "part"),
    [
        ("ws://127.0.0.1:1", b"\n", "on standard input"),
        ("ws://127.0.0.1:1", b"\xff", "UTF-8"),
        ("ws://127.0.0.1:1", b"two words", "one word"),
        ("there", b"secret", "URL"),
    ],
)
def test_bad_input_adds_no_link(run: Run, address: str, piped: bytes, part: str) -> None:
    is_refused(run("link", "add", address, "ship", piped=piped), part)
    assert run("link", "status", "--json").out == ""


def test_removing_all_links_needs_confirmation(run: Run) -> None:
    run("link", "add", "ws://127.0.0.1:1", "ship", "--wait", "0")
    is_refused(run("link", "rm", "all"), "needs --yes")
    assert run("link", "rm", "all", piped=b"n\n", is_terminal=True).status == 1
    assert run("link", "status", "--json").out != ""
    assert run("link", "rm", "all", piped=b"y\n", is_terminal=True).status == 0
    assert run("link", "status", "--json").out == ""


def test_conflicts_are_all_listed_when_they_exceed_one_batch(
    run: Run, shared: Process, other: Process
) -> None:
    keys = [f"k;{number:03}" for number in range(101)]
    with (
        connect(url(shared), "d", token="tok") as here,
        connect(url(other), "d", token="tok") as there,
    ):
        there.set("first", 1)
        run("link", "add", url(other), "ship", *PATIENT)
        wait_until(lambda: here.get("first"), "the first sync")
        run("link", "rm", url(other))
        for db, value in ((here, "old"), (there, "\u202enew")):
            for key in keys:
                db.set(key, value)
        run("link", "add", url(other), "ship", *PATIENT)
        wait_until(lambda: "has 101 conflicts" in run("link", "status").out, "the conflicts")

        listed = [json.loads(line) for line in run("conflicts", "--json").out.splitlines()]
        assert [one["key"] for one in listed] == keys
        here.set(keys[0], "decided", if_version=listed[0]["version"])
    key, winner, loser, *rest = run("conflicts").out.splitlines()
    assert (key, len(rest)) == (keys[1], 99 * 3)
    assert winner.endswith('other site  "\\u202enew"')
    assert loser.endswith('this site   "old"')

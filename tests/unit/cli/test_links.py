"""``nun-db link`` and ``conflicts``, on in-memory sites."""

import io
import json
from collections.abc import Callable
from types import SimpleNamespace

import pytest

from nuntwist.cli import links, main
from nuntwist.client import blocking
from nuntwist.testing import PASSWORD, USER
from tests.support.memory_nodes.fake_node import Outcome
from tests.support.memory_nodes.memory_client import MemoryDriver
from tests.support.memory_sets.sites import World

Run = Callable[..., Outcome]


@pytest.fixture
def world() -> World:
    world = World()
    world.site("main")
    world.site("ship")
    return world


@pytest.fixture
def run(world: World, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Run:
    """Run a command line on the site "ship". Its sleeps advance the clock of the sites."""
    node = world.sites["ship"].node
    monkeypatch.setattr(blocking, "_Driver", lambda settings: MemoryDriver(node, settings))
    monkeypatch.setattr(
        links, "time", SimpleNamespace(monotonic=world.clock.seconds, sleep=world.run)
    )
    monkeypatch.setenv("NUN_USER", USER)
    monkeypatch.setenv("NUN_PWD", PASSWORD)

    def begin(line: str, given: bytes = b"secret\n") -> Outcome:
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(given)))
        return Outcome(main([*line.split(), "-d", "shop"]), *capfd.readouterr())

    return begin


def test_a_link_is_added_shown_and_removed(run: Run) -> None:
    assert run("link add ws://main peer") == (0, "Linked shop to ws://main.\n", "")
    assert run("link status").out.splitlines()[1].split()[:4] == ["ws://main", "out", "peer", "yes"]
    assert json.loads(run("link status --json").out)["connected"] is True
    assert run("link rm ws://main").out == "Removed the link ws://main of shop.\n"
    assert run("link status --json").out == ""
    assert "needs --yes" in run("link rm all").err
    assert json.loads(run("link rm all --yes --json").out) == {"name": "all", "removed": True}


def test_a_token_may_come_from_a_file_of_windows(run: Run) -> None:
    assert run("link add ws://main peer", b"\xef\xbb\xbfsecret\r\n").status == 0


@pytest.mark.parametrize(
    ("given", "words"),
    [
        (b"wrong\n", "The link is stored, but has not connected: the login as peer was refused"),
        (b"\n", "Give the token of peer"),
        (b"\xff\n", "Standard input is not UTF-8 text"),
    ],
)
def test_a_link_that_does_not_connect_says_why(run: Run, given: bytes, words: str) -> None:
    outcome = run("link add ws://main peer --wait 1", given)
    assert (outcome.status, outcome.out) == (1, "")
    assert words in outcome.err


def test_conflicts_lists_more_entries_than_fit_in_one_response(run: Run, world: World) -> None:
    run("link add ws://main peer")
    world.cut(world.sites["ship"])
    for site in world.sites.values():
        site.admin.ask("\n".join(f"set k{number:03} {site.name}" for number in range(120)))
        world.run()
    world.heal()
    assert "has 120 conflicts" in run("link status").out
    assert len(run("conflicts --json").out.splitlines()) == 120
    key, winner, loser, *_ = run("conflicts").out.splitlines()
    assert key == "k000"
    assert winner.startswith("  winner  2026-01-01T")
    assert (winner.split()[2:], loser.split()[2:]) == (
        ["this", "site", '"ship"'],
        ["other", "site", '"main"'],
    )


def test_the_numbers_of_a_conflict_keep_their_digits(run: Run, world: World) -> None:
    run("link add ws://main peer")
    world.cut(world.sites["ship"])
    for digit, site in enumerate(world.sites.values()):
        site.admin.ask(f"set k [12345678901234567.8{digit}]")
        world.run()
    world.heal()
    for printed in (run("conflicts").out, run("conflicts --json").out):
        assert "[12345678901234567.80]" in printed
        assert "[12345678901234567.81]" in printed


def test_a_long_token_is_not_cut_short(run: Run) -> None:
    assert (
        "Standard input has over 65,536 bytes"
        in run("link add ws://main peer", bytes(links.MAX_TOKEN + 1)).err
    )


def test_the_status_says_that_the_clocks_differ(run: Run, world: World) -> None:
    run("link add ws://main peer")
    assert "clock" not in run("link status").out
    world.sites["main"].skew = 90.0
    world.run(15.0)
    assert "The clock of ws://main is 90 s ahead of this site's" in run("link status").out

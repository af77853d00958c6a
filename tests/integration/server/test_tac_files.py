"""The examples in ``tac/`` run under twistd, with only their ports changed."""

import re
import runpy
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from nuntwist.errors import ConfigError
from tests.support.processes.harness import LIMIT, ROOT, TWISTD, local_login, post, wait_until
from tests.support.processes.launcher import Launcher, clean_environment
from tests.support.processes.ports import free_ports

PORT = re.compile(r"(?<=:)[0-9]{4}\b")


@contextmanager
def running(name: str, directory: Path, nodes: int = 1) -> Iterator[dict[int, tuple[str, int]]]:
    """Run a .tac file, and yield the real address for each port that the file names."""
    text = (ROOT / "tac" / name).read_text()
    named = {int(port) for port in PORT.findall(text)}
    ports = dict(zip(named, free_ports(len(named)), strict=True))
    (directory / name).write_text(PORT.sub(lambda found: str(ports[int(found[0])]), text))
    process = Launcher(directory)
    process.spawn([*TWISTD, "-ny", name], clean_environment(POLL_TOKEN="poll-token"))
    try:
        process.wait_for_start(lambda: process.log.count("is ready") == nodes)
        yield {port: ("127.0.0.1", free) for port, free in ports.items()}
    finally:
        process.send_signal(signal.SIGTERM)
        process.wait()
    assert "Traceback" not in process.log, process.log
    assert len(re.findall(r"[]:] stopped$", process.log, re.MULTILINE)) == nodes


@pytest.mark.smoke
def test_the_validator_example_refuses_bad_cards_and_adds_the_author(tmp_path: Path) -> None:
    with running("validator.tac", tmp_path) as at:
        user = "create-user ana p;set-permissions ana rw *"
        post(at[3013], f"{local_login()};create-db board t;use-db board t;{user}")
        assert "a card needs a text" in post(at[3013], "use-db board t;set cards/1 {}")
        response = post(at[3013], 'use-db board ana p;set cards/1 {"text":"tea"};get cards/1')
        assert 'value {"text":"tea","author":"ana"}' in response


def test_the_web_example_counts_votes_and_keeps_them_across_a_restart(tmp_path: Path) -> None:
    def ask(method: str, path: str) -> bytes:
        try:
            with urlopen(
                Request(f"http://127.0.0.1:{at[8080][1]}{path}", method=method), None, LIMIT
            ) as response:
                return bytes(response.read())
        except HTTPError as error:
            with error:
                return b"%d" % error.code

    for before in (0, 1):
        with running("web.tac", tmp_path) as at:
            wait_until(lambda: ask("GET", "/tea") != b"503", "the database")
            assert ask("GET", "/tea") == b"%d\n" % before
            assert ask("POST", "/tea") == b"%d\n" % (before + 1)
            assert ask("POST", "/tea*") == b"400"
            assert f"value {before + 1}" in post(at[3013], "use-db poll poll-token;get votes/tea")


def test_the_replica_set_example_replicates_a_write_to_three_nodes(tmp_path: Path) -> None:
    with running("replica_set.tac", tmp_path, nodes=3) as at:

        def has(port: int, commands: str, expected: str, count: int = 1) -> None:
            commands = f"{local_login()};{commands}"
            wait_until(lambda: post(at[port], commands).count(expected) == count, expected)

        has(3013, "cluster-state json", '"member": true', 3)
        has(3023, "create-db d t;use-db d t;set k 1;get k", "value 1")
        for port in (3013, 3033):
            has(port, "use-db d t;get k", "value 1")


@pytest.mark.parametrize("name", ["validator.tac", "web.tac", "replica_set.tac"])
def test_a_tac_file_reads_the_environment(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NUN_DURABILITY", "stone")
    with pytest.raises(ConfigError, match="NUN_DURABILITY"):
        runpy.run_path(str(ROOT / "tac" / name))

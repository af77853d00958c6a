"""The plugins of docs/reference/plugins.md and examples/backends/short, run in real nodes."""

import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from twisted.internet import reactor

from nuntwist.cluster.shared_log.kinds import open_engine
from nuntwist.errors import StartError
from nuntwist.interfaces import Engine
from nuntwist.testing.conformance.shared_log import SharedLogConformance
from tests.support.documents import block, install_plugin
from tests.support.processes.harness import (
    OK,
    ROOT,
    Process,
    no_trace_of_trouble,
    run_to_end,
    wait_until,
)
from tests.support.processes.replica_set import Nodes
from twisted import plugins as twisted_plugins


@pytest.mark.smoke
def test_the_command_validator_and_listener_plugins_work_together(tmp_path: Path) -> None:
    for name in ("lists", "cards", "titles"):
        install_plugin(f"{name}_plugin.py", tmp_path)
    variables = {"PYTHONPATH": f"{ROOT}:{tmp_path}", "NUN_PLUGINS": "lists,cards,titles"}
    with Process(tmp_path / "node", variables=variables) as node:
        node.create("board")
        node.admin("use-db board tok", "create-user ana p", "set-permissions ana rwx *")
        with node.select("board") as other, node.select("board", "ana p") as ana:

            def titles_are(text: bytes) -> None:
                wait_until(lambda: ana.ask("get titles")[0] == b"value %b\n" % text, "the titles")

            assert ana.ask("append todo buy tea") == [b"value 1\n", OK]
            assert ana.ask("append cards/1 x") == [b"error a card is an object \n"]
            assert ana.ask('set cards/1 {"text":"tea"}') == [OK]
            assert ana.ask("append cards/1 x") == [b"error the key holds no list \n"]
            assert other.ask("remove cards/1") == [b"error only its author may change a card \n"]
            titles_are(b'{"cards/1":"tea"}')
            assert ana.ask("remove cards/1") == [OK]
            titles_are(b"{}")
        assert node.stop() == 0
        no_trace_of_trouble(node.log)


@pytest.mark.smoke
def test_a_node_stores_snapshots_through_a_storage_plugin_and_restores_from_them(
    tmp_path: Path,
) -> None:
    package, saved = tmp_path / "package", tmp_path / "kept"
    install_plugin("other_disk_plugin.py", package)
    variables = {
        "PYTHONPATH": f"{ROOT}:{package}",
        "NUN_STORAGE_STRATEGY": "other-disk",
        "OTHER_DISK": str(saved),
    }
    node = Process(tmp_path / "node", variables=variables)
    with node:
        node.create("d")
        with node.select("d") as client:
            assert client.ask("set k kept") == [OK]
        node.stop()
        no_trace_of_trouble(node.log)
        assert list(saved.glob("*.manifest"))
        assert not list(node.data.glob("*.manifest"))
        shutil.rmtree(node.data)
        node.start()
        with node.select("d") as client:
            assert client.ask("get k") == [b"value kept\n", OK]
        no_trace_of_trouble(node.log)
    status, _, output = run_to_end(cwd=tmp_path, NUN_DBS_DIR=str(node.data))
    assert status == 1
    assert "NUN_STORAGE_STRATEGY is disk" in output
    assert "set it to other-disk again" in output
    elsewhere = {**variables, "OTHER_DISK": str(tmp_path / "typo"), "NUN_DBS_DIR": str(node.data)}
    assert "The storage other-disk is empty" in run_to_end(cwd=tmp_path, **elsewhere)[2]
    del variables["OTHER_DISK"]
    status, _, output = run_to_end(cwd=tmp_path, **variables)
    assert status == 1
    assert "Set OTHER_DISK to the directory of the snapshots." in output


def test_an_election_plugin_decides_which_nodes_may_become_primary(tmp_path: Path) -> None:
    """The third node may never be the primary, but its vote helps to elect one of the others."""
    package = tmp_path / "package"
    install_plugin("main_site_plugin.py", package)
    with Nodes(tmp_path, PYTHONPATH=f"{ROOT}:{package}", NUN_ELECTION="main-site") as nodes:
        for process in nodes.processes:
            process.variables["MAIN_SITE"] = ",".join(nodes.addresses[:2])
        # Start the ineligible node first, so that the default election would prefer it.
        nodes.start(2)
        nodes.start(0)
        nodes.start(1)
        nodes.wait_until_formed()
        first = nodes.primary()
        assert first in (0, 1)
        nodes.kill(first)
        wait_until(lambda: nodes.primaries() == [1 - first], "the other one of the site")
        nodes.kill(1 - first)
        time.sleep(2.5)
        assert nodes.primaries() == []
        allowed = ["cannot be reached", "closed the", "no majority"]
        no_trace_of_trouble(nodes.processes[2].log, allowed=allowed)


def test_an_unknown_or_misconfigured_election_fails_the_start(tmp_path: Path) -> None:
    package = tmp_path / "package"
    install_plugin("main_site_plugin.py", package)
    variables = {"NUN_ELECTION": "main-site", "NUN_REPLICATE_ADDR": "127.0.0.1:1"}
    status, _, output = run_to_end(
        cwd=tmp_path, PYTHONPATH=f"{ROOT}:{package}", **variables, NUN_TCP_ADDR="127.0.0.1:0"
    )
    assert status == 1
    assert "Set MAIN_SITE to the addresses of the nodes that may be primary." in output
    variables["NUN_ELECTION"] = "dice"
    status, _, output = run_to_end(cwd=tmp_path, **variables, NUN_TCP_ADDR="127.0.0.1:0")
    assert status == 1
    assert "There is no election 'dice', which NUN_ELECTION asks for; there are: bully" in output


class TestAnEngineThatIsAPlugin(SharedLogConformance):
    reactor = reactor

    @pytest.fixture(autouse=True)
    def _installed(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
        install_plugin("sqlite_plugin.py", tmp_path)
        monkeypatch.setattr(twisted_plugins, "__path__", [str(tmp_path / "twisted" / "plugins")])
        self.url = f"sqlite://{tmp_path}/log.db"
        # Make Twisted write its plugin cache now, instead of from several threads of a test.
        self.open("first").close()
        yield
        del sys.modules["twisted.plugins.sqlite_plugin"]

    def open(self, set_name: str) -> Engine:
        return open_engine(self.url, set_name, reactor)

    def test_the_error_for_an_unknown_scheme_lists_the_known_ones(self) -> None:
        with pytest.raises(StartError, match=r"no engine 'other'.*postgresql.*sqlite"):
            open_engine("other://host", "set", reactor)


def test_the_log_plugin_refuses_writes_once_its_file_exists(tmp_path: Path) -> None:
    install_plugin("read_only_plugin.py", tmp_path)
    variables = {"PYTHONPATH": f"{ROOT}:{tmp_path}", "NUN_OPLOG_STRATEGY": "read-only"}
    with Process(tmp_path / "node", variables=variables) as node:
        node.create("d")
        (node.directory / "read-only").touch()
        wait_until(lambda: "read-only exists" in node.post("use-db d tok;set k 1"), "a refusal")
        assert node.stop() == 0


def test_the_test_of_a_storage_passes(tmp_path: Path) -> None:
    code = block(ROOT / "docs/reference/plugins.md", "python", "Conformance suites")
    (tmp_path / "test_storage.py").write_text(code)
    subprocess.run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, check=True, timeout=120)

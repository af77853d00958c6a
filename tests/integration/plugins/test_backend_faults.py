"""Storages and logs of plugins in a real node: with workers, with mistakes, and when they hang."""

import json
from pathlib import Path

import pytest

from tests.support.processes.harness import ROOT, Process, run_to_end, wait_until

PLUGINS = """
import os, threading
from twisted.plugin import IPlugin
from zope.interface import implementer
from nuntwist.interfaces import IElectionKind, IOplogKind, ISharedLogKind, IStorageKind
from nuntwist.core.operations import hanging_calls
from nuntwist.plugins import DiskFiles, DiskStorage, FileOplog

hanging_calls.HANG_SECONDS = 1.0

@implementer(IPlugin, IElectionKind, IOplogKind, ISharedLogKind, IStorageKind)
class Kind:
    def __init__(self, make):
        self.name = make.__name__
        self.make = self.open = make

@Kind
def empty(*arguments):
    return object()

@Kind
def stuck_storage(setup):
    return DiskStorage(setup.files, lambda *call: setup.in_thread(threading.Event().wait))

@Kind
def stuck_log(setup):
    log = setup.built_in()
    log.sync = lambda: setup.in_thread(threading.Event().wait)
    return log

@Kind
def elsewhere(setup):
    files = DiskFiles(os.path.join(setup.config.dbs_dir, f"worker-{setup.is_worker}"))
    return Elsewhere(files, setup.node_id, setup.in_thread)

class Elsewhere(FileOplog):
    file_names = frozenset()

@Kind
def same(setup):
    return setup.built_in()
"""


@pytest.fixture
def path(tmp_path: Path) -> str:
    """The PYTHONPATH with the plugins."""
    (tmp_path / "twisted/plugins").mkdir(parents=True)
    (tmp_path / "twisted/plugins/faulty_plugin.py").write_text(PLUGINS)
    return f"{ROOT}:{tmp_path}"


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("settings", "sentence"),
    [
        ({"NUN_STORAGE_STRATEGY": "empty"}, "The storage empty lacks these attributes: begin,"),
        ({"NUN_OPLOG_STRATEGY": "empty"}, "The log empty lacks these attributes: append,"),
        ({"NUN_OPLOG_STRATEGY": "typo"}, "There is no log 'typo', which NUN_OPLOG_STRATEGY"),
        ({"NUN_OPLOG": "empty://"}, "The engine empty must return an Engine"),
        (
            {"NUN_ELECTION": "empty", "NUN_REPLICATE_ADDR": "127.0.0.1:1"},
            "The election empty lacks these attributes: confirm,",
        ),
    ],
)
def test_a_mistake_stops_the_start(
    tmp_path: Path, path: str, settings: dict[str, str], sentence: str
) -> None:
    status, _, output = run_to_end(
        cwd=tmp_path, PYTHONPATH=path, NUN_EXTERNAL_ADDR="127.0.0.1:2", **settings
    )
    assert (status, sentence in output, "Traceback" in output) == (1, True, False), output


@pytest.mark.parametrize(
    ("setting", "name", "call"),
    [
        ("NUN_STORAGE_STRATEGY", "stuck_storage", "commit() of the storage stuck_storage"),
        ("NUN_OPLOG_STRATEGY", "stuck_log", "sync() of the log stuck_log"),
    ],
)
def test_a_stuck_thread_does_not_prevent_the_stop(
    tmp_path: Path, path: str, setting: str, name: str, call: str
) -> None:
    with Process(tmp_path / "node", variables={"PYTHONPATH": path, setting: name}) as node:
        node.create("d")
        node.post("use-db d tok;set k kept")
        assert node.stop() == 0
        assert f"the node stops without waiting for {call}" in node.log
        assert "Traceback" not in node.log
        hard_state = json.loads((node.data / "node.json").read_text())["kept"]["hard_state"]
        assert hard_state["clean"] == (name != "stuck_log")
        assert "value kept" in node.start().post("use-db d tok;get k")


def test_workers_use_the_log_of_a_plugin(tmp_path: Path, path: str) -> None:
    variables = {"PYTHONPATH": path, "NUN_OPLOG_STRATEGY": "elsewhere", "NUN_WORKERS": "2"}
    with Process(tmp_path / "node", variables=variables) as node:
        node.create("d")

        def has_logged(folder: str) -> bool:
            node.post("use-db d tok;set k logged")
            segments = node.data.rglob(f"{folder}/oplog-*")
            return any(b"logged" in segment.read_bytes() for segment in segments)

        wait_until(lambda: has_logged("worker-False") and has_logged("worker-True"), "both logs")


def test_the_log_can_be_changed_only_for_one_with_its_entries(tmp_path: Path, path: str) -> None:
    with Process(tmp_path / "node", variables={"PYTHONPATH": path}) as node:
        node.create("d")
        node.post("use-db d tok;set k kept")
        node.kill()
        settings = {"NUN_DBS_DIR": str(node.data), "NUN_OPLOG_STRATEGY": "elsewhere"}
        status, _, output = run_to_end(cwd=tmp_path, PYTHONPATH=path, **settings)
        assert (status, "set it to disk again" in output) == (1, True), output
        node.variables["NUN_OPLOG_STRATEGY"] = "same"
        assert "value kept" in node.start().post("use-db d tok;get k")

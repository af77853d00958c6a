"""A real node on a disk that hangs or cannot flush a directory, and on a copy of a running node."""

import shutil
import subprocess
import sys
from pathlib import Path

from nuntwist.storage.oplog.flushed_index import FLUSHED
from tests.support.processes.command_line import CREDENTIALS, fetch, nun_db, url
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import (
    LIMIT,
    OK,
    Process,
    clean_environment,
    run_to_end,
    wait_until,
)
from tests.support.processes.replica_set import Nodes

HANGING = """
import os, time
from nuntwist.core.commit import log_health
log_health.HUNG_SECONDS = 2
def fdatasync(descriptor, flush=os.fdatasync):
    while os.path.exists("hang"):
        time.sleep(0.02)
    flush(descriptor)
os.fdatasync = fdatasync
"""
"""No flush of a file ends while the node's working directory has a file ``hang``."""

SHARED_FOLDER = """
import errno, os, stat
def fsync(descriptor, flush=os.fsync):
    if stat.S_ISDIR(os.fstat(descriptor).st_mode):
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
    flush(descriptor)
os.fsync = fsync
"""


def test_a_single_node_reports_a_hung_flush_and_refuses_no_write(start: Start) -> None:
    node = start(setup=HANGING)
    node.create("d")
    with node.select("d") as first, node.select("d") as second:
        (node.directory / "hang").touch()
        first.send(b"set first 1\n")
        wait_until(lambda: "a flush of the log has taken over 2 s" in node.log, "the error")
        second.send(b"set second 1\n")
        status = nun_db("-h", url(node), *CREDENTIALS, "status")
        assert (status.returncode, "a flush has taken over" in status.stdout) == (1, True)
        assert fetch(node, "/readyz")[0] == 200
        (node.directory / "hang").unlink()
        assert first.response() == second.response() == [OK]
    wait_until(lambda: "no longer wait for a flush" in node.log, "the end of the fault")
    assert nun_db("-h", url(node), *CREDENTIALS, "status").returncode == 0


def test_a_replica_set_replaces_a_primary_whose_flush_hangs(tmp_path: Path) -> None:
    with Nodes(tmp_path, direct=True) as nodes:
        for process in nodes.processes:
            process.setup = HANGING
        former = nodes.processes[nodes.form()]
        former.create("d")
        others = [process for process in nodes.processes if process is not former]
        with former.select("d") as client:
            (former.directory / "hang").touch()
            assert client.ask("set first 1") == [OK], "the two others are a majority"
            client.send(b"set second 1\n")
            wait_until(lambda: any("is primary in epoch" in one.log for one in others), "a primary")
            with others[0].select("d") as elsewhere:
                wait_until(lambda: elsewhere.ask("set during 1") == [OK], "a write")
        (former.directory / "hang").unlink()
        nodes.wait_until_formed()
        nodes.wait_until_equal()
        assert former.post("use-db d tok; get first; get during") == "empty;value 1\n;value 1\n"


def test_a_node_and_a_backup_work_where_no_directory_can_be_flushed(
    start: Start, tmp_path: Path
) -> None:
    node = start(setup=SHARED_FOLDER)
    node.create("d")
    node.post("use-db d tok; set k 1")
    assert node.stop() == 0
    node.start()
    assert node.post("use-db d tok; get k") == "empty;value 1\n"
    program = SHARED_FOLDER + "import runpy; runpy.run_module('nuntwist.cli', run_name='__main__')"
    words = ["-h", url(node), *CREDENTIALS, "backup", str(tmp_path / "backup.nun")]
    command = [sys.executable, "-c", program, *words]
    subprocess.run(command, env=clean_environment(), timeout=LIMIT, check=True)
    assert (tmp_path / "backup.nun").exists()


def test_a_copy_of_a_running_node_names_that_cause_and_starts_after_a_repair(
    node: Process, tmp_path: Path
) -> None:
    node.create("d")
    node.post("use-db d tok; set early 1")
    copy = Process(tmp_path / "copy")
    shutil.copytree(node.data, copy.data)
    for _ in range(2):
        node.post("use-db d tok; set late 1")
    shutil.copy(node.data / FLUSHED, copy.data)
    status, _, errors = run_to_end(cwd=copy.directory, **copy.variables)
    assert status == 1
    assert "a copy that was made while the node was running" in errors
    assert f"`nun-db oplog repair`, with NUN_DBS_DIR={copy.data}," in errors
    assert nun_db("oplog", "repair", "--yes", NUN_DBS_DIR=str(copy.data)).returncode == 0
    with copy:
        assert copy.post("use-db d tok; get early") == "empty;value 1\n"

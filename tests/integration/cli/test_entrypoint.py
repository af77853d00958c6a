"""Behind the entry point of the images, no command runs a server without a volume."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.documents import ROOT
from tests.support.processes.harness import LIMIT, clean_environment

ENTRY_POINT = """
import os, sys
from nuntwist.cli.app import entrypoint
os.geteuid = lambda: 3012
entrypoint.main(sys.argv[1:])
"""
EMBEDDED = """
from nuntwist import NodeConfig, NodeService
NodeService(NodeConfig.from_environment()).startService()
"""


def run(folder: Path, *command: str) -> subprocess.CompletedProcess[str]:
    """Run a command as a container does that was not started as root."""
    if any(map(os.path.ismount, [folder, *folder.parents][:-1])):
        pytest.skip("the temporary directory is a mount, which counts as a volume")
    variables = {f"NUN_{port}_ADDR": "127.0.0.1:0" for port in ("WS", "HTTP", "TCP")}
    variables |= {"NUN_USER": "admin", "NUN_PWD": "a-long-password"}
    variables["NUN_DBS_DIR"] = str(folder / "data")
    variables["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    return subprocess.run(
        [sys.executable, "-c", ENTRY_POINT, *command],
        cwd=folder,
        env=clean_environment(**variables),
        capture_output=True,
        text=True,
        timeout=LIMIT,
    )


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    "command",
    [
        ["twistd", "-n", "--pidfile=", "nundb"],
        ["twistd", "-n", "--pidfile=", "-y", str(ROOT / "tac/nundb.tac")],
        ["sh", "-c", "true && exec nun-db start"],
        ["sh", "-c", "ACCOUNTS_DATA=accounts exec nun-db accounts"],
        ["sh", "-c", "nun-db init notes && exec python -m nuntwist.cli serve notes --bind ::1"],
        ["python", "-c", EMBEDDED],
    ],
)
def test_a_server_is_refused(tmp_path: Path, command: list[str]) -> None:
    done = run(tmp_path, *command)
    assert done.returncode == 1
    assert "is not a volume" in done.stdout + done.stderr
    assert not (tmp_path / "data/node.json").exists()


def test_any_other_command_runs_without_a_warning(tmp_path: Path) -> None:
    done = run(tmp_path, "nun-db", "help", "serve")
    assert (done.returncode, done.stderr) == (0, "")

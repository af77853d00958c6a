"""Files move from a folder into S3 by a backup, and copies of that node delete none of them."""

import random
import shutil
from pathlib import Path

import pytest

from nuntwist.cli import main
from nuntwist.client import Admin, connect
from tests.support.memory_nodes.stored_files import RULES
from tests.support.processes.command_line import CREDENTIALS, url
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import PASSWORD, USER, Process, no_trace_of_trouble
from tests.support.servers.s3 import BUCKET, WEED, Seaweed, snapshot_settings

CONTENT = random.Random(1).randbytes(6_000_000)


@pytest.mark.skipif(WEED is None, reason="weed (SeaweedFS) is not installed")
@pytest.mark.campaign
def test_files_are_restored_into_s3_and_only_their_owner_purges_them(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    def run(node: Process, command: str) -> str:
        main([*CREDENTIALS, "-h", url(node), *command.split()])
        return "".join(capfd.readouterr())

    (tmp_path / "s3").mkdir()
    with Seaweed(tmp_path / "s3") as s3:
        endpoint = "http://{}:{}".format(*s3.address)
        variables = snapshot_settings(endpoint, "snapshots") | {"NUN_FILES": f"s3://{BUCKET}/files"}
        for name in ("NUN_S3_API_URL", "NUN_S3_KEY_ID", "NUN_S3_SECRET_KEY"):
            monkeypatch.setenv(name, variables[name])
        backups = f"s3://{BUCKET}/backups"
        first = start()
        first.create("d")
        Admin(url(first), USER, PASSWORD).set_rules("d", RULES)
        with connect(url(first), "d", token="tok") as db:
            db.upload("photos/1", CONTENT)
            assert "1 file in" in run(first, f"backup {backups}/monday")
            db.upload("photos/1", b"newer")
            assert run(first, f"backup {backups}/tuesday").endswith("nun-backup-files\n")

        production = start(variables=variables)
        assert "restored 2 databases" in run(production, f"restore {backups}/monday")
        with connect(url(production), "d", token="tok") as db:
            assert db.open_file("photos/1").read() == CONTENT
            db.upload("photos/1", b"a copy replays this ticket")
            db.remove("photos/1")
        assert "deleted 2 files" in run(production, "files purge -d d")
        production.kill()
        production.start()
        assert "deleted 0 files" in run(production, "files purge -d d")
        production.kill()
        no_trace_of_trouble(production.log)

        shutil.copytree(tmp_path / "node-1", tmp_path / "copy")
        for origin in ("copy", "snapshots"):
            with Process(tmp_path / origin, variables=variables) as staging:
                assert "belongs to another deployment" in run(staging, "files purge -d d")
                with connect(url(staging), "d", token="tok") as db:
                    assert db.get("photos/1") is None
                staging.kill()
        production.start()
        assert "deleted 0 files" in run(production, "files purge -d d")
        production.kill()

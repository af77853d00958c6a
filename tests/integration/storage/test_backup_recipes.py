"""Each backup recipe of the manual keeps the last backup if the disk is full or the node is down.

The disk is a small tmpfs. Shell functions stand in for Docker, and run its commands directly.
"""

import os
import re
import shlex
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from nuntwist.client import Admin, connect
from tests.support.documents import ROOT, blocks
from tests.support.processes.command_line import NUN_DB, url
from tests.support.processes.harness import LIMIT, PASSWORD, USER, Process, clean_environment

MIB = 1 << 20
PRELUDE = f"""
nun-db() {{ {shlex.join(NUN_DB)} "$@"; }}
docker() {{
    case $1 in
        exec) "${{@:3}}";;
        cp) cp -r "${{2#*:}}" "$3";;
    esac
}}
"""


def documented(heading: str) -> list[str]:
    """Return the shell blocks of a section, adapted to the node's data directory."""
    scripts = blocks(ROOT / "docs/operations/backups.md", "sh", heading)
    return [script.replace("/data/", "$NUN_DBS_DIR/") for script in scripts]


def of_unit(name: str) -> str:
    text = (ROOT / "nuntwist/cli/domain/templates/systemd" / name).read_text()
    script = " && ".join(re.findall(r"(?m)^ExecStart=(.*)", text))
    script = script.replace("/opt/nuntwist/bin/nun-db", " ".join(NUN_DB))
    script = script.replace("/opt/nuntwist/bin/python", sys.executable)
    return script.replace("$$", "$").replace("%%", "%")


(STAGE,) = documented("Make a backup")
(COPY_OFF_VOLUME,) = documented("Copy it off the volume")
_COPY_BACK, RESTORE = documented("Restore the application")
(BACK_UP_AND_CHECK,) = documented("Make a backup and check it")
_ENABLE_TIMER, BACK_UP_CONTAINER = documented("Repeat it each night")
NEED_THE_NODE = [
    STAGE,
    COPY_OFF_VOLUME,
    BACK_UP_CONTAINER,
    BACK_UP_AND_CHECK.splitlines()[0].replace("all.", "all-$$."),
    of_unit("nuntwist-backup.service"),
]
RECIPES = [*NEED_THE_NODE, of_unit("accounts-backup.service")]


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    disk = tmp_path / "disk"
    disk.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=100m", "tmpfs", str(disk)]
    if subprocess.run(mount, capture_output=True).returncode:
        pytest.skip("mounting a tmpfs needs root on Linux")
    yield disk
    subprocess.run(["umount", "--lazy", disk], check=True)


@pytest.fixture
def node(disk: Path) -> Iterator[Process]:
    with Process(disk) as node:
        node.create("d")
        yield node


def shell(node: Process, script: str, status: int = 0) -> str:
    """Run a script as cron does, which does not stop at a failed command. Return its errors."""
    (node.directory / "nuntwist.env").touch()
    (node.directory / "saved").mkdir(exist_ok=True)
    environment = clean_environment(
        NUN_USER=USER,
        NUN_PWD=PASSWORD,
        NUN_URL=url(node),
        NUN_DBS_DIR=str(node.data),
        ACCOUNTS_DATA=str(node.data / "accounts"),
        CREDENTIALS_DIRECTORY=str(node.directory),
    )
    result = subprocess.run(
        ["bash", "-c", PRELUDE + script],
        cwd=node.directory / "saved",
        env=environment,
        capture_output=True,
        text=True,
        timeout=3 * LIMIT,
    )
    assert result.returncode == status, script + result.stderr
    return result.stderr


def backups(disk: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in (*disk.rglob("*.nun"), *disk.rglob("*.zip"))}


def test_a_failed_recipe_keeps_the_last_backup(node: Process, disk: Path) -> None:
    accounts = node.data / "accounts"
    accounts.mkdir()
    (accounts / "secret").write_text("secret")
    with closing(sqlite3.connect(accounts / "accounts.sqlite3")) as database:
        database.execute("CREATE TABLE users (name)")
    for recipe in RECIPES:
        shell(node, recipe)
    earlier = backups(disk)
    for path in earlier:
        # The timers remove backups of this age.
        os.utime(path, (0, 0))
    shell(node, "cat /dev/zero > filler", status=1)
    for recipe in RECIPES:
        assert "No space left" in shell(node, recipe, status=1)
        assert backups(disk) == earlier
    shell(node, "rm filler")
    node.kill()
    for recipe in NEED_THE_NODE:
        assert url(node) in shell(node, recipe, status=1)
        assert backups(disk) == earlier


def test_a_half_full_volume_is_backed_up_and_restored(node: Process) -> None:
    Admin(url(node), USER, PASSWORD).set_rules("d", '[keys."f/{id}"]\nfile.max_bytes = "50MiB"')
    content = os.urandom(50 * MIB)
    with connect(url(node), "d", token="tok", timeout=LIMIT) as db:
        db.upload("f/1", content)
        shell(node, STAGE)
        assert "has all keys" in shell(node, "nun-db backup copied.nun", status=1)
        db.upload("f/2", bytes(5 * MIB))
    shell(node, "rm -r $NUN_DBS_DIR/files/d")
    shell(node, RESTORE)
    with connect(url(node), "d", token="tok", timeout=LIMIT) as db, db.open_file("f/1") as file:
        assert file.read() == content

"""Runs the private node of ``nun-db restore --offline`` (:mod:`nuntwist.server.restore_node`)."""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from nuntwist.cli.classic_client import STEP_SECONDS, RemoteNode
from nuntwist.cli.output import CliError, printable
from nuntwist.storage.backups.validation import is_name
from nuntwist.storage.data_directory import RESERVE


def data_directory(must_exist: bool = True) -> Path:
    """Return the directory that ``NUN_DBS_DIR`` names, or raise CliError."""
    if not os.environ.get("NUN_DBS_DIR"):
        raise CliError("Run this with the environment of the server: NUN_DBS_DIR is not set.")
    directory = Path(os.path.expanduser(os.environ["NUN_DBS_DIR"])).absolute()
    if must_exist and not directory.is_dir():
        raise CliError(printable(f"NUN_DBS_DIR, {directory}, does not exist."))
    return directory


def check_disk_space(stored_bytes: int, other_bytes: int = 0) -> None:
    """Raise CliError unless the data directory has room for a restore beside its current data.

    :param stored_bytes: the size of the entries, which go into both the log and a snapshot.
    :param other_bytes: the size of everything else that the restore writes.
    """
    directory = data_directory()
    disk = shutil.disk_usage(directory)
    needed = 2 * stored_bytes + other_bytes + min(RESERVE, disk.total // 16)
    if disk.free < needed:
        raise CliError(
            f"The restore needs {(needed >> 20) + 1} MiB in {printable(str(directory))}, but"
            f" {disk.free >> 20} MiB are free: enlarge the volume. Nothing was changed."
        )


def as_owner_of(directory: Path) -> dict[str, Any]:
    """Return the arguments of ``Popen`` with which root acts as the owner of a directory."""
    if os.geteuid() != 0:
        return {}
    owner = directory.stat()
    return {"user": owner.st_uid, "group": owner.st_gid}


@contextmanager
def private_node(replaced: Iterable[str], engine_cache: Path | None = None) -> Iterator[RemoteNode]:
    """Run a node on the data directory, which only the caller can use.

    :param replaced: the databases that it does not keep in memory.
    :param engine_cache: an empty directory. With it, the node instead joins the replica set in
        ``NUN_OPLOG``, which must have no other nodes.
    :raise CliError: if it does not start. It has printed the reason then.
    """
    password = secrets.token_hex(16)
    names = [name for name in replaced if is_name(name.encode())]
    command = [sys.executable, "-P", "-m", "nuntwist.server.restore_node"]
    directory = engine_cache or data_directory()
    process = subprocess.Popen(
        command if engine_cache is None else [*command, "engine"],
        env=os.environ | {"NUN_DBS_DIR": str(directory)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        encoding="utf-8",
        # After Ctrl-C, the node must still discard the unfinished restore.
        start_new_session=True,
        **as_owner_of(directory),
    )
    assert process.stdout is not None
    try:
        print(password, *names, file=process.stdin, flush=True)
        address = process.stdout.readline().strip()
        if not address:
            place = "data directory" if engine_cache is None else "replica set"
            raise CliError(f"The {place} cannot be opened, so nothing was restored.")
        yield RemoteNode(f"http://{address}", "restore", password, None, STEP_SECONDS)
    finally:
        # The input stays open until the node has stopped, so that it never outlives this process.
        with suppress(BrokenPipeError), process:
            print("stop", file=process.stdin, flush=True)
            process.wait()

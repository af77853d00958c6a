"""The node on this machine: its data directory, and the private nodes that run in its place.

A private node (:mod:`nuntwist.server.restore_node`) serves only the command that has started it.
"""

import os
import secrets
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from nuntwist.base.flushing import sync_directory
from nuntwist.cli.app.entrypoint import change_owner
from nuntwist.cli.classic_client import STEP_SECONDS, RemoteNode
from nuntwist.cli.node_directory import node_directory
from nuntwist.cli.output import CliError, printable
from nuntwist.features.backups.validation import is_name
from nuntwist.storage.data_directory import LOCK_NAME, is_lock_held

UNFINISHED: Final = ".unfinished-restore"
"""The folder in the data directory that exists while a private node may hold a part of a backup."""


def data_directory(must_exist: bool = True) -> Path:
    """Return the directory that ``NUN_DBS_DIR`` names, or raise CliError."""
    if not os.environ.get("NUN_DBS_DIR"):
        raise CliError("Run this with the environment of the server: NUN_DBS_DIR is not set.")
    directory = Path(node_directory()).absolute()
    if must_exist and not directory.is_dir():
        raise CliError(printable(f"NUN_DBS_DIR, {directory}, does not exist."))
    return directory


def is_node_running() -> bool:
    """Whether a node has locked the :func:`data_directory`."""
    return is_lock_held(data_directory() / LOCK_NAME)


def as_owner_of(directory: Path) -> dict[str, Any]:
    """Return the arguments of ``Popen`` with which root acts as the owner of a directory."""
    if os.geteuid() != 0:
        return {}
    owner = directory.stat()
    return {"user": owner.st_uid, "group": owner.st_gid}


def give_to_owner_of(model: Path, directory: Path) -> None:
    """Give a directory to the owner of another, if this process is root's.

    A shell in a container runs as root, and the server does not.
    """
    if os.geteuid() == 0 and directory.exists():
        owner = model.stat()
        change_owner(str(directory), owner.st_uid, owner.st_gid)


@contextmanager
def restoring_node(replaced: Iterable[str]) -> Iterator[RemoteNode]:
    """Run the :func:`private_node` that receives a restore, and record that until it succeeds."""
    marker = data_directory() / UNFINISHED
    with private_node(replaced) as node:
        marker.mkdir(exist_ok=True)
        sync_directory(str(marker.parent))
        yield node
    marker.rmdir()


@contextmanager
def stopped_node(replaced: Iterable[str]) -> Iterator[RemoteNode]:
    """Run a :func:`private_node` that has all the data of the data directory, to copy that data."""
    if (data_directory() / UNFINISHED).exists():
        # Discard the part of a backup that an interrupted restore has left. The memory may not hold
        # that part together with the databases that it was to replace.
        with restoring_node(replaced):
            pass
    with private_node([]) as node:
        yield node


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

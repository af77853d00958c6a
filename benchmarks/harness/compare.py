"""Unpacks an earlier git revision, so that the working tree can be compared with it."""

import io
import subprocess
import tarfile
from pathlib import Path


class UnknownRevision(Exception):
    """Git does not know the revision. The message is git's own error message."""


def unpack(tree: Path, revision: str, directory: Path) -> str:
    """Extract the files of a revision into a directory, and return its short id.

    This uses ``git archive`` instead of a worktree, so it leaves nothing behind in the repository.

    :raise UnknownRevision: there is no revision of that name.
    """
    archive = _git(tree, "archive", "--format=tar", revision)
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(directory)
    return _git(tree, "rev-parse", "--short", f"{revision}^{{commit}}").decode().strip()


def _git(tree: Path, *words: str) -> bytes:
    ran = subprocess.run(["git", *words], cwd=tree, capture_output=True)
    if ran.returncode:
        raise UnknownRevision(ran.stderr.decode(errors="replace").strip())
    return ran.stdout

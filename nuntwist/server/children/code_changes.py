"""Detects that a child process has loaded other application code than its node.

A node imports the application once, but each replacement of a child imports it from the disk again.
Such a child is reported and keeps running, because refusing it would stop all jobs and routes.
"""

import hashlib
import inspect
import os
import sys
from pathlib import Path

from twisted.logger import Logger

type Sources = tuple[tuple[str, bytes | None], ...]
"""The path and the digest of each source file. The digest of an unreadable file is None."""
_logger = Logger()


def imported_sources(folder: str) -> Sources:
    """Return the files that this process has imported from a folder, without installed packages.

    :param folder: an absolute path without symbolic links.
    """
    prefix = os.path.join(folder, "")
    paths = set()
    for module in tuple(sys.modules.values()):
        # An ordinary attribute access would load a module that is imported lazily.
        path = str(inspect.getattr_static(module, "__file__", ""))
        if path.startswith(prefix) and "site-packages" not in path.removeprefix(prefix):
            paths.add(path)
    return tuple((path, _digest(path)) for path in sorted(paths))


def report_changed_sources(sources: Sources, child: str) -> None:
    """Log an error if a file has changed since the node imported it.

    :param child: the name of the process that has just imported the application.
    """
    for path, digest in sources:
        if _digest(path) != digest:
            _logger.error(
                "{child} runs other code than the node, because {file} has changed since the node"
                " started; restart the node, and deploy each release to a new folder",
                child=child,
                file=path,
            )
            return


def _digest(path: str) -> bytes | None:
    try:
        return hashlib.sha256(Path(path).read_bytes()).digest()
    except OSError:
        return None

"""Kills the subprocess for which an abandoned run is waiting.

All runs share one process group, which is killed only after the last of them has ended. The other
subprocesses that the run has started stay until then, because they may serve other runs too, as a
process pool does.
"""

import os
import signal
import subprocess
import sys
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from threading import Thread


def kill_awaited_subprocess(thread: Thread) -> None:
    """If a thread is in a call of a ``Popen``, kill that process and its descendants."""
    process = _awaited_by(thread)
    if process is None:
        return
    children = _children_by_parent()
    family = [process]
    for pid in family:
        family.extend(children.pop(pid, ()))
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signal.SIGKILL)


def _awaited_by(thread: Thread) -> int | None:
    frame = sys._current_frames().get(thread.ident or 0)
    while frame is not None:
        if frame.f_globals is vars(subprocess) and frame.f_code.co_name in ("wait", "communicate"):
            process: subprocess.Popen[bytes] = frame.f_locals["self"]
            return process.pid if process.returncode is None else None
        frame = frame.f_back
    return None


def _children_by_parent() -> dict[int, list[int]]:
    """Return the tree of process ids; it is empty on a system without ``/proc``."""
    children: dict[int, list[int]] = defaultdict(list)
    names: list[str] = []
    with suppress(OSError):
        names = os.listdir("/proc")
    for name in filter(str.isdigit, names):
        # A process may end while it is read.
        with suppress(OSError, IndexError):
            fields = Path("/proc", name, "stat").read_bytes().rpartition(b")")[2].split()
            children[int(fields[1])].append(int(name))
    return children

"""An ext4 file system in an image file, whose power can be cut.

The cut is the file system's shutdown ioctl without a flush of its journal. It loses the page cache,
but does not tear or reorder what the device already has.
"""

import fcntl
import os
import shutil
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes.harness import wait_until

_SHUTDOWN = 0x8004587D
_NO_LOG_FLUSH = 2


class LoopDisk:
    """Mounts a new file system at ``path``, or skips the test where that is impossible."""

    def __init__(self, folder: Path) -> None:
        if sys.platform != "linux" or os.geteuid() != 0 or not shutil.which("mkfs.ext4"):
            pytest.skip("a power cut needs Linux, root and mkfs.ext4")
        self._image = folder.resolve() / "image"
        self.path = folder.resolve() / "disk"
        self.path.mkdir()
        with self._image.open("wb") as file:
            file.truncate(1 << 30)
        subprocess.run(["mkfs.ext4", "-q", self._image], check=True)
        if not self._mount():
            pytest.skip("loop mounts are not possible here")

    def cut(self) -> None:
        """Lose all data that was not flushed.

        Stop the writers first: an fsync that overlaps the cut can report success for lost data.
        """
        # Any flush commits the journal, so the names of other files survive without their data.
        with (self.path / "another-program").open("ab", buffering=0) as file:
            file.write(b".")
            os.fsync(file.fileno())
            # On any other file system, the ioctl would take the machine down.
            device = os.fstat(file.fileno()).st_dev
            loop = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop")
            if (loop / "backing_file").read_text().strip() != str(self._image):
                raise RuntimeError("the image is not mounted")
            fcntl.ioctl(file, _SHUTDOWN, struct.pack("I", _NO_LOG_FLUSH))

    def power_on(self) -> None:
        """Mount what has survived the cut, as soon as no process has a file open."""
        wait_until(self._unmount, "the disk to be unused")
        # A mount namespace that another test has created meanwhile keeps the dead file system
        # alive, and mount would reuse it for the same image file.
        copy = self._image.with_name("copy")
        subprocess.run(["cp", "--sparse=always", self._image, copy], check=True)
        copy.replace(self._image)
        assert self._mount()

    def close(self) -> None:
        wait_until(self._unmount, "the disk to be unused")
        self._image.unlink()

    def _mount(self) -> bool:
        return subprocess.run(["mount", "-o", "loop", self._image, self.path]).returncode == 0

    def _unmount(self) -> bool:
        return subprocess.run(["umount", self.path], capture_output=True).returncode == 0

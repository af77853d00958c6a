"""Runs ``nun-db dev``, edits the files of its application, and reads what it prints."""

import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from tests.support.log_formats import FORMAT_FAILURES
from tests.support.processes.harness import LIMIT, clean_environment, wait_until
from tests.support.processes.ports import free_ports

PROGRAMS = Path(sys.executable).parent


class Dev:
    """A context manager that runs ``nun-db dev`` in a folder.

    :param programs: the directory that contains ``nun-db``.
    """

    def __init__(
        self,
        folder: Path,
        programs: Path = PROGRAMS,
        port: int | None = None,
        options: Sequence[str] = (),
    ) -> None:
        self.port = port or free_ports(1)[0]
        self.url = f"http://127.0.0.1:{self.port}"
        self._folder = folder
        self._output = folder.with_suffix(".log")
        self._output.write_text("")
        FORMAT_FAILURES.follow(self._output)
        self._position = 0
        environment = clean_environment()
        environment.pop("PYTHONPATH", None)
        with self._output.open("ab") as output:
            self.child = subprocess.Popen(
                [programs / "nun-db", "dev", f"--port={self.port}", *options],
                cwd=folder,
                env=environment,
                stdout=output,
                stderr=output,
            )

    def __enter__(self) -> Self:
        try:
            self.wait_for("Page:")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.child.terminate()
        self.child.wait(LIMIT)
        print(self.printed())

    def printed(self) -> str:
        """Return the whole output so far."""
        return self._output.read_text()

    def wait_for(self, pattern: str) -> None:
        """Wait until the output since the latest edit matches a regular expression."""

        def is_printed() -> bool:
            assert self.child.poll() is None
            return bool(re.search(pattern, self.printed()[self._position :]))

        wait_until(is_printed, pattern)

    def edit(self, name: str, old: str, new: str, *, prints: str) -> None:
        """Replace a text in a file, and wait for the expected output."""
        text = (self._folder / name).read_text()
        assert old in text
        self.write(name, text.replace(old, new), prints=prints)

    def write(self, name: str, text: str, *, prints: str) -> None:
        """Write a file, and wait for the expected output."""
        self._position = len(self.printed())
        (self._folder / name).write_text(text)
        self.wait_for(prints)

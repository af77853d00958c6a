"""An abandoned run loses the subprocess for which it waits, and no other."""

import subprocess
import threading

from nuntwist.app.process.subprocesses import kill_awaited_subprocess
from tests.support.processes.harness import wait_until


def test_only_the_awaited_subprocess_and_its_descendants_are_killed() -> None:
    pipe = subprocess.PIPE
    with subprocess.Popen(["cat"], stdin=pipe) as other:
        shell = subprocess.Popen(["sh", "-c", "sleep 600 & echo started; wait"], stdout=pipe)
        assert shell.stdout is not None
        shell.stdout.readline()
        # The pipe stays open for as long as the shell or its child lives.
        thread = threading.Thread(target=shell.communicate, daemon=True)
        thread.start()

        def has_ended() -> bool:
            kill_awaited_subprocess(thread)
            return not thread.is_alive()

        wait_until(has_ended, "the end of both processes")
        assert other.poll() is None

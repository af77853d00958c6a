"""``python -m nuntwist.cli.demo``: starts, prints an address that works, leaves nothing behind."""

from __future__ import annotations

import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.harness import LIMIT


@pytest.mark.smoke
def test_the_demo_runs_until_it_is_interrupted(tmp_path: Path) -> None:
    demo = subprocess.Popen(
        [sys.executable, "-m", "nuntwist.cli.demo"],
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "TMPDIR": str(tmp_path)},
    )
    try:
        assert demo.stdout is not None
        said = ""
        while "http" not in said:
            line = demo.stdout.readline()
            assert line, "the demo ended before it told an address"
            said += line
        found = re.search(r"http://127.0.0.1:(\d+)/#db=demo&token=\S+", said)
        assert found is not None
        socket.create_connection(("127.0.0.1", int(found[1])), LIMIT).close()
        assert len(list(tmp_path.iterdir())) == 1
        demo.send_signal(signal.SIGTERM)
        demo.communicate(timeout=LIMIT)
    finally:
        demo.kill()
        demo.wait()
    assert demo.returncode == 0
    assert list(tmp_path.iterdir()) == []
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", int(found[1])), LIMIT)

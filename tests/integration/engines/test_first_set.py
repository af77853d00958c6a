"""The first replica set of docs/operations/engines.md, pasted into a shell block by block."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

from tests.support.documents import ROOT, blocks
from tests.support.processes.harness import clean_environment, wait_until
from tests.support.processes.ports import free_ports
from tests.support.servers import nats

GUIDE = ROOT / "docs/operations/engines.md"
HEADINGS = ("Start NATS", "Start the nodes", "Write and watch", "Kill the primary")
PORT = re.compile(r"\b4\d{3}\b")
AWAITED = (
    r"Server is ready",
    r"this node is primary",
    r"(?s)this node follows.*this node follows",
    r"stock\t12\n",
    r"(?s)(?=.*stock\t11\n).*PROBLEM\n\S+ +primary [^\n]*\n\S+/\w+ +reader ",
)
"""The output that the guide promises after each block."""


def test_the_replica_set_of_the_guide_survives_the_loss_of_its_primary(tmp_path: Path) -> None:
    steps = [step for heading in HEADINGS for step in blocks(GUIDE, "sh", heading)]
    # Replace the guide's ports by free ports in the same order, because the output of `status` is
    # sorted by address.
    written = sorted(set(PORT.findall("".join(steps))))
    ports = dict(zip(written, sorted(map(str, free_ports(len(written)))), strict=True))
    path = [Path(sys.executable).parent, Path(nats.program()).parent, os.environ["PATH"]]
    screen = tmp_path / "screen"
    with (
        screen.open("ab") as output,
        subprocess.Popen(
            ["bash", "-e"],
            cwd=tmp_path,
            env=clean_environment(PATH=os.pathsep.join(map(str, path))),
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
            bufsize=0,
            start_new_session=True,
        ) as shell,
    ):

        def shows(pattern: str) -> bool:
            assert shell.poll() is None, screen.read_text()
            return re.search(pattern, screen.read_text()) is not None

        assert shell.stdin is not None
        try:
            for step, pattern in zip(steps, AWAITED, strict=True):
                shell.stdin.write(PORT.sub(lambda port: ports[port[0]], step).encode())
                wait_until(lambda one=pattern: shows(one), pattern)
        finally:
            os.killpg(shell.pid, signal.SIGKILL)
    assert "Traceback" not in screen.read_text()

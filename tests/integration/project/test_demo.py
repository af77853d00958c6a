"""The demos start, print an address that works, and leave nothing behind."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from nuntwist.client import Admin
from tests.support.documents import ROOT
from tests.support.processes.harness import LIMIT


@pytest.mark.smoke
def test_the_demo_runs_until_it_is_interrupted(tmp_path: Path) -> None:
    demo = subprocess.Popen(
        [sys.executable, "-m", "examples.gallery.demo"],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "TMPDIR": str(tmp_path)},
    )
    try:
        assert demo.stdout is not None
        output = ""
        while "Ctrl-C" not in output:
            line = demo.stdout.readline()
            assert line, "the demo ended before it told an address"
            output += line
        found = re.search(r"http://127.0.0.1:(\d+)/gallery/", output)
        assert found is not None
        address = f"http://127.0.0.1:{found[1]}"
        assert output.count("http://") == 1
        login = re.search(r"name: +(\S+)\s+password: +(\S+)", output)
        assert login is not None
        Admin(address, login[1], login[2]).status()
        for path in ("gallery/", "qa/", "v1/db/examples/keys?pattern=scores/*"):
            build_opener(ProxyHandler({})).open(f"{address}/{path}", timeout=LIMIT).close()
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


def test_the_demo_of_sites_runs_until_it_is_interrupted(tmp_path: Path) -> None:
    with subprocess.Popen(
        [sys.executable, "-m", "examples.sites.demo"],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "TMPDIR": str(tmp_path)},
    ) as demo:
        try:
            assert demo.stdout is not None
            address = next(line.strip() for line in demo.stdout if "http://" in line)
            with build_opener(ProxyHandler({})).open(f"{address}state", timeout=LIMIT) as response:
                sites = json.load(response)["sites"]
            assert [one["direction"] for one in sites["ship"]["links"]] == ["out"]
        finally:
            demo.terminate()
            demo.communicate(timeout=LIMIT)
    assert demo.returncode == 0
    assert list(tmp_path.iterdir()) == []
    for site in sites.values():
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", int(site["url"].rpartition(":")[2])), LIMIT)

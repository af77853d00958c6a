"""The shell commands and the Python program of docs/guide/sites.md, run on two real nodes."""

import re
import shlex
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from tests.support.documents import ROOT, block, blocks
from tests.support.processes.command_line import NUN_DB, url
from tests.support.processes.harness import (
    LIMIT,
    NO_CREDENTIALS,
    Process,
    clean_environment,
    no_trace_of_trouble,
    wait_until,
)
from tests.support.processes.ports import free_ports

GUIDE = ROOT / "docs/guide/sites.md"
READS = re.compile(r"\w+ (get|ls|conflicts|link status) ")
"""Read commands, which the test repeats until a change has crossed the link."""
METRICS = (
    "clock_skew_seconds",
    "conflicts",
    "connected",
    "failures_total",
    "lag_seconds",
    "last_contact_timestamp_seconds",
    "tombstones_forgotten_total",
)


def words(output: str) -> list[str]:
    """Split output into words, ignoring what differs between runs: times and column widths."""
    return re.sub(r"\d{4}-\d\d-\d\dT[\d:]{8}Z", "TIME", output).split()


@pytest.mark.smoke
def test_the_commands_print_what_the_guide_says(tmp_path: Path) -> None:
    setup = block(GUIDE, "sh", "Start two sites")
    program = block(GUIDE, "python", "Resolve conflicts in Python")
    ports = dict(zip(("4013", "5013"), map(str, free_ports(2)), strict=True))
    setup, session, program = (
        re.sub(r"\b[45]013\b", lambda found: ports[found[0]], text)
        for text in (setup, "".join(blocks(GUIDE, "console")), program)
    )
    functions = [f'nun-db() {{ {shlex.join(NUN_DB)} "$@"; }}', *re.findall(r"\w+\(\) .*", setup)]

    def prints(command: str, expected: str) -> bool:
        done = subprocess.run(
            ["bash", "-c", "\n".join([*functions, command])],
            cwd=tmp_path,
            env=clean_environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=LIMIT,
        )
        print(f"$ {command}\n{done.stdout}{done.stderr}", end="")
        return done.returncode == 0 and words(done.stdout) == words(expected)

    with ExitStack() as stack:
        harbor, ship = (
            stack.enter_context(
                Process(tmp_path / f"node-{number}", *options.split(), variables=NO_CREDENTIALS)
            )
            for number, options in enumerate(re.findall(r"nun-db start (.*) &", setup))
        )
        for step in re.split(r"^\$ ", session, flags=re.MULTILINE)[1:]:
            command, expected = step.split("\n", 1)
            if READS.match(command):
                wait_until(lambda c=command, e=expected: prints(c, e), step)
            else:
                assert prints(command, expected), step
        printed = "\n".join(re.findall(r"# → (.*)", program))
        assert prints(shlex.join([sys.executable, "-c", program]), printed)
        with build_opener(ProxyHandler({})).open(
            f"{url(harbor)}/metrics", timeout=LIMIT
        ) as response:
            served = set(re.findall(r"^nuntwist_link_\w+", response.read().decode(), re.MULTILINE))
        assert served == {f"nuntwist_link_{name}" for name in METRICS}
        assert served >= set(re.findall(r"nuntwist_link_\w+", GUIDE.read_text()))
        no_trace_of_trouble(harbor.log + ship.log)

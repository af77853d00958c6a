"""``twist nundb`` as a real process."""

import json
import sys
from pathlib import Path

from tests.support.processes.harness import Process, clean_environment, wait_until


class Twist(Process):
    """A node that runs under ``twist``, which receives the options."""

    def launch(self) -> None:
        command = [sys.executable, "-m", "twisted", *self.options, "nundb"]
        self.spawn(command, clean_environment(**self.variables))


def test_a_node_under_twist_serves_and_exits_with_status_0(tmp_path: Path) -> None:
    with Twist(tmp_path) as node:
        node.create("d")
        assert node.post("use-db d tok; set a 1; get a") == "empty;empty;value 1\n"
        assert node.stop() == 0
        assert node.log.count(": stopped\n") == 1
    assert not list(tmp_path.glob("twistd.*"))


def test_the_logging_options_of_twist_apply(tmp_path: Path) -> None:
    file = tmp_path / "own.log"
    file.touch()
    options = (f"--log-file={file}", "--log-format", "json", "--log-level=warn")
    node = Twist(tmp_path, *options, variables={"NUN_PWD": "nun-pwd"})
    node.launch()
    try:
        wait_until(lambda: "well-known password" in file.read_text(), "the warning")
        node.stop()
    finally:
        if node.child is not None:
            node.kill()
    assert {json.loads(line)["level"] for line in file.read_text().splitlines()} == {"warn"}


def test_a_failed_start_prints_one_sentence(tmp_path: Path) -> None:
    node = Twist(tmp_path)
    node.data.touch()
    node.launch()
    assert node.wait() == 1
    (sentence,) = node.log.splitlines()
    assert str(node.data) in sentence

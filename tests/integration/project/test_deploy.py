"""docs/operations/node.md and its files, tested without systemd and Docker.

The commands and the environment come from the files. Only paths, ports and host names are replaced.
:mod:`tests.integration.project.test_install` tests the guide's installation steps.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import yaml

from nuntwist.cli.domain.command import TEMPLATES
from nuntwist.config import make_config
from tests.support.documents import block, blocks
from tests.support.processes.harness import LIMIT, clean_environment, local_login, post, wait_until
from tests.support.processes.ports import free_ports
from tests.support.sources import SOURCES

ROOT = Path(__file__).parents[3]
PROGRAMS = Path(sys.executable).parent
GUIDE = ROOT / "docs/operations/node.md"
UPGRADING = ROOT / "docs/upgrading.md"
PAGE = GUIDE.read_text()
DOCKERFILE = (ROOT / "Dockerfile").read_text()
COMPOSE: dict[str, Any] = yaml.safe_load((ROOT / "compose.yaml").read_text())
UNITS = sorted((TEMPLATES / "systemd").iterdir())
PORTS = ("3012", "3013", "3014", "3015")


def here(text: str) -> str:
    """Replace the installed programs in a text by those of this virtual environment."""
    return text.replace("/opt/nuntwist/bin/", f"{PROGRAMS}/")


class Started:
    """A node that is started by a command from a deployment file, and killed on exit.

    :param ports: the real port for each port number that the file names.
    """

    def __init__(
        self, place: Path, command: list[str], variables: dict[str, str], ports: dict[str, int]
    ) -> None:
        self.log_path = place / "log"
        self.http = "127.0.0.1", ports["3013"]
        with self.log_path.open("wb") as log:
            self.child = subprocess.Popen(
                command,
                cwd=place,
                env=clean_environment(**variables),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    @property
    def log(self) -> str:
        return self.log_path.read_text()

    def wait_until_ready(self) -> None:
        wait_until(lambda: "is ready" in self.log or self.child.poll() is not None, "the node")
        assert self.child.poll() is None, self.log

    def __enter__(self) -> Started:
        return self

    def __exit__(self, *_: object) -> None:
        self.child.kill()
        self.child.wait()


@pytest.fixture(scope="module")
def credentials(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """The variables that the first commands of the guide write into ``nuntwist.env``."""
    place = tmp_path_factory.mktemp("credentials")
    command = block(GUIDE, "sh", "Create the credentials")
    subprocess.run(["sh", "-ec", command], cwd=place, check=True)
    file = place / "nuntwist.env"
    assert file.stat().st_mode & 0o77 == 0
    found = dict(line.split("=", 1) for line in file.read_text().splitlines())
    assert found.keys() == {"NUN_USER", "NUN_PWD"}
    assert len(found["NUN_PWD"]) == 32
    return found


def test_the_shell_blocks_of_the_guide_have_valid_syntax() -> None:
    for script in (*blocks(GUIDE, "sh"), *blocks(UPGRADING, "sh")):
        subprocess.run(["sh", "-n"], input=script, text=True, check=True)


def test_the_settings_in_the_guide_are_valid(credentials: dict[str, str]) -> None:
    groups = re.findall(r"(?:^    NUN_\w+=.*\n)+", PAGE, re.MULTILINE)
    assert len(groups) == 2
    for group in groups:
        settings = dict(line.strip().split("=", 1) for line in group.splitlines())
        make_config({}, credentials | settings)


# -- systemd ---------------------------------------------------------------------------------------


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd is not installed")
def test_systemd_analyze_accepts_the_units(tmp_path: Path) -> None:
    for file in UNITS:
        (tmp_path / file.name).write_text(here(file.read_text()))
    checked = subprocess.run(
        ["systemd-analyze", "verify", *(tmp_path / file.name for file in UNITS)],
        capture_output=True,
        text=True,
        timeout=LIMIT,
    )
    assert (checked.returncode, checked.stderr) == (0, "")


# -- Docker ----------------------------------------------------------------------------------------


def of_the_image(pattern: str) -> str:
    """Return the group that ``pattern`` captures in the last stage of the Dockerfile."""
    image = DOCKERFILE.rpartition("\nFROM ")[2].replace("\\\n", " ")
    (found,) = re.findall(rf"^{pattern}$", image, re.MULTILINE)
    return str(found)


def variables_of_image(ports: dict[str, int], data: Path) -> dict[str, str]:
    found = dict(word.split("=", 1) for word in of_the_image("ENV (.*)").split())
    assert found.pop("PATH").startswith("/opt/nuntwist/bin:")
    # The directory of a test is no volume.
    assert found.pop("NUNTWIST_CONTAINER") == "yes"
    assert found["NUN_DBS_DIR"] == of_the_image("WORKDIR (.*)") == "/data"
    assert set(of_the_image("EXPOSE (.*)").split()) == set(PORTS)
    for port, free in ports.items():
        found = {k: v.replace(f"0.0.0.0:{port}", f"127.0.0.1:{free}") for k, v in found.items()}
    assert "0.0.0.0" not in "".join(found.values())
    return {**found, "NUN_DBS_DIR": str(data), "PATH": f"{PROGRAMS}:{os.environ['PATH']}"}


def health(ports: dict[str, int]) -> tuple[int, str]:
    """Run the health check of the image, and return its exit status and its output."""
    command = json.loads(of_the_image("HEALTHCHECK .*? CMD (.*)"))
    command = [word.replace("3015", str(ports["3015"])) for word in command]
    done = subprocess.run(
        [PROGRAMS / command[0], *command[1:]], capture_output=True, text=True, timeout=LIMIT
    )
    return done.returncode, done.stdout.strip()


def test_dockerignore_includes_exactly_the_sources_of_an_installation() -> None:
    lines = (ROOT / ".dockerignore").read_text().splitlines()
    assert {line[1:] for line in lines if line.startswith("!")} == set(SOURCES)


def test_a_container_without_credentials_says_what_is_missing(tmp_path: Path) -> None:
    ports = dict(zip(PORTS, free_ports(4), strict=True))
    variables = variables_of_image(ports, tmp_path / "data")
    variables["NUN_WS_ADDR"] = "0.0.0.0:3012"
    with Started(tmp_path, json.loads(of_the_image("CMD (.*)")), variables, ports) as node:
        assert node.child.wait(LIMIT) == 1
        assert "set NUN_USER and NUN_PWD" in node.log


@pytest.fixture
def set_of_three(
    tmp_path: Path, credentials: dict[str, str]
) -> Iterator[dict[str, tuple[Started, dict[str, int]]]]:
    """The containers of compose.yaml, as processes."""
    services = COMPOSE["services"]
    free = iter(free_ports(4 * len(services)))
    ports = {name: {port: next(free) for port in PORTS} for name in services}
    with ExitStack() as stack:
        nodes = {}
        for name, service in services.items():
            assert service["env_file"] == "nuntwist.env"
            assert service["build"] == "."
            assert service["volumes"] == [f"{name}:/data"]
            place = tmp_path / name
            place.mkdir()
            environment = service["environment"]
            for other, theirs in ports.items():
                environment = {
                    key: re.sub(rf"\b{other}:3014\b", f"127.0.0.1:{theirs['3014']}", value)
                    for key, value in environment.items()
                }
            variables = variables_of_image(ports[name], place / "data") | credentials | environment
            command = json.loads(of_the_image("CMD (.*)"))
            started = Started(place, command, variables, ports[name])
            nodes[name] = stack.enter_context(started), ports[name]
        yield nodes


def test_the_nodes_of_the_compose_file_form_a_replica_set(
    set_of_three: dict[str, tuple[Started, dict[str, int]]], credentials: dict[str, str]
) -> None:
    login = f"auth {credentials['NUN_USER']} {credentials['NUN_PWD']}"
    for node, ports in set_of_three.values():
        node.wait_until_ready()
        wait_until(lambda ports=ports: health(ports) == (0, "ready"), "a healthy node")
    (first, _), (second, _), (third, ports) = set_of_three.values()
    assert "success" in post(first.http, f"{login}; create-db shop t; use-db shop t; set k 1")
    wait_until(lambda: "value 1" in post(third.http, "use-db shop t; get k"), "the value")
    wait_until(
        lambda: post(third.http, f"{login}; cluster-state").count("Secoundary") == 2,
        "three members",
    )
    # Stop one node at a time, as an upgrade does. The database stays available with two nodes.
    first.child.terminate()
    assert first.child.wait(LIMIT) == 0
    wait_until(lambda: health(ports) == (0, "ready"), "a node that is ready without the first")
    assert post(second.http, "use-db shop t; set k 2; get k") == "empty;empty;value 2\n"
    second.child.terminate()
    assert second.child.wait(LIMIT) == 0
    wait_until(lambda: health(ports)[0] == 1, "a node that is not ready without a majority")
    assert health(ports) == (1, "not ready: no primary is known")


def test_the_guide_names_the_services_and_ports_of_the_compose_file() -> None:
    services = COMPOSE["services"]
    named = re.findall(r"docker compose (?:exec|up -d --wait) (\w+)", PAGE + UPGRADING.read_text())
    assert set(named) == set(services)
    published = [port for service in services.values() for port in service["ports"]]
    assert all(port.startswith("127.0.0.1:") for port in published)
    for port in published:
        assert re.search(rf"\b{port.split(':')[1]}\b", PAGE)
    assert COMPOSE["volumes"].keys() == services.keys()


def test_the_documented_command_starts_a_replica_set_on_one_machine(tmp_path: Path) -> None:
    page = (ROOT / "docs/operations/replication.md").read_text().replace("\\\n", "")
    (line,) = re.findall(r"^  (nun-db start .*) &$", page, re.MULTILINE)
    names = [f"40{kind}{node}" for kind in "123" for node in "123"]
    ports = dict(zip(names, free_ports(9), strict=True))
    with ExitStack() as running:
        for n in "123":
            command = re.sub(r"40\d\d", lambda port: str(ports[port[0]]), line.replace("$n", n))
            (tmp_path / n).mkdir()
            words = shlex.split(f"{PROGRAMS}/{command}")
            node = Started(tmp_path / n, words, {}, {"3013": ports[f"402{n}"]})
            running.enter_context(node)
        node.wait_until_ready()

        def is_formed() -> bool:
            state = str(post(node.http, f"{local_login()}; cluster-state"))
            return (state.count("Primary"), state.count("Secoundary")) == (1, 2)

        wait_until(is_formed, "three members")

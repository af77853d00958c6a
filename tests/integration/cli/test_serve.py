"""``nun-db serve`` as a process, and in the image that the generated Dockerfile builds."""

from __future__ import annotations

import ctypes
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from tests.support.browsers.domain import Mail, served
from tests.support.documents import ROOT
from tests.support.processes.harness import LIMIT, clean_environment, wait_until
from tests.support.processes.ports import free_ports
from tests.support.processes.visitor import ORIGIN, Visitor
from tests.support.servers.debian import debian_root, require_containers, wheelhouse

NUN_DB = (sys.executable, "-m", "nuntwist.cli")
SETTINGS = {"NUN_USER": "admin", "NUN_PWD": "a-long-password", "ACCOUNTS_ORIGIN": ORIGIN}
CLONE_NEWNET = 0x40000000
RULES = """
[keys."photo"]
read = "signed-in"
write = "signed-in"
rate = "30/minute"
max_bytes = 500
file = { max_bytes = "1MiB", types = ["text/plain"] }

[keys.event]
read = "signed-in"
"""
WEBHOOK = """
import os
from nuntwist.app import Response

@app.route("/hook", methods=["POST"])
def hook(db, request):
    db.set("event", request.json())
    return Response(json={"address": request.address, "uid": os.getuid()})
"""


def run(*command: str | Path) -> str:
    result = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout.strip()


def append(file: Path, text: str) -> None:
    file.write_text(file.read_text() + text)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    folder = tmp_path / "notes"
    run(*NUN_DB, "init", "--accounts", folder)
    append(folder / "rules.toml", RULES)
    append(folder / "functions.py", WEBHOOK)
    return folder


@contextmanager
def serving(log: Path, *command: str | Path, **variables: str) -> Iterator[psutil.Process]:
    """Run a server, and check that SIGTERM stops it cleanly."""
    with log.open("wb") as output:
        environment = clean_environment(**variables)
        child = subprocess.Popen(command, env=environment, stdout=output, stderr=output)
    try:
        # Each step has its own time limit.
        for step in ("accounts server listens", "listening for HTTP", "Serving"):
            wait_until(lambda step=step: step in log.read_text() or child.poll() is not None, step)
        assert child.poll() is None
        yield psutil.Process(child.pid)
    finally:
        child.terminate()
        status = child.wait(LIMIT)
        print(log.read_text())
    assert status == 0
    assert ": stopped\n" in log.read_text()


def test_serve_restarts_its_processes_and_only_warns_of_unfit_values(folder: Path) -> None:
    log = folder.with_name("log")
    (port,) = free_ports(1)
    ann = Visitor(port)
    command = (*NUN_DB, "serve", "--bind=127.0.0.1", folder)
    variables = SETTINGS | {"PORT": str(port), "NUN_DBS_DIR": str(folder.with_name("data"))}
    with (
        served(Mail) as mail,
        serving(log, *command, **variables, ACCOUNTS_MAIL=f"smtp://{mail}") as server,
    ):
        code = ann.sign_in()
        assert ann.send("POST", "/hook", '"paid"').json()["address"] == "127.0.0.1"
        children = {child.cmdline()[-1]: child for child in server.children()}
        assert "NUN_PWD" not in children["accounts"].environ()
        for child in children.values():
            child.kill()
        wait_until(lambda: log.read_text().count("is ready") == 2, "the node")
        wait_until(lambda: log.read_text().count("accounts server listens") == 2, "the accounts")
        assert ann.photo(upload="sunrise") == "sunrise"
        restarted = server.children()
    assert not any(child.is_running() for child in restarted)
    assert "is not in NUN_TRUSTED_PROXIES" in log.read_text()
    assert not re.search(f"{code}|[0-9a-f]{{32}}|nun-db apply|a-long-password", log.read_text())

    append(folder / "rules.toml", 'schema.type = "number"\n')
    with serving(log, *command, **variables, ACCOUNTS_MAIL="smtp://mail.test"):
        assert "would refuse 1 stored value" in log.read_text()
        assert ann.photo() == "sunrise"


def test_one_command_restores_keys_files_and_accounts_on_a_new_volume(folder: Path) -> None:
    log = folder.with_name("log")
    data = folder.with_name("data")
    (port,) = free_ports(1)
    ann = Visitor(port)
    command = (*NUN_DB, "serve", "--bind=127.0.0.1", folder)
    variables = SETTINGS | {"PORT": str(port), "NUN_DBS_DIR": str(data)}
    nun_db = ("env", *map("=".join, variables.items()), *NUN_DB)
    with served(Mail) as mail, serving(log, *command, **variables, ACCOUNTS_MAIL=f"smtp://{mail}"):
        ann.sign_in()
        ann.photo(upload="sunrise")
        run(*nun_db, "backup-app", data / "backup")
    lost = data.rename(folder.with_name("lost"))
    shutil.copytree(lost / "backup", data / "backup")
    with serving(log, *command, **variables, ACCOUNTS_MAIL="smtp://mail.test"):
        run(*nun_db, "restore-app", "--force", data / "backup")
        assert ann.photo() == "sunrise"


@pytest.fixture
def podman(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[str, ...]]:
    """The command of a Podman with its own storage, where Debian stands in for Python's image."""
    require_containers()
    (tmp_path / "containers.conf").write_text(
        '[containers]\ncgroups = "disabled"\nnetns = "host"\ndefault_ulimits = []\n'
        '[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "file"\n'
    )
    monkeypatch.setenv("CONTAINERS_CONF", str(tmp_path / "containers.conf"))
    monkeypatch.setenv("BUILDAH_ISOLATION", "chroot")
    monkeypatch.setenv("BUILDAH_FORMAT", "docker")
    # Podman refuses a long path for its state.
    state = f"/run/nuntwist-podman-{os.getpid()}"
    # crun refuses a host that mixes both versions of cgroups, so it sees only the second.
    script = 'umount -l /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup; exec podman "$@"'
    wrapper = ("unshare", "--mount", "sh", "-c", script, "podman")
    command = (*wrapper, f"--root={tmp_path}/storage", f"--runroot={state}")
    archive = tmp_path / "debian.tar"
    unused = ("var/cache", "var/lib/apt", "usr/share/doc", "usr/share/locale", "usr/bin/caddy")
    run(
        "tar", "-cf", archive, *(f"--exclude=./{path}" for path in unused), "-C", debian_root(), "."
    )
    (tmp_path / "usr/bin").mkdir(parents=True)
    (tmp_path / "usr/bin/python").symlink_to("python3")
    run("tar", "-rf", archive, "-C", tmp_path, "./usr/bin/python")
    variables = ("PATH=/usr/sbin:/usr/bin", "PIP_NO_INDEX=1", "PIP_FIND_LINKS=/mnt")
    changes = (f"--change=ENV {variable}" for variable in variables)
    run(*command, "import", *changes, archive, "docker.io/library/python:3.11-slim")
    yield command
    run(*command, "rm", "--all", "--force")
    shutil.rmtree(state)


@contextmanager
def private_network() -> Iterator[None]:
    """Give this thread and what it starts only a loopback interface, with all ports free."""
    libc = ctypes.CDLL(None)
    with open("/proc/thread-self/ns/net") as original:
        assert libc.unshare(CLONE_NEWNET) == 0
        try:
            run("ip", "link", "set", "lo", "up")
            yield
        finally:
            assert libc.setns(original.fileno(), CLONE_NEWNET) == 0


def test_the_generated_image_serves_everything_on_one_port_and_restores_its_backup(
    podman: tuple[str, ...], folder: Path, tmp_path: Path
) -> None:
    wheels = shutil.copytree(wheelhouse(), tmp_path / "wheels")
    run(sys.executable, "-m", "pip", "download", "--dest", wheels, "dumb-init")
    shutil.move(next(wheels.glob("nuntwist-*.whl")), folder)
    (folder / ".env").write_text("SECRET=1\n")
    (folder / "functions.py").chmod(0o600)
    run(*podman, "build", "--layers=false", f"--volume={wheels}:/mnt:ro", "--tag=notes", folder)
    guide = (ROOT / "docs/operations/container.md").read_text()
    _, backup, _, restore = re.findall(r"```sh\n(.*?)```", guide, re.DOTALL)
    volume = tmp_path / "volume"
    (volume / "lost+found").mkdir(mode=0o700, parents=True)
    log = tmp_path / "log"
    ann = Visitor(8080)
    with private_network(), served(Mail) as mail:
        variables = SETTINGS | {
            "PORT": "8080",
            "NUN_TRUSTED_PROXIES": "127.0.0.1",
            "ACCOUNTS_MAIL": f"smtp://{mail}",
        }
        options = [f"--env={name}={value}" for name, value in variables.items()]
        options += ["--read-only", "--read-only-tmpfs=false"]
        start = (*podman, "run", "--rm", "--name=notes", f"-v={volume}:/data", *options, "notes")
        shell = (*podman, "exec", "notes", "sh", "-ec")
        with serving(log, *start):
            assert "app.js" in ann.send("GET", "/").text
            assert ann.send("GET", "/metrics").status_code == 403
            ann.sign_in()
            assert ann.photo(upload="sunrise") == "sunrise"
            response = ann.send("POST", "/hook", '"paid"')
            assert response.json() == {"address": "203.0.113.7", "uid": 3012}
            assert run(*shell, "test ! -e .env; cat /proc/1/comm") == "dumb-init"
            run(*shell, backup)
        assert "Warning" not in log.read_text()

        lost = volume.rename(tmp_path / "lost")
        shutil.copytree(lost / "backup", volume / "backup")
        with serving(log, *start):
            run(*shell, restore)
            assert ann.photo() == "sunrise"
            assert "paid" in ann.send("GET", "/v1/db/app/keys/event").text

"""``nun-db serve`` as a process, and in the image that the generated Dockerfile builds."""

import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import httpx
import psutil
import pytest

from nuntwist.client import Admin, connect
from tests.support.browsers.domain import Mail, served
from tests.support.documents import ROOT, block, blocks
from tests.support.inputs.certificates import Authority
from tests.support.processes import instances
from tests.support.processes.harness import LIMIT, clean_environment, wait_until
from tests.support.processes.namespaces import private_network
from tests.support.processes.ports import free_ports
from tests.support.processes.visitor import ORIGIN, PHOTO_RULE, Visitor
from tests.support.servers.debian import PYTHON, debian_root, require_containers, wheelhouse

NUN_DB = (sys.executable, "-m", "nuntwist.cli")
SETTINGS = {
    "NUN_USER": "admin",
    "NUN_PWD": "a-long-password",
    "ACCOUNTS_ORIGIN": ORIGIN,
    "ACCOUNTS_SIGN_UP": "open",
}
RULES = """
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
RELEASE_RULES = """
[auth]
anonymous = "600/hour"

[keys."calls/{{name}}"]
read = "anyone"

[keys."calls/{{name}}".schema]
type = "object"
additionalProperties = false
properties.count.type = "integer"
properties.field{release}.type = "boolean"

[functions.count]
call = "anyone"
rate = "1000/second"
max_bytes = 100
"""
RELEASE_FUNCTIONS = """
from nuntwist.app import App

app = App()

@app.transaction
def count(context, name: str) -> list[int]:
    count = (context.get("calls/" + name) or dict(count=0))["count"] + 1
    context.set("calls/" + name, dict(count=count, field{release}=True))
    return [count, {release}]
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
    append(folder / "rules.toml", PHOTO_RULE + RULES)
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
        for step in ("listening for HTTP", "is ready"):
            wait_until(lambda step=step: step in log.read_text() or child.poll() is not None, step)
        assert child.poll() is None
        yield psutil.Process(child.pid)
    finally:
        child.terminate()
        status = child.wait(LIMIT)
        print(log.read_text())
    assert status == 0
    assert ": stopped\n" in log.read_text()


def test_mail_reaches_a_server_of_a_private_authority_from_a_name_with_a_period(
    folder: Path,
) -> None:
    authority = Authority(folder.with_name("ca"), has_key_usage=False)
    key, certificate = authority.issue(folder.with_name("mail"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)

    class SecureMail(Mail):
        def setup(self) -> None:
            self.request = context.wrap_socket(self.request, server_side=True)
            super().setup()

    (port,) = free_ports(1)
    command = (*NUN_DB, "serve", "--bind=127.0.0.1", folder)
    variables = SETTINGS | {"PORT": str(port), "NUN_DBS_DIR": str(folder.with_name("data"))}
    variables |= {"SSL_CERT_FILE": str(authority.file), "ACCOUNTS_SENDER": "Acme Inc. <no@a.test>"}
    with (
        served(SecureMail) as mail,
        serving(folder.with_name("log"), *command, **variables, ACCOUNTS_MAIL=f"smtps://{mail}"),
    ):
        Visitor(port).submit("/accounts/login/", "email=kim@example.com")
        assert 'From: "Acme Inc." <no@a.test>' in Mail.last.pop("kim@example.com")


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
        (node,) = server.children()
        children = {child.cmdline()[-1]: child for child in node.children()}
        assert "NUN_PWD" not in children["nuntwist.accounts"].environ()
        children["nuntwist.accounts"].kill()
        wait_until(lambda: log.read_text().count("accounts server listens") == 2, "the accounts")
        ann.token = ann.send("POST", "/accounts/token").json()["token"]
        node.kill()
        wait_until(lambda: log.read_text().count("is ready") == 2, "the node")
        assert "paid" in ann.send("GET", "/v1/db/app/keys/event").text
        assert "The node was killed by signal 9 (check whether memory ran out)" in log.read_text()
        assert ann.photo(upload="sunrise") == "sunrise"
        (node,) = server.children()
        restarted = [node, *node.children()]
    assert not any(child.is_running() for child in restarted)
    assert "is not in NUN_TRUSTED_PROXIES" in log.read_text()
    assert "to open a port to other machines, set --bind=0.0.0.0 (" in log.read_text()
    assert not re.search(f"{code}|[0-9a-f]{{32}}|nun-db apply|a-long-password", log.read_text())

    append(folder / "rules.toml", 'schema.type = "number"\n')
    with serving(log, *command, **variables, ACCOUNTS_MAIL="smtp://mail.test"):
        wait_until(lambda: "would refuse 1 stored value" in log.read_text(), "the warning")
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
    # An offline restore needs this record to leave memory for the accounts server.
    assert json.loads((data / "backup" / "processes.json").read_text())["accounts"]
    lost = data.rename(folder.with_name("lost"))
    shutil.copytree(lost / "backup", data / "backup")
    with serving(log, *command, **variables, ACCOUNTS_MAIL="smtp://mail.test"):
        run(*nun_db, "restore-app", "--force", data / "backup")
        assert ann.photo() == "sunrise"


@pytest.mark.campaign
def test_a_copy_gets_a_new_secret_and_replaces_nothing(folder: Path) -> None:
    production = folder.with_name("production")
    staging = folder.with_name("staging")
    backup = folder.with_name("backup")
    (port,) = free_ports(1)
    ann = Visitor(port)
    command = (*NUN_DB, "serve", "--bind=127.0.0.1", folder)
    variables = SETTINGS | {"PORT": str(port), "NUN_DBS_DIR": str(production)}

    def restore(*options: str, **changes: str) -> tuple[int, str]:
        return instances.nun_db("restore-app", "--copy", *options, backup, **variables | changes)

    with served(Mail) as mail:
        variables["ACCOUNTS_MAIL"] = f"smtp://{mail}"
        with serving(folder.with_name("log"), *command, **variables):
            ann.sign_in()
            ann.photo(upload="sunrise")
            assert instances.nun_db("backup-app", backup, **variables)[0] == 0
            assert "its own NUN_DBS_DIR" in restore()[1]
            assert "leave out --force" in restore("--force")[1]
        secret = (production / "accounts/secret").read_text()
        variables["NUN_DBS_DIR"] = str(staging)
        assert "its own ACCOUNTS_DATA" in restore(ACCOUNTS_DATA=str(production / "accounts"))[1]
        assert not staging.exists()
        # A failed attempt must not make the target look used.
        (files,) = (path for path in backup.iterdir() if path.is_dir())
        hidden = files.rename(folder.with_name("hidden"))
        assert "--allow-missing-files" in restore()[1]
        hidden.rename(files)
        status, output = restore()
        assert status == 0, output
        with serving(folder.with_name("log"), *command, **variables):
            tester = Visitor(port)
            tester.sign_in()
            assert tester.photo() == "sunrise"
    assert (production / "accounts/secret").read_text() == secret
    assert (staging / "accounts/secret").read_text() != secret


@pytest.mark.campaign
def test_ten_deployments_with_changed_rules_lose_no_call(tmp_path: Path) -> None:
    """The values of each release fit only its own rules, and its callers never pause."""
    (port,) = free_ports(1)
    command = (*NUN_DB, "serve", "--bind=127.0.0.1", tmp_path)
    variables = SETTINGS | {"PORT": str(port), "NUN_DBS_DIR": str(tmp_path / "data")}
    reached = dict.fromkeys("abcdefgh", -1)
    last_release = 10
    has_ended = threading.Event()

    def keep_calling(name: str) -> None:
        with connect(f"http://127.0.0.1:{port}", "app", timeout=LIMIT) as db:
            calls = 0
            while reached[name] < last_release and not has_ended.wait(0.01):
                count, reached[name] = db.call("count", {"name": name})
                calls += 1
                assert count == calls

    def have_all_reached(release: int) -> bool:
        for caller in callers:
            if caller.done():
                caller.result()
        return set(reached.values()) == {release}

    with ThreadPoolExecutor(len(reached)) as threads, ExitStack() as cleanup:
        cleanup.callback(has_ended.set)
        for release in range(last_release + 1):
            (tmp_path / "rules.toml").write_text(RELEASE_RULES.format(release=release))
            (tmp_path / "functions.py").write_text(RELEASE_FUNCTIONS.format(release=release))
            workers = "2" if release == 5 else "1"
            with serving(tmp_path / "log", *command, **variables, NUN_WORKERS=workers):
                if release == 0:
                    callers = [threads.submit(keep_calling, name) for name in reached]
                wait_until(partial(have_all_reached, release), f"calls of release {release}")
    assert have_all_reached(last_release)


def test_a_rollback_after_a_failed_start_keeps_the_rules_of_an_emergency(folder: Path) -> None:
    log = folder.with_name("log")
    (port,) = free_ports(1)
    command = (*NUN_DB, "serve", "--bind=127.0.0.1", folder)
    variables = SETTINGS | {"PORT": str(port), "NUN_DBS_DIR": str(folder.with_name("data"))}
    variables["ACCOUNTS_MAIL"] = "smtp://mail.test"
    admin = Admin(f"http://127.0.0.1:{port}", "admin", SETTINGS["NUN_PWD"])
    rules = (folder / "rules.toml").read_text()
    with serving(log, *command, **variables):
        admin.set_rules("app", rules + "# emergency")

    append(folder / "rules.toml", "# release 2")
    environment = clean_environment(**variables, ACCOUNTS_DATA="/dev/null/accounts")
    failed = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=LIMIT)
    assert failed.returncode == 1
    assert re.search("(?s)stored the rules.*as ACCOUNTS_DATA.*did not start", failed.stderr)

    (folder / "rules.toml").write_text(rules)
    with serving(log, *command, **variables):
        assert "does not have the rules of" in log.read_text()
        nun_db = ("env", *map("=".join, SETTINGS.items()), f"NUN_URL=http://127.0.0.1:{port}")
        run(*nun_db, *NUN_DB, "apply", "--initial", folder)
        assert admin.get_rules("app") == rules + "# emergency"


def test_serve_warns_of_unbuilt_pages_and_leaves_no_process_when_it_is_killed(folder: Path) -> None:
    (folder / "public/index.html").unlink()
    (folder / "package.json").write_text("{}")
    log = folder.with_name("log")
    (port,) = free_ports(1)
    variables = SETTINGS | {"PORT": str(port), "NUN_DBS_DIR": str(folder.with_name("data"))}
    environment = clean_environment(**variables, ACCOUNTS_MAIL="smtp://mail.test")
    command = (*NUN_DB, "serve", "--bind=127.0.0.1", folder)
    with log.open("wb") as output, psutil.Popen(command, env=environment, stderr=output) as server:
        try:
            wait_until(lambda: "is ready" in log.read_text(), "the node")
            children = server.children(recursive=True)
            # A script for the rotation of logs may send this signal to every process.
            for process in (server, *children):
                process.send_signal(signal.SIGUSR1)
            assert httpx.get(f"http://127.0.0.1:{port}/readyz", trust_env=False).is_success
            assert not any(map(has_exited, (server, *children)))
        finally:
            server.kill()
    assert "run npm run build" in log.read_text()
    assert len(children) >= 3
    wait_until(lambda: all(map(has_exited, children)), "the end of all processes")


def test_serve_names_the_setting_for_pages_in_dist(folder: Path) -> None:
    (folder / "public").rename(folder / "dist")
    (folder / "package.json").write_text("{}")
    log = folder.with_name("log")
    (port,) = free_ports(1)
    variables = SETTINGS | {"PORT": str(port), "NUN_DBS_DIR": str(folder.with_name("data"))}
    variables["ACCOUNTS_MAIL"] = "smtp://mail.test"
    command = (*NUN_DB, "serve", "--bind=127.0.0.1", folder)
    with serving(log, *command, **variables):
        assert "set NUN_PUBLIC_DIR=dist" in log.read_text()
    with serving(log, *command, **variables, NUN_PUBLIC_DIR="dist"):
        page = httpx.get(f"http://127.0.0.1:{port}/", trust_env=False)
        assert page.text == (folder / "dist/index.html").read_text()


def has_exited(process: psutil.Process) -> bool:
    try:
        return bool(process.status() == psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return True


@pytest.fixture
def podman(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[str, ...]]:
    """The command of a Podman with its own storage."""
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
    yield command
    run(*command, "rm", "--all", "--force")
    shutil.rmtree(state)


def import_debian(podman: tuple[str, ...], tmp_path: Path) -> None:
    """Let Debian stand in for Python's image."""
    archive = tmp_path / "debian.tar"
    unused = ("var/cache", "var/lib/apt", "usr/share/doc", "usr/share/locale", "usr/bin/caddy")
    run(
        "tar", "-cf", archive, *(f"--exclude=./{path}" for path in unused), "-C", debian_root(), "."
    )
    (tmp_path / "usr/bin").mkdir(parents=True)
    (tmp_path / "usr/bin/python").symlink_to(f"/opt/python/bin/{PYTHON}")
    run("tar", "-rf", archive, "-C", tmp_path, "./usr/bin/python")
    variables = ("PATH=/usr/sbin:/usr/bin", "PIP_NO_INDEX=1", "PIP_FIND_LINKS=/mnt")
    changes = (f"--change=ENV {variable}" for variable in variables)
    run(*podman, "import", *changes, archive, "docker.io/library/python:3.15-slim")


@pytest.mark.campaign
def test_the_generated_image_serves_everything_on_one_port_and_restores_its_backup(
    podman: tuple[str, ...], folder: Path, tmp_path: Path
) -> None:
    import_debian(podman, tmp_path)
    wheels = shutil.copytree(wheelhouse(), tmp_path / "wheels")
    run(sys.executable, "-m", "pip", "download", "--dest", wheels, "dumb-init")
    shutil.move(next(wheels.glob("nuntwist-*.whl")), folder)
    (folder / ".env").write_text("SECRET=1\n")
    (folder / "functions.py").chmod(0o600)
    run(*podman, "build", "--layers=false", f"--volume={wheels}:/mnt:ro", "--tag=notes", folder)
    guide = ROOT / "docs/operations/backups.md"
    backup = block(guide, "sh", "Make a backup")
    _copy_back, restore = blocks(guide, "sh", "Restore the application")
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
            run(*podman, "healthcheck", "run", "notes")
            run(*shell, backup)
        assert "Warning" not in log.read_text()
        without_volume = (*podman, "run", "--rm", *options, "notes")
        refused = subprocess.run(without_volume, capture_output=True, text=True, timeout=LIMIT)
        assert (refused.returncode, "/data is not a volume" in refused.stderr) == (1, True)

        lost = volume.rename(tmp_path / "lost")
        shutil.copytree(lost / "backup", volume / "backup")
        with serving(log, *start):
            run(*shell, restore)
            assert ann.photo() == "sunrise"
            assert "paid" in ann.send("GET", "/v1/db/app/keys/event").text


def test_the_settings_of_vite_reach_the_build_but_not_the_image(
    podman: tuple[str, ...], tmp_path: Path
) -> None:
    folder = tmp_path / "notes"
    run(*NUN_DB, "init", "--template=react", folder)
    settings = {".env.production", ".postcssrc.json", ".browserslistrc"}
    secrets = {".env", ".env.production.local", ".npmrc", "src/.npmrc", "nuntwist.env"}
    for name in settings | secrets:
        (folder / name).touch()
    # This stand-in for npm records what the build can see.
    npm = tmp_path / "bin/npm"
    npm.parent.mkdir()
    npm.write_text(
        "#!/bin/sh\nmkdir -p public node_modules; (find -printf '%P '; env) > public/seen"
    )
    npm.chmod(0o755)
    dockerfile = (folder / "Dockerfile").read_text().replace("# ARG", "ARG")
    dockerfile = re.sub(r"FROM \S+", "FROM scratch", dockerfile).replace("RUN npm", "RUN /mnt/npm")
    # The previous test covers the slow installation of the Python packages.
    (folder / "Dockerfile").write_text(re.sub(r"RUN ls (.*\\\n)*.*\n", "", dockerfile))
    variable = "VITE_SUPPORT_URL=/help"
    options = ("--layers=false", f"--volume={npm.parent}:/mnt:ro", f"--build-arg={variable}")
    # The programs of the host stand in for the base images.
    programs = filter(os.path.exists, ("/usr", "/bin", "/lib", "/lib64"))
    mounts = [f"--volume={path}:{path}:ro" for path in programs]
    run(*podman, "build", *mounts, *options, "--tag=notes", folder)

    script = "cat public/seen; echo IMAGE; find -printf '%P '"
    output = run(*podman, "run", "--rm", *mounts, "--entrypoint=sh", "notes", "-c", script)
    in_build, in_image = (set(part.split()) for part in output.split("IMAGE\n"))
    assert in_build >= {variable, *settings}
    assert not in_build & secrets
    assert "functions.py" in in_image
    assert not in_image & {"node_modules", *settings, *secrets}
    assert "VITE_" not in run(*podman, "inspect", "notes")


def test_a_port_in_use_is_reported_with_the_setting_that_changes_it(folder: Path) -> None:
    variables = SETTINGS | {"NUN_DBS_DIR": str(folder.with_name("data"))}
    environment = clean_environment(**variables, ACCOUNTS_MAIL="smtp://mail.test")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        command = (*NUN_DB, "serve", "--bind=127.0.0.1", f"--port={taken.getsockname()[1]}", folder)
        failed = subprocess.run(command, env=environment, capture_output=True, timeout=LIMIT)
    assert failed.returncode == 1
    assert b"set another address with --port or PORT." in failed.stderr

"""``nun-db accounts`` as a process: startup, logging, cleanup of sessions, backup and shutdown."""

import os
import socket
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import httpx
import psutil

from tests.support.processes.harness import wait_until

COMMAND = [sys.executable, "-m", "nuntwist.cli", "accounts"]


def environment(data: Path, **variables: str) -> dict[str, str]:
    defaults = {
        "ACCOUNTS_ORIGIN": "http://localhost:3013",
        "ACCOUNTS_ADDRESS": "127.0.0.1:0",
        "ACCOUNTS_DATA": str(data),
        "ACCOUNTS_MAIL": "print",
    }
    return os.environ | defaults | variables


@contextmanager
def running(data: Path, command: list[str]) -> Iterator[tuple[subprocess.Popen[str], str]]:
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, env=environment(data), text=True, **pipes) as child:
        try:
            line = child.stdout.readline()
            yield child, line.removeprefix("The accounts server listens on ").removesuffix(".\n")
        finally:
            child.kill()


def test_the_server_prints_codes_logs_once_stops_cleanly_and_deletes_expired_sessions(
    tmp_path: Path,
) -> None:
    (tmp_path / "rules.toml").write_text('[auth.accounts]\nname = "Notes"')
    with (
        running(tmp_path, [*COMMAND, "--app", str(tmp_path)]) as (child, address),
        httpx.Client(base_url=f"http://{address}/accounts/") as client,
    ):
        assert "Back to Notes" in client.get("login/").text
        assert "arena_max=1" in psutil.Process(child.pid).environ()["GLIBC_TUNABLES"]
        fields = {"email": "ann@a.test", "csrfmiddlewaretoken": client.cookies["csrftoken"]}
        client.post("login/", data=fields)
        assert child.stdout.readline().startswith("The code for ann@a.test is ")
        crafted = {"Origin": "http://localhost:3013", "Content-Type": "a/b; c*=unknown''%61"}
        assert client.post("token", headers=crafted).status_code == 200
        assert "a path of up to" in client.get("a" * 200).text
        for host in ("one.test", "two.test"):
            assert client.post("token", headers={"Host": host}).status_code == 400
        child.terminate()
        assert child.wait() == 0
        assert len(child.stderr.readlines()) == 1
    with closing(sqlite3.connect(tmp_path / "accounts.sqlite3", isolation_level=None)) as db:
        assert db.execute("UPDATE django_session SET expire_date = '2020-01-01'").rowcount == 1
        with running(tmp_path, COMMAND):
            query = "SELECT * FROM django_session"
            wait_until(lambda: not db.execute(query).fetchall(), "the deletion of the session")


def test_a_failed_start_prints_one_sentence(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        for variables, beginning in (
            ({"ACCOUNTS_ADDRESS": address}, f"Cannot listen on {address}"),
            ({"ACCOUNTS_MALE": "print"}, "ACCOUNTS_MALE is not a setting"),
        ):
            env = environment(tmp_path, **variables)
            result = subprocess.run(COMMAND, env=env, capture_output=True, text=True)
            assert (result.returncode, result.stderr.count("\n")) == (1, 1)
            assert result.stderr.startswith(beginning)


def test_production_creates_its_accounts_only_when_it_knows_who_may_sign_up(tmp_path: Path) -> None:
    production = ["env", "ACCOUNTS_ORIGIN=https://a.test"]
    env = environment(tmp_path)
    result = subprocess.run([*production, *COMMAND], env=env, capture_output=True, text=True)
    assert (result.returncode, list(tmp_path.iterdir())) == (1, [])
    assert result.stderr.startswith("Set ACCOUNTS_SIGN_UP to say who may create an account")
    # The second start is that of an existing installation.
    for setting in (["ACCOUNTS_SIGN_UP=closed"], []):
        with running(tmp_path, [*production, *setting, *COMMAND]) as (child, _):
            child.terminate()
            assert ("Anybody can sign up" in child.stderr.read()) == (not setting)
            assert child.wait() == 0


def test_a_password_is_set_from_standard_input_while_the_server_runs(tmp_path: Path) -> None:
    command = [*COMMAND, "set-password", "demo@a.test", "--create"]
    variables = os.environ | {"ACCOUNTS_DATA": str(tmp_path)}
    with (
        running(tmp_path, ["env", "ACCOUNTS_PASSWORDS=on", *COMMAND]) as (_, address),
        httpx.Client(base_url=f"http://{address}/accounts/", timeout=60) as client,
    ):
        subprocess.run(command, env=variables, input=b"\xef\xbb\xbfpurple walrus\r\n", check=True)
        headers = {"X-CSRFToken": client.get("login/password/").cookies["csrftoken"]}
        fields = {"login": "demo@a.test", "password": "purple walrus"}
        assert client.post("login/password/", data=fields, headers=headers).status_code == 302

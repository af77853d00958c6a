"""A deletion in the generated application stops the user's other devices at once."""

import itertools
import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import pytest

from nuntwist.cli import main
from nuntwist.client import Database, Forbidden, connect
from nuntwist.local_password import ensure_password, password_file
from tests.support.processes.dev import Dev
from tests.support.processes.harness import LIMIT
from tests.support.processes.instances import nun_db

_numbers = itertools.count()


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("deletion") / "notes"
    assert main(["init", "--accounts", str(folder)]) == 0
    rules = folder / "rules.toml"
    rules.write_text(rules.read_text().replace("20/minute", "1000/second"))
    return folder


@pytest.fixture
def dev(folder: Path) -> Iterator[Dev]:
    with Dev(folder) as dev:
        yield dev


@pytest.fixture
def laptop(dev: Dev) -> Iterator[httpx.Client]:
    with httpx.Client(base_url=dev.url, headers={"Origin": dev.url}, trust_env=False) as client:
        yield client


def grant_of(laptop: httpx.Client) -> Any:
    return laptop.post("/accounts/token").raise_for_status().json()


def sign_in(laptop: httpx.Client, dev: Dev) -> None:
    def submit(path: str, **fields: str) -> None:
        laptop.get(path)
        laptop.post(path, data=fields | {"csrfmiddlewaretoken": laptop.cookies["csrftoken"]})

    submit("/accounts/login/", email=f"user{next(_numbers)}@a.test")
    dev.wait_for("The code for")
    submit("/accounts/login/code/", code=re.findall(r"test is ([A-Z0-9-]+)", dev.printed())[-1])
    assert not grant_of(laptop)["guest"]


def write_until_refused(phone: Database, has_written: threading.Event) -> None:
    with suppress(Forbidden):
        for number in itertools.count():
            phone.set(f"notes/{phone.user}/{number + 1}", "milk")
            phone.remove(f"notes/{phone.user}/{number}")
            has_written.set()


@pytest.mark.sample(1)
@pytest.mark.parametrize("who", ["guest", "account", "admin", "account after a failure"])
def test_a_page_that_writes_during_the_deletion_leaves_nothing(
    dev: Dev, laptop: httpx.Client, folder: Path, who: str
) -> None:
    if who != "guest":
        sign_in(laptop, dev)
    grant = grant_of(laptop)
    password = ensure_password(password_file())
    has_written = threading.Event()
    with ThreadPoolExecutor() as pool, connect(dev.url, "app", token=grant["token"]) as phone:
        writing = pool.submit(write_until_refused, phone, has_written)
        assert has_written.wait(LIMIT)
        if who == "account after a failure":
            # The function has run, but the accounts server has not learnt that.
            phone.call("delete_account")
        if who == "admin":
            variables = {"ACCOUNTS_DATA": str(folder / ".nuntwist/accounts"), "NUN_URL": dev.url}
            status, output = nun_db("accounts", "delete", "-y", grant["user"], **variables)
            assert status == 0, output
        else:
            laptop.post("/accounts/delete", data={"user": grant["user"]}).raise_for_status()
        writing.result(LIMIT)
    assert grant_of(laptop)["user"] != grant["user"]
    with connect(dev.url, "app", user="nun", token=password) as admin:
        assert admin.count(f"notes/{grant['user']}/*") == 0

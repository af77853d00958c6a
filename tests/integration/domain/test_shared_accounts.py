"""Races of the accounts, in one server on SQLite and between two servers on PostgreSQL; and what
else differs on PostgreSQL."""

import itertools
import json
import re
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import pytest

from nuntwist.accounts.config import POOL_SIZE
from tests.support.browsers.domain import GitHub, Mail, served
from tests.support.processes.harness import LIMIT, clean_environment, wait_until
from tests.support.processes.instances import NUN_DB, nun_db
from tests.support.processes.visitor import ORIGIN
from tests.support.servers.postgresql import PASSWORD, Postgres, url_of

LOGIN = "/accounts/login/"
CODE = "/accounts/login/code/"
_numbers = itertools.count(1)


class SlowMail(Mail):
    """Holds back its greeting while ``is_open`` is clear."""

    is_open = threading.Event()
    waiting = threading.Semaphore(0)

    def handle(self) -> None:
        if not self.is_open.is_set():
            self.waiting.release()
            self.is_open.wait(LIMIT)
        super().handle()


@dataclass
class Browser:
    """Has cookies and an IP address, and talks to one server."""

    url: str
    cookies: dict[str, str]

    def __post_init__(self) -> None:
        self._address = f"203.0.113.{next(_numbers) % 250}"

    def send(self, method: str, path: str, **fields: str) -> httpx.Response:
        headers = {
            "Host": "app.test",
            "Origin": ORIGIN,
            "X-Forwarded-For": self._address,
            "X-Forwarded-Proto": "https",
            "Cookie": "; ".join(map("=".join, self.cookies.items())),
        }
        with httpx.Client(trust_env=False, verify=False, timeout=LIMIT) as client:
            response = client.request(method, self.url + path, headers=headers, data=fields or None)
        self.cookies.update(response.cookies)
        return response

    def submit(self, path: str, **fields: str) -> httpx.Response:
        if "csrftoken" not in self.cookies:
            self.send("GET", LOGIN)
        return self.send("POST", path, csrfmiddlewaretoken=self.cookies["csrftoken"], **fields)

    def grant(self) -> Any:
        return self.send("POST", "/accounts/token").raise_for_status().json()

    def ask(self, email: str) -> str:
        assert self.submit(LOGIN, email=email).status_code == 302
        return str(re.findall(r"(?m)^([A-Z0-9-]{6,})\r$", Mail.last[email])[0])

    def sign_in(self, email: str) -> Any:
        assert self.submit(CODE, code=self.ask(email)).status_code == 302
        return self.grant()


@dataclass
class Site:
    """The accounts servers of one database, and the variables that name it."""

    urls: list[str]
    variables: dict[str, str]

    def browser(self) -> Browser:
        return Browser(self.urls[0], {})

    def copies(self, browser: Browser, count: int) -> list[Browser]:
        """Return copies of a browser's cookies, which use the servers in turn."""
        urls = itertools.islice(itertools.cycle(self.urls), count)
        return [Browser(url, dict(browser.cookies)) for url in urls]


@contextmanager
def site_of(count: int, **variables: str) -> Iterator[Site]:
    """Start servers at the same moment."""
    SlowMail.is_open.set()
    with ExitStack() as stack:
        environment = clean_environment(
            ACCOUNTS_ORIGIN=ORIGIN,
            ACCOUNTS_SIGN_UP="open",
            ACCOUNTS_ADDRESS="127.0.0.1:0",
            ACCOUNTS_MAIL=f"smtp://{stack.enter_context(served(SlowMail))}",
            ACCOUNTS_PASSWORDS="on",
            ACCOUNTS_GITHUB_URL=f"http://{stack.enter_context(served(GitHub))}",
            ACCOUNTS_GITHUB_ID="id",
            ACCOUNTS_GITHUB_SECRET="secret",
            **variables,
        )
        command = [*NUN_DB, "accounts"]
        servers = []
        for _ in range(count):
            server = subprocess.Popen(command, env=environment, text=True, stdout=subprocess.PIPE)
            servers.append(stack.enter_context(server))
            stack.callback(server.kill)
        addresses = [re.findall(r"on (\S+)\.$", server.stdout.readline())[0] for server in servers]
        yield Site([f"http://{address}" for address in addresses], variables)


def at_once[Item](function: Callable[[Item], Any], items: list[Item]) -> list[Any]:
    barrier = threading.Barrier(len(items))

    def call(item: Item) -> Any:
        barrier.wait()
        return function(item)

    with ThreadPoolExecutor(len(items)) as threads:
        return list(threads.map(call, items))


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    with Postgres() as server:
        yield server


@pytest.fixture(scope="module")
def on_postgres(postgres: Postgres) -> Iterator[Site]:
    with site_of(2, ACCOUNTS_POSTGRES_URL=postgres.url) as site:
        yield site


@pytest.fixture(scope="module")
def on_sqlite(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with site_of(1, ACCOUNTS_DATA=str(tmp_path_factory.mktemp("accounts"))) as site:
        yield site


@pytest.fixture(params=["on_sqlite", "on_postgres"])
def site(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(request.param)


@pytest.mark.parametrize("attempt", range(3))
def test_parallel_guesses_of_a_code_are_all_counted(site: Site, attempt: int) -> None:
    browser = site.browser()
    browser.ask(f"guessed{attempt}@a.test")
    responses = at_once(lambda copy: copy.submit(CODE, code="WRONG1"), site.copies(browser, 16))
    # While a server checks one guess, the concurrent ones are refused, so the allowed attempts may
    # not be used up yet. Make further guesses one at a time.
    responses += [copy.submit(CODE, code="WRONG1") for copy in site.copies(browser, 3)]
    assert sum("Incorrect code" in response.text for response in responses) == 2


@pytest.mark.parametrize("attempt", range(3))
def test_a_code_works_once(site: Site, attempt: int) -> None:
    browser = site.browser()
    code = browser.ask(f"once{attempt}@a.test")
    copies = site.copies(browser, 8)
    responses = at_once(lambda copy: copy.submit(CODE, code=code), copies)
    assert {response.status_code for response in responses} <= {200, 302, 429}
    assert sum(not copy.grant()["guest"] for copy in copies) == 1


@pytest.mark.parametrize("attempt", range(3))
def test_only_one_of_several_concurrent_sign_ups_inherits_the_id_of_a_guest(
    site: Site, attempt: int
) -> None:
    first = site.browser()
    guest = first.grant()["user"]
    racers = site.copies(first, 8)
    codes = [racer.ask(f"racer{attempt}.{number}@a.test") for number, racer in enumerate(racers)]
    pairs = list(zip(racers, codes, strict=True))
    responses = at_once(lambda pair: pair[0].submit(CODE, code=pair[1]), pairs)
    assert {response.status_code for response in responses} == {302}
    users = {grant["user"] for grant in map(Browser.grant, racers) if not grant["guest"]}
    assert len(users) == len(racers)
    assert guest in users


@pytest.mark.parametrize("attempt", range(3))
def test_concurrent_first_codes_for_one_address_make_one_account(site: Site, attempt: int) -> None:
    email = f"twice{attempt}@a.test"
    first = site.browser()
    first.send("GET", LOGIN)
    responses = at_once(lambda copy: copy.submit(LOGIN, email=email), site.copies(first, 8))
    assert {response.status_code for response in responses} == {302}
    users = {copy.sign_in(email)["user"] for copy in site.copies(first, 2)}
    assert len(users) == 1


def test_a_session_cookie_with_nul_counts_as_none(site: Site) -> None:
    browser = Browser(site.urls[0], {"__Host-session": r'"abcdefgh\000"'})
    assert browser.grant()["guest"]
    assert not browser.sign_in("nul@a.test")["guest"]


def test_a_sign_in_with_a_provider_may_end_at_another_server_with_any_profile(site: Site) -> None:
    GitHub.documents["/api/v3/user"] = {"id": 7, "login": "odd", "name": "O\0dd", "bio": "\ud800"}
    address = {"email": "odd@a.test", "verified": True, "primary": True}
    GitHub.documents["/api/v3/user/emails"] = [address]
    browser = site.browser()
    provider = browser.submit("/accounts/github/login/").headers["Location"]
    callback = httpx.get(provider, trust_env=False).headers["Location"]
    browser.url = site.urls[-1]
    assert browser.send("GET", callback.removeprefix(ORIGIN)).status_code == 302
    assert browser.grant()["name"] == "O\ufffddd"


def test_a_connected_provider_works_at_every_server_until_the_address_changes(site: Site) -> None:
    def with_github(browser: Browser, route: str) -> Any:
        provider = browser.submit(f"/accounts/github/{route}/").headers["Location"]
        callback = httpx.get(provider, trust_env=False).headers["Location"]
        browser.url = site.urls[-1]
        assert browser.send("GET", callback.removeprefix(ORIGIN)).status_code == 302
        return browser.grant()["user"]

    GitHub.documents["/api/v3/user"] = {"id": 8, "login": "lost"}
    address = {"email": "lost@a.test", "verified": True, "primary": True}
    GitHub.documents["/api/v3/user/emails"] = [address]
    browser = site.browser()
    user = browser.sign_in("lost@a.test")["user"]
    with_github(browser, "connect")
    assert with_github(site.browser(), "login") == user
    wait_until(lambda: "GitHub (lost)" in Mail.last["lost@a.test"], "the notice")
    assert "github:lost" in nun_db("accounts", "list", user, **site.variables)[1]
    assert nun_db("accounts", "set-email", user, "found@a.test", **site.variables)[0] == 0
    assert all(copy.grant()["guest"] for copy in site.copies(browser, 2))
    assert with_github(site.browser(), "login") != user
    assert site.browser().sign_in("found@a.test")["user"] == user


def test_requests_that_wait_for_mail_leave_the_pool_to_the_others(on_postgres: Site) -> None:
    ann = on_postgres.browser()
    user = ann.sign_in("ann@a.test")["user"]
    # Eight requests talk to the mail server at once, and the others queue with their sessions.
    waiters = [on_postgres.browser() for _ in range(8 + 2 * POOL_SIZE)]
    for number, waiter in enumerate(waiters):
        waiter.ask(f"waiter{number}@a.test")
    SlowMail.is_open.clear()
    with ThreadPoolExecutor(len(waiters)) as threads:
        try:
            emails = [f"waiter{number}@a.test" for number in range(len(waiters))]
            asked = threads.map(Browser.ask, waiters, emails)
            assert all(SlowMail.waiting.acquire(timeout=LIMIT) for _ in range(8))
            assert ann.grant()["user"] == user
        finally:
            SlowMail.is_open.set()
        assert all(asked)


def test_an_outage_signs_nobody_out_and_ends_unaided(on_postgres: Site, postgres: Postgres) -> None:
    member, guest, newcomer = (on_postgres.browser() for _ in range(3))
    users = [member.sign_in("outage@a.test")["user"], guest.grant()["user"]]
    code = newcomer.ask("newcomer@a.test")
    requests = [
        lambda: member.send("POST", "/accounts/token"),
        lambda: member.send("GET", LOGIN),
        lambda: guest.send("POST", "/accounts/token"),
        lambda: newcomer.submit(CODE, code=code),
    ]
    postgres.crash()
    try:
        responses = at_once(lambda request: request(), requests)
    finally:
        postgres.start()
    for response in responses:
        assert (response.status_code, response.headers["Retry-After"]) == (503, "2")
        assert "Accounts are unavailable" in response.text
        assert not response.cookies
    wait_until(lambda: member.send("POST", "/accounts/token").is_success, "a token")
    assert [member.grant()["user"], guest.grant()["user"]] == users
    assert newcomer.submit(CODE, code=code).status_code == 302


@pytest.mark.campaign
def test_a_read_only_primary_serves_tokens_and_is_left_for_a_promoted_standby() -> None:
    with (
        Postgres() as primary,
        primary.add_standby() as standby,
        site_of(1, ACCOUNTS_POSTGRES_URL=url_of(primary.port, standby.port)) as site,
    ):
        member, newcomer = site.browser(), site.browser()
        user = member.sign_in("member@a.test")["user"]
        code = newcomer.ask("new@a.test")
        primary.configure("default_transaction_read_only", "on")
        responses = [
            site.browser().submit(LOGIN, email="member@a.test"),
            site.browser().submit("/accounts/github/login/"),
            newcomer.submit(CODE, code="WRONG1"),
            newcomer.submit(CODE, code=code),
            member.submit("/accounts/logout/"),
        ]
        assert [response.status_code for response in responses] == [503] * len(responses)
        assert member.grant()["user"] == user
        standby.promote()
        standby.configure("synchronous_standby_names", "")
        wait_until(lambda: newcomer.submit(CODE, code=code).status_code == 302, "the sign-in")
        assert not newcomer.grant()["guest"]
        # The old primary does not know this session, and must not stand in for its successor.
        standby.crash()
        for _ in range(POOL_SIZE + 1):
            assert newcomer.send("POST", "/accounts/token").status_code == 503


def test_a_frozen_primary_is_left_for_a_promoted_standby() -> None:
    with (
        Postgres() as primary,
        primary.add_standby() as standby,
        site_of(1, ACCOUNTS_POSTGRES_URL=url_of(primary.port, standby.port)) as site,
    ):
        member = site.browser()
        user = member.sign_in("member@a.test")["user"]
        primary.pause()
        assert member.send("POST", "/accounts/token").status_code == 503
        standby.promote()
        standby.configure("synchronous_standby_names", "")
        wait_until(lambda: member.send("POST", "/accounts/token").is_success, "a token")
        assert site.browser().sign_in("member@a.test")["user"] == user


@pytest.mark.campaign
def test_the_commands_work_on_postgres_and_a_backup_moves_in_both_directions(
    on_postgres: Site, tmp_path: Path
) -> None:
    first = on_postgres.variables
    guest = on_postgres.browser()
    bob = on_postgres.browser()
    users = [guest.grant()["user"], bob.sign_in("bob@a.test")["user"]]
    set_password = ("accounts", "set-password", "eve@a.test", "--create")
    assert nun_db(*set_password, text="purple walrus\n", **first)[0] == 0
    longest_id = "Xy9-" * 32
    waiting = on_postgres.browser()
    code = waiting.ask("waiting@a.test")
    lines = f"email,id\nimported@a.test,{longest_id}\nwaiting@a.test,7\nbob@a.test,\n"
    output = nun_db("accounts", "import", "-", text=lines, **first)[1]
    assert re.search(r"Created 2 accounts in the schema .*; 1 existed", output)
    waiting.submit(CODE, code=code)
    assert waiting.grant()["user"] == "account:7"
    listed = nun_db("accounts", "list", "--json", **first)[1]
    assert users[1] in [json.loads(line)["user"] for line in listed.splitlines()]

    sqlite = {"ACCOUNTS_DATA": str(tmp_path / "data")}
    second = first | {"NUN_SET_NAME": "second"}
    assert "There are no accounts in the schema" in nun_db("accounts", "list", **second)[1]
    for number, (source, target) in enumerate([(first, sqlite), (sqlite, second)]):
        file = tmp_path / f"{number}.zip"
        assert nun_db("accounts", "backup", file, **source)[0] == 0
        assert nun_db("accounts", "restore", file, **target)[0] == 0
        assert nun_db("accounts", "list", "--json", **target)[1] == listed
    status, output = nun_db("accounts", "restore", file, **second)
    assert status == 1
    assert "There are accounts in the schema nuntwist_accounts_second" in output

    with site_of(1, **second) as moved:
        assert [moved.copies(old, 1)[0].grant()["user"] for old in (guest, bob)] == users
        form = {"login": "eve@a.test", "password": "purple walrus"}
        assert moved.browser().submit("/accounts/login/password/", **form).status_code == 302
        assert moved.browser().sign_in("imported@a.test")["user"] == f"account:{longest_id}"
        moved.browser().sign_in("only-second@a.test")
    assert "No account matches" in nun_db("accounts", "list", "only-second", **first)[1]


def test_a_database_that_cannot_be_used_stops_the_start(postgres: Postgres) -> None:
    settings = {"ACCOUNTS_ORIGIN": ORIGIN, "ACCOUNTS_SIGN_UP": "open", "ACCOUNTS_MAIL": "print"}
    with postgres.pooler("pool_mode = transaction") as pooled:
        for url, reason in (
            (pooled, "set pool_mode = session"),
            (postgres.url.replace("nuntwist:", "nobody:"), "password authentication failed"),
        ):
            status, output = nun_db("accounts", **settings, ACCOUNTS_POSTGRES_URL=url)
            assert (status, output.count("\n")) == (1, 1)
            assert reason in output
            assert PASSWORD not in output


def test_production_creates_its_tables_only_when_it_knows_who_may_sign_up(
    postgres: Postgres,
) -> None:
    database = {"ACCOUNTS_POSTGRES_URL": postgres.url, "NUN_SET_NAME": "first_start"}
    settings = database | {"ACCOUNTS_ORIGIN": ORIGIN, "ACCOUNTS_MAIL": "print"}
    status, output = nun_db("accounts", **settings)
    assert (status, output.startswith("Set ACCOUNTS_SIGN_UP to say")) == (1, True)
    assert "There are no accounts" in nun_db("accounts", "list", **database)[1]
    with site_of(1, **database):
        pass
    # An existing installation gets as far as its address.
    assert "ACCOUNTS_ADDRESS must be" in nun_db("accounts", **settings, ACCOUNTS_ADDRESS=":x")[1]

"""The accounts server with the team chat behind Caddy: attacks, and use in a browser."""

import itertools
import re
import shutil
import ssl
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from typing import Any

import httpx
import jwt
import pytest

from nuntwist.client import Database, connect
from tests.support.browsers.browser import SECONDS, expect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.domain import GitHub, Mail, caddy, program, served
from tests.support.documents import ROOT
from tests.support.npm import BUILT, WEB, install, run
from tests.support.processes.harness import PASSWORD, USER, Process, wait_until
from tests.support.processes.instances import nun_db
from tests.support.processes.ports import free_ports
from tests.support.processes.wire import create_with_rules

GUESTS_AN_HOUR = 30
LOGIN = "/accounts/login/"
Page = Any
_numbers = itertools.count(10)


@dataclass
class Site:
    origin: str
    trust: ssl.SSLContext
    db: Database
    accounts_data: str


def chat_rules(origin: str, address: str) -> str:
    """Return the chat's rules, with the accounts server declared as an ordinary provider."""
    rules = (ROOT / "examples/chat/rules.toml").read_text()
    return re.sub(r"(?m)^anonymous = .*", "", rules) + (
        "[auth.providers.account]\n"
        f'issuer = "{origin}/accounts"\n'
        f'jwks_uri = "http://{address}/accounts/keys"\n'
        'audience = "chat"\n'
        'guest = { claim = "guest", has = true }\n'
    )


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    place = tmp_path_factory.mktemp("domain")
    chat = shutil.copytree(ROOT / "examples/chat", place / "examples/chat", ignore=BUILT)
    shutil.copytree(WEB, place / "nuntwist/web")
    install(chat)
    run(chat, "npm", "run", "build", VITE_ACCOUNTS="on")
    port, accounts_port = free_ports(2)
    origin = f"https://localhost:{port}"
    address = f"127.0.0.1:{accounts_port}"
    variables = {"NUN_APP": str(chat), "NUN_APP_DB": "chat", "NUN_TRUSTED_PROXIES": "127.0.0.1"}
    variables |= {"NUN_ACCOUNTS_PROXY": "on", "NUN_ACCOUNTS_URL": f"http://{address}"}
    with (
        Process(place / "node", variables=variables) as node,
        served(Mail) as mail,
        served(GitHub) as github,
    ):
        rules = chat_rules(origin, address) + '[keys.private]\nread = "signed-in"'
        create_with_rules(node, "chat", rules)
        url = f"http://127.0.0.1:{node.address('HTTP')[1]}"
        accounts = program(
            [sys.executable, "-m", "nuntwist.cli", "accounts"],
            port=accounts_port,
            cwd=place,
            ACCOUNTS_ORIGIN=origin,
            ACCOUNTS_SIGN_UP="open",
            ACCOUNTS_ADDRESS=address,
            ACCOUNTS_DATA=str(place / "accounts"),
            ACCOUNTS_NODE=url,
            ACCOUNTS_DATABASE="chat",
            ACCOUNTS_MAIL=f"smtp://{mail}",
            ACCOUNTS_GUESTS_AN_HOUR=str(GUESTS_AN_HOUR),
            ACCOUNTS_GITHUB_URL=f"http://{github}",
            ACCOUNTS_GITHUB_ID="id",
            ACCOUNTS_GITHUB_SECRET="secret",
            ACCOUNTS_GOOGLE_ID="id",
            ACCOUNTS_GOOGLE_SECRET="secret",
        )
        with (
            caddy(place, port, NODE_ADDRESS=url) as trust,
            accounts,
            connect(url, "chat", token="chat-token") as db,
        ):
            yield Site(origin=origin, trust=trust, db=db, accounts_data=str(place / "accounts"))


def code_for(email: str) -> str:
    return re.findall(r"(?m)^([A-Z0-9-]{6,})\r$", Mail.last.pop(email))[0]


# -- over HTTP -------------------------------------------------------------------------------------


class Device(httpx.Client):
    """A client with its own cookies and its own address."""

    def grant(self) -> Any:
        return self.post("/accounts/token").raise_for_status().json()

    def submit(self, path: str, follow: bool = True, **fields: str) -> httpx.Response:
        self.get(path)
        fields["csrfmiddlewaretoken"] = self.cookies["csrftoken"]
        return self.post(path, data=fields, follow_redirects=follow)

    def confirm(self, email: str) -> Any:
        self.submit(f"{LOGIN}code/", code=code_for(email)).raise_for_status()
        return self.grant()

    def sign_in(self, email: str) -> Any:
        self.submit(LOGIN, email=email).raise_for_status()
        return self.confirm(email.lower())

    def use_github(self, number: int, addresses: dict[str, bool]) -> httpx.Response:
        """Sign in through GitHub.

        :param addresses: whether each email address is verified. The first is the primary address.
        """
        profile = {"id": number, "login": f"user{number}", "email": [*addresses][-1]}
        GitHub.documents["/api/v3/user"] = profile
        GitHub.documents["/api/v3/user/emails"] = [
            {"email": email, "verified": verified, "primary": index == 0}
            for index, (email, verified) in enumerate(addresses.items())
        ]
        return self.submit("/accounts/github/login/")

    def read_private(self) -> int:
        bearer = {"Authorization": f"Bearer {self.grant()['token']}"}
        return self.get("/v1/db/chat/keys/private", headers=bearer).status_code


Devices = Callable[..., Device]


@pytest.fixture
def device(site: Site) -> Iterator[Devices]:
    with ExitStack() as stack:

        def device(cookies: httpx.Cookies | None = None) -> Device:
            address = f"127.0.0.{next(_numbers)}"
            client = Device(
                base_url=site.origin,
                headers={"Origin": site.origin},
                cookies=cookies,
                transport=httpx.HTTPTransport(verify=site.trust, local_address=address),
                timeout=SECONDS,
            )
            return stack.enter_context(client)

        yield device


def test_an_account_takes_the_id_of_its_guest_only_with_the_right_code(device: Devices) -> None:
    ann = device()
    guest = ann.grant()
    claims = jwt.decode(guest["token"], options={"verify_signature": False})
    assert claims["exp"] <= time.time() + 300
    stranger = device()
    stranger.grant()
    stranger.submit(LOGIN, email="ann@a.test")
    stranger.submit(f"{LOGIN}code/", code="WRONG1")
    assert stranger.read_private() == 403
    assert ann.sign_in("Ann@a.test")["user"] == guest["user"]
    assert ann.read_private() == 404
    session = next(cookie for cookie in ann.cookies.jar if cookie.name == "__Host-session")
    assert round((session.expires - time.time()) / 86_400) == 90


def test_github_sign_in_trusts_only_a_verified_primary_email_address(device: Devices) -> None:
    attacker = device()
    assert attacker.use_github(1, {"victim@a.test": False}).status_code == 403
    assert attacker.use_github(1, {"eve@a.test": False, "victim@a.test": True}).status_code == 403
    attacker.use_github(1, {"eve@a.test": True, "victim@a.test": True}).raise_for_status()
    assert not attacker.grant()["guest"]
    assert device().sign_in("victim@a.test")["user"] != attacker.grant()["user"]
    second = device()
    assert second.use_github(2, {"Victim@a.test": True}).status_code == 403
    assert second.grant()["guest"]


def test_a_unicode_email_address_that_lowercases_to_another_one_is_refused(device: Devices) -> None:
    attacker = device()
    assert attacker.use_github(4, {"\N{KELVIN SIGN}im@a.test": True}).status_code == 403
    assert device().sign_in("kim@a.test")["user"] != attacker.grant()["user"]


def test_a_code_requested_by_someone_else_does_not_block_sign_up_with_github(
    device: Devices,
) -> None:
    device().submit(LOGIN, email="git@a.test")
    first = device()
    user = first.grant()["user"]
    for client in (first, device()):
        client.use_github(3, {"git@a.test": True}).raise_for_status()
        assert client.grant().items() >= {"user": user, "guest": False}.items()


def test_the_third_wrong_code_is_explained(device: Devices) -> None:
    client = device()
    client.submit(LOGIN, email="wrong@a.test")
    responses = [client.submit(f"{LOGIN}code/", code="WRONG1") for _ in range(3)]
    assert "Too many failed" in responses[-1].text


def test_an_attacker_who_floods_a_mailbox_does_not_lock_out_its_owner(device: Devices) -> None:
    stranger = device()
    responses = [stranger.submit(LOGIN, email=f"flooded+{number}@a.test") for number in range(6)]
    assert [response.status_code for response in responses] == [200] * 5 + [429]
    assert not device().sign_in("flooded@a.test")["guest"]


def test_github_sign_in_refuses_unused_and_oversized_parameters(device: Devices) -> None:
    stranger = device()
    stranger.get(LOGIN)
    fields = {"csrfmiddlewaretoken": stranger.cookies["csrftoken"]}
    # The node refuses the longest query itself.
    statuses = {"process=connect": 400, f"next=/{'x' * 10_000}": 400, f"next=/{'x' * 20_000}": 431}
    for query, status in statuses.items():
        assert stranger.post(f"/accounts/github/login/?{query}", data=fields).status_code == status
    assert "__Host-session" not in stranger.cookies


def test_a_mail_outage_is_explained_and_sign_in_works_afterwards(
    device: Devices, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = device()
    with monkeypatch.context() as outage:
        outage.setattr(Mail, "handle", lambda _: None)
        assert "could not send" in client.submit(LOGIN, email="later@a.test").text
    assert not client.sign_in("later@a.test")["guest"]


def test_google_sign_in_requests_the_email_scope(device: Devices, site: Site) -> None:
    url = httpx.URL(device().submit("/accounts/google/login/", follow=False).headers["location"])
    assert url.params["redirect_uri"] == f"{site.origin}/accounts/google/login/callback/"
    assert "email" in url.params["scope"]


def test_cookies_copied_before_a_sign_up_neither_access_the_account_nor_end_its_session(
    device: Devices,
) -> None:
    owner = device()
    user = owner.grant()["user"]
    owner.submit(LOGIN, email="copied@a.test")
    copy = device(owner.cookies)
    owner.confirm("copied@a.test")
    late = copy.post("/accounts/token")
    assert late.json()["user"] != user
    assert "session" not in late.headers["set-cookie"]
    owner.cookies.extract_cookies(late)
    assert owner.grant()["user"] == user


@pytest.mark.parametrize("path", ["/accounts/token", "/accounts/delete"])
def test_other_origins_are_refused(device: Devices, path: str) -> None:
    client = device()
    for origin in ("https://evil.test", "https://localhost", "null"):
        assert client.post(path, headers={"Origin": origin}).status_code == 403
    assert client.get(path).status_code == 405


def test_new_guests_are_rate_limited_for_each_ip_address(device: Devices) -> None:
    client = device()
    for _ in range(GUESTS_AN_HOUR):
        client.cookies.clear()
        user = client.grant()["user"]
    assert client.grant()["user"] == user
    client.cookies.clear()
    forged = {"X-Forwarded-For": "10.1.1.1"}
    assert client.post("/accounts/token", headers=forged).status_code == 429
    assert device().grant()["guest"]


def test_a_deleted_id_is_never_used_again(device: Devices) -> None:
    owner = device()
    user = owner.grant()["user"]
    copy = device(owner.cookies)
    owner.sign_in("gone@a.test")
    assert owner.post("/accounts/delete", data={"user": "account:other"}).status_code == 409
    owner.post("/accounts/delete", data={"user": user}).raise_for_status()
    assert user not in (copy.grant()["user"], owner.sign_in("gone@a.test")["user"])


@pytest.mark.parametrize("path", ["password/reset/", "password/set/", "email/", "3rdparty/"])
def test_the_pages_for_passwords_and_extra_email_addresses_do_not_exist(
    device: Devices, path: str
) -> None:
    assert device().get(f"/accounts/{path}").status_code == 404


# -- in a browser ----------------------------------------------------------------------------------

STORED = """async () => {
    const result = (request) =>
        new Promise((done) => request.onsuccess = () => done(request.result));
    const values = [];
    for (const { name } of await indexedDB.databases()) {
        const db = await result(indexedDB.open(name));
        db.onversionchange = () => db.close();
        const stores = [...db.objectStoreNames]
            .map((store) => db.transaction(store).objectStore(store));
        values.push(await Promise.all(stores.map((store) => result(store.getAll()))));
        db.close();
    }
    return JSON.stringify(values, (_, value) => value instanceof Map ? [...value] : value);
}"""
# This script adds `cut()`, which disconnects the page from the node until the page is reloaded or
# `isCut` is set to false.
CUTTABLE = """
    window.WebSocket = class extends WebSocket {
        constructor(url) {
            super(window.isCut ? "wss://localhost:2" : url);
            const cutOthers = window.cut;
            window.cut = () => { window.isCut = true; this.close(); cutOthers?.(); };
        }
    };
"""
Pages = Callable[[], Page]


@pytest.fixture
def open_page(browser: Any, site: Site) -> Iterator[Pages]:
    with ExitStack() as stack:

        def open_page() -> Page:
            context = browser.new_context(base_url=site.origin, ignore_https_errors=True)
            stack.enter_context(context).set_default_timeout(SECONDS * 1000)
            context.add_init_script(CUTTABLE)
            page = context.new_page()
            page.on("dialog", lambda dialog: dialog.accept())
            page.goto("/")
            return page

        yield open_page


def submit(page: Page, label: str, text: str) -> None:
    field = page.get_by_label(label, exact=True)
    field.fill(text)
    field.press("Enter")


def create_room(page: Page, name: str, room: str) -> None:
    submit(page, "Your name", name)
    submit(page, "New room", room)
    expect(page.get_by_role("log")).to_be_visible()


def write_offline(page: Page, text: str) -> None:
    page.evaluate("cut()")
    expect(page.get_by_role("status")).to_contain_text("offline")
    submit(page, "Message", text)
    wait_until(lambda: text in page.evaluate(STORED), "the outbox")


def sign_in(page: Page, email: str) -> None:
    page.get_by_role("link", name="Your account").click()
    page.get_by_role("link", name="Sign in").click()
    submit(page, "Email:", email)
    expect(page.get_by_label("Code:")).to_be_visible()
    submit(page, "Code:", code_for(email))
    expect(page.get_by_role("link", name="Sign out")).to_be_visible()


def authors(site: Site) -> dict[str, str]:
    return {value["text"]: key.split("/")[2] for key, value in site.db.query("messages/*").items()}


def test_a_guest_keeps_offline_writes_on_sign_up_and_can_delete_the_account(
    open_page: Pages, site: Site
) -> None:
    laptop = open_page()
    create_room(laptop, "Ada", "Plans")
    write_offline(laptop, "from the train")
    assert "from the train" not in authors(site)
    sign_in(laptop, "ada@a.test")
    phone = open_page()
    create_room(phone, "Guest", "Scratch")
    write_offline(phone, "by another guest")
    sign_in(phone, "ada@a.test")
    phone.get_by_role("link", name="Plans").click()
    expect(phone.locator("article .body")).to_have_text(["from the train"])
    ada = authors(site)["from the train"]
    wait_until(lambda: "by another guest" in authors(site), "the guest's message")
    assert authors(site)["by another guest"] != ada

    asked: list[str] = []
    phone.on("request", lambda request: asked.append(request.url))
    write_offline(phone, "after a reconnect")
    phone.evaluate("isCut = false")
    expect(phone.get_by_role("status")).to_have_count(0)
    assert not [url for url in asked if "/accounts/" in url]
    wait_until(lambda: authors(site).get("after a reconnect") == ada, "the message")

    laptop.get_by_role("button", name="Delete my account").click()
    expect(laptop.get_by_text("You are a guest.")).to_be_visible()
    wait_until(lambda: ada not in authors(site).values(), "the removal of the messages")
    assert site.db.get(f"users/{ada}") is None


def test_the_first_writes_of_a_returning_user_belong_to_the_account(
    open_page: Pages, device: Devices, site: Site
) -> None:
    # This user returns from another service, so the id has a form that no guest's id has.
    former_id = "auth0|3F2B8C1E-9d4a-4e6f-8a7b-5c0d1e2f3a4b"
    lines = f"email,id\nback@a.test,{former_id}"
    assert nun_db("accounts", "import", "-", text=lines, ACCOUNTS_DATA=site.accounts_data)[0] == 0
    assert "Before you connect GitHub" in device().use_github(5, {"back@a.test": True}).text
    account = f"account:{former_id}"
    page = open_page()
    create_room(page, "Guest", "Lobby")
    write_offline(page, "before the sign-in")
    guest = page.evaluate("JSON.parse(localStorage['account confirmation']).user")
    page.goto(f"{LOGIN}?next=/healthz")
    submit(page, "Email:", "back@a.test")
    expect(page.get_by_label("Code:")).to_be_visible()
    submit(page, "Code:", code_for("back@a.test"))
    page.wait_for_url(re.compile(r"\d/healthz"))
    # This document has the origin of the chat, but runs none of its scripts.
    page.goto("/nuntwist.d.ts")
    page.on("console", lambda message: print(message.text))
    page.evaluate("""async () => {
        const { Accounts } = await import("/nuntwist-accounts.js");
        const { db, subscribe } = new Accounts({ database: "chat" });
        const write = (user) => db.set(`users/${user}`, { name: "Back" }).then(() => user);
        const announced = new Promise((done) => {
            subscribe((email) => email && done(write(db.user)));
        });
        Promise.all([announced, db.ready.then(() => write(db.user)), db.user ?? null])
            .then((users) => (window.users = users), console.error);
    }""")
    *writers, assumed = page.wait_for_function("window.users").json_value()
    assert (writers, assumed) == ([account, account], None)
    wait_until(lambda: "before the sign-in" in authors(site), "the guest's message")
    assert authors(site)["before the sign-in"] == guest != account


def signed_in_with_cache(page: Page, email: str) -> Page:
    create_room(page, "Bea", "Confidential")
    sign_in(page, email)
    wait_until(lambda: "Confidential" in page.evaluate(STORED), "the cache")
    return page


def test_the_sign_out_page_erases_the_cache(open_page: Pages) -> None:
    page = signed_in_with_cache(open_page(), "out@a.test")
    # Redirect away from the chat, so that only the sign-out page, and no script of the chat, can
    # have erased the cache.
    page.goto("/accounts/logout/?next=/healthz")
    page.get_by_role("button", name="Sign Out").click()
    page.wait_for_url(re.compile(r"\d/healthz"))
    assert "Confidential" not in page.evaluate(STORED)


# With this script, timers of 20 s run only when the test calls `expire()`.
MANUAL_TIMEOUTS = """{
    const { setTimeout: set, clearTimeout: clear } = window;
    const calls = new Map();
    window.setTimeout = (call, ms, ...rest) => {
        if (ms !== 20_000) return set(call, ms, ...rest);
        const timer = set(() => {});
        calls.set(timer, call);
        return timer;
    };
    window.clearTimeout = (timer) => { calls.delete(timer); clear(timer); };
    window.expire = () => [...calls].forEach(([timer, call]) => { calls.delete(timer); call(); });
}"""
WAITING_TABS = """async () =>
    (await navigator.locks.query()).pending.filter(({ name }) => name === "accounts").length"""


def test_tabs_pass_a_suspended_holder_of_the_lock_and_all_become_one_guest(
    browser: Any, site: Site
) -> None:
    with browser.new_context(base_url=site.origin, ignore_https_errors=True) as context:
        context.set_default_timeout(SECONDS * 1000)
        context.add_init_script(MANUAL_TIMEOUTS)
        errors: list[Any] = []
        context.on("weberror", lambda error: errors.append(error.error))
        holder, *others = tabs = [context.new_page() for _ in range(3)]
        logins: dict[Page, str] = {}

        def record_login(tab: Page, frame: str) -> None:
            if token := re.search(r'"token":"([^"]+)"', frame):
                logins[tab] = jwt.decode(token[1], options={"verify_signature": False})["sub"]

        for tab in tabs:
            record = partial(record_login, tab)
            tab.on("websocket", lambda socket, record=record: socket.on("framesent", record))
        held: list[Any] = []
        holder.route("**/token", lambda route: route.continue_() if held else held.append(route))
        with holder.expect_request("**/token"):
            holder.goto("/")
        debugger = context.new_cdp_session(holder)
        debugger.send("Debugger.enable")
        pauses: list[Any] = []
        debugger.on("Debugger.paused", lambda event: pauses.append(event))
        holder.evaluate("void setTimeout(() => { debugger; }, 100)")
        wait_until(lambda: others[0].evaluate("true") and pauses, "the suspension")
        for tab in others:
            tab.goto("/")
        wait_until(lambda: others[0].evaluate(WAITING_TABS) == 2, "the requests for the lock")
        assert not logins

        for tab in others:
            tab.evaluate("expire()")
        wait_until(lambda: others[0].evaluate("true") and len(logins) == 2, "the other tabs")
        debugger.send("Debugger.disable")
        wait_until(lambda: holder.evaluate("true") and len(logins) == 3, "the resumed tab")
        assert len(set(logins.values())) == 1
        assert not errors


def test_other_tabs_follow_a_sign_out(open_page: Pages) -> None:
    page = signed_in_with_cache(open_page(), "tabs@a.test")
    other = page.context.new_page()
    other.goto("/accounts/logout/")
    other.get_by_role("button", name="Sign Out").click()
    expect(page.get_by_text("Welcome to the team chat")).to_be_visible()
    assert "Confidential" not in page.evaluate(STORED)


def test_a_session_ended_from_another_device_is_signed_out_and_loses_its_cache(
    open_page: Pages, device: Devices
) -> None:
    page = signed_in_with_cache(open_page(), "lost@a.test")
    other = device()
    other.sign_in("lost@a.test")
    other.submit("/accounts/sessions/").raise_for_status()
    assert not other.grant()["guest"]
    page.reload()
    expect(page.get_by_text("Welcome to the team chat")).to_be_visible()
    wait_until(lambda: "Confidential" not in page.evaluate(STORED), "the deletion of the cache")


def test_unsent_writes_outlive_a_server_that_has_lost_its_accounts(
    open_page: Pages, site: Site
) -> None:
    page = open_page()
    create_room(page, "Bea", "Restored")
    room_url = page.url
    sign_in(page, "restored@a.test")
    page.goto(room_url)
    expect(page.get_by_label("Message", exact=True)).to_be_visible()
    account = page.evaluate("localStorage.account")
    write_offline(page, "before the loss")
    page.goto("/nuntwist.d.ts")
    # To the page, such a server has another key and does not know the session.
    cookies: Any = page.context.cookies()
    page.context.clear_cookies()
    assert page.evaluate("localStorage['account signer'] &&= 'another key'")
    page.goto("/")
    page.wait_for_function("!localStorage.account")
    create_room(page, "Interim", "Empty")
    page.context.add_cookies(cookies)
    page.reload()
    wait_until(lambda: "before the loss" in authors(site), "the account's message")
    assert authors(site)["before the loss"] == account


def test_the_console_works_on_the_domain(open_page: Pages) -> None:
    page = open_page()
    page.goto("/console")
    page.locator("[autocomplete=username]").fill(USER)
    submit(page, "Password", PASSWORD)
    expect(page.get_by_role("link", name="Functions")).to_be_visible()

"""A page with accounts whose browser believes that it is online, while nothing responds."""

from collections.abc import Iterator
from contextlib import closing

import pytest
from selenium.webdriver.common.keys import Keys

from tests.support.browsers.notes import printed_codes
from tests.support.browsers.webdriver import Browser, Tab
from tests.support.processes.dev import Dev
from tests.support.processes.fault_proxy import FaultProxy

RULES = """
[auth.accounts]
[keys."notes/{user}/{id}"]
list = "{user}"
create = "{user}"
"""
PAGE = """<script type="module">
import { Accounts } from "/nuntwist-accounts.js";
window.timeouts = 0;
window.checks = 0;
const browserFetch = fetch;
window.fetch = (address, options) => {
  if (address.endsWith("/healthz")) checks++;
  options.signal.addEventListener("abort", () => {
    if (options.signal.reason.name === "TimeoutError") timeouts++;
  });
  return browserFetch(address, options);
};
window.start = () => {
  window.accounts = new Accounts({ database: "app" });
  window.db = accounts.db;
  window.saved = db.ready.then(() => db.add(`notes/${db.user}/`, "milk"));
};
</script>"""


class Signal:
    """A line on which a connection that has lost data never recovers, and is not closed."""

    def __init__(self, port: int) -> None:
        self.is_lost = False
        self.proxy = FaultProxy(port, is_cut=lambda *_: self.is_lost)


@pytest.fixture(scope="module")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    folder = tmp_path_factory.mktemp("weak") / "app"
    (folder / "public").mkdir(parents=True)
    (folder / "public/index.html").write_text(PAGE)
    (folder / "rules.toml").write_text(RULES)
    with Dev(folder) as dev:
        yield dev


@pytest.fixture
def signal(dev: Dev) -> Iterator[Signal]:
    signal = Signal(dev.port)
    with closing(signal.proxy):
        yield signal


@pytest.fixture
def tab(any_browser: Browser, signal: Signal) -> Iterator[Tab]:
    """A tab that has visited the site as a guest."""
    tab = any_browser.open(signal.proxy.url)
    tab.run("start(); await saved")
    yield tab
    tab.driver.delete_all_cookies()


def sign_in(tab: Tab, dev: Dev, email: str) -> None:
    origin = tab.evaluate("location.origin")
    tab.goto(f"{origin}/accounts/login/")
    tab.find("[name=email]").send_keys(email, Keys.ENTER)
    tab.find("[name=code]").send_keys(printed_codes(dev)(email), Keys.ENTER)
    tab.wait_for("!!window.start")


@pytest.mark.sample(1)
def test_a_page_stores_a_note_in_the_silence_and_sends_it_at_the_return(
    tab: Tab, signal: Signal
) -> None:
    guest = tab.evaluate("db.user")
    tab.reload()
    signal.is_lost = True
    tab.run("start(); await db.ready")
    assert tab.evaluate("[db.user, accounts.state.status, db.pending]") == [guest, "guest", 1]
    tab.wait_for("checks >= 2")
    signal.is_lost = False
    assert tab.evaluate("saved").startswith(f"notes/{guest}/")
    tab.wait_for("db.status === 'online'")
    assert tab.evaluate("timeouts") == 0


@pytest.mark.sample(1)
def test_no_note_is_stored_as_the_guest_after_a_sign_in(
    any_browser: Browser, tab: Tab, signal: Signal, dev: Dev
) -> None:
    email = f"{any_browser.name}@example.com"
    sign_in(tab, dev, email)
    tab.run("start(); await saved")
    account = tab.evaluate("db.user")
    # Become another guest, who then signs in to that account.
    tab.driver.delete_all_cookies()
    tab.reload()
    tab.run("start(); await saved")
    assert tab.evaluate("db.user") != account
    sign_in(tab, dev, email)

    signal.is_lost = True
    tab.run("start()")
    tab.wait_for("checks >= 2")
    assert tab.evaluate("[db.user ?? null, accounts.state.status]") == [None, "loading"]
    signal.is_lost = False
    assert tab.evaluate("saved").startswith(f"notes/{account}/")

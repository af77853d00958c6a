"""The lab's application, and its pages in Chromium, which run ``activities.js``."""

import json
import re
import shutil
import time
from pathlib import Path
from typing import Any, NamedTuple

from tests.support.browsers.domain import Mail
from tests.support.processes.instances import nun_db

ACTIVITIES = ("write", "token", "upload", "reload")
RECOVERY_LIMIT = 120.0
"""After this many seconds, the lab stops waiting for a page."""
STREAK = 3
"""An activity has resumed when this many attempts in a row have succeeded."""
_RULES = """
[keys."ledger/{write}"]
list = "anyone"
read = "anyone"
write = "signed-in"
rate = "100/second"
max_bytes = 100

[keys.news]
read = "anyone"

[keys."photos/{user}"]
read = "{user}"
write = "{user}"
rate = "100/second"
max_bytes = 500
file = { max_bytes = "1MiB", types = ["text/plain"] }
"""


def write_application(folder: Path) -> Path:
    """Write the template with accounts, with the lab's rules and script. Return the folder."""
    assert nun_db("init", "--accounts", folder)[0] == 0
    rules = folder / "rules.toml"
    with_bans = rules.read_text().replace(
        'banned = "exists deleted/{me}"', 'banned = ["exists deleted/{me}", "exists bans/{me}"]'
    )
    rules.write_text(with_bans + _RULES)
    shutil.copy(Path(__file__).with_name("activities.js"), folder / "public/app.js")
    return folder


class PageAttempt(NamedTuple):
    """One attempt of an activity. Its times are those of ``time.time()``."""

    activity: str
    began: float
    ended: float | None
    error: str | None


class LabPage:
    """A page in a browser profile of its own.

    :ivar tab: Playwright's page, in which ``lab.db`` is the database, and ``lab.statuses`` has the
        times at which its status has changed.
    :ivar user: the id of the account, after the sign-in.
    :ivar sockets: the WebSockets that the page has opened.
    """

    def __init__(self, browser: Any, origin: str) -> None:
        self._origin = origin
        self.user = ""
        self.tab = browser.new_page(ignore_https_errors=True)
        self.tab.set_default_timeout(RECOVERY_LIMIT * 1000)
        self.sockets: list[Any] = []
        self.tab.on("websocket", lambda socket: self.sockets.append(socket))

    def sign_in(self, email: str) -> None:
        self.tab.goto(f"{self._origin}/accounts/login/")
        self.tab.locator("input[name=email]").fill(email)
        self.tab.keyboard.press("Enter")
        self.tab.locator("input[name=code]").wait_for()
        (code,) = re.findall(r"(?m)^([A-Z0-9-]{6,})\r$", Mail.last.pop(email))
        self.tab.locator("input[name=code]").fill(code)
        self.tab.keyboard.press("Enter")
        self.tab.wait_for_url(f"{self._origin}/")
        self._wait_until_online()
        self.user = self.tab.evaluate("lab.db.user")

    def load(self) -> None:
        """Load the page, and wait until it is online."""
        assert self.tab.goto(self._origin).ok
        self._wait_until_online()

    def load_from(self, sticky_cookie: str) -> bool:
        """Load the page from one instance. Return False if the proxy has chosen another one."""
        context = self.tab.context
        context.add_cookies([{"name": "instance", "value": sticky_cookie, "url": self._origin}])
        self.load()
        return any(cookie["value"] == sticky_cookie for cookie in context.cookies())

    def _wait_until_online(self) -> None:
        self.tab.wait_for_function("window.lab?.db.status === 'online'", polling=100)

    def wait_for_news(self, text: str) -> float:
        """Wait until the watch of the key ``news`` has had this value or kind of error, and return
        the time of that."""
        handle = self.tab.wait_for_function("(text) => lab.news[text]", arg=text, polling=100)
        return float(handle.json_value())

    def start(self) -> None:
        self.tab.evaluate("lab.start()")

    def stop(self) -> list[str]:
        """End the activities, and return the keys of the acknowledged writes.

        :raise AssertionError: if a write has failed, or the user was signed out.
        """
        self.tab.evaluate("lab.stop()")
        self.tab.wait_for_function("!lab.db.pending", polling=100)
        assert [attempt for attempt in self.attempts("write") if attempt.error] == []
        assert set(self.tab.evaluate("[lab.db.user, ...lab.users]")) == {self.user}
        return list(self.tab.evaluate("lab.acknowledged"))

    def attempts(self, activity: str) -> list[PageAttempt]:
        # Playwright converts one string much faster than many objects.
        records = json.loads(self.tab.evaluate("JSON.stringify(lab.attempts)"))
        return [PageAttempt(**record) for record in records if record["activity"] == activity]

    def seconds_until_resumed(self, activity: str, since: float) -> float:
        """Wait until an activity works. Return how long after ``since`` it first succeeded without
        a later failure. Only attempts that began after that time count."""
        while True:
            successes: list[float] = []
            for attempt in self.attempts(activity):
                if attempt.error:
                    successes.clear()
                elif attempt.began >= since and attempt.ended:
                    successes.append(attempt.ended)
            if len(successes) >= STREAK:
                return successes[0] - since
            assert time.time() < since + RECOVERY_LIMIT, self.attempts(activity)[-STREAK:]
            self.tab.wait_for_timeout(250)

"""An application with anonymous users gets accounts, as docs/guide/accounts.md describes."""

from pathlib import Path
from typing import Any

import pytest

from nuntwist.client import connect
from nuntwist.local_password import ensure_password, password_file
from tests.support.browsers.browser import SECONDS, browser, pytestmark
from tests.support.documents import ROOT, block
from tests.support.processes.dev import Dev
from tests.support.processes.harness import wait_until

__all__ = ["browser", "pytestmark"]

GUIDE = ROOT / "docs/guide/accounts.md"
ANONYMOUS = 'anonymous = "100/hour"'
RULES = f"""
[auth]
{ANONYMOUS}

[keys."notes/{{user}}/{{id}}"]
list = "{{user}}"
create = "{{user}}"
delete = "{{user}}"
created = "at"
rate = "10/second"
schema.type = "object"
"""
FORMER_PAGE = """async () => {
  const { connect } = await import("/nuntwist.js");
  const db = connect({ database: "app" });
  await db.ready;
  return db.user;
}"""


@pytest.mark.campaign
def test_the_page_moves_more_keys_than_its_rate_allows_at_once(
    browser: Any, tmp_path: Path
) -> None:
    folder = tmp_path / "notes"
    (folder / "public").mkdir(parents=True)
    (folder / "rules.toml").write_text(RULES)
    (folder / "public/index.html").write_text("<!doctype html><title>Notes</title>")
    connecting = block(GUIDE, "js", "Connect from the page")
    moving = block(GUIDE, "js", "Move the keys of anonymous users")
    (folder / "public/app.js").write_text(connecting + moving)
    with Dev(folder) as dev, browser.new_context() as context:
        context.set_default_timeout(SECONDS * 1000)
        page = context.new_page()
        page.goto(dev.url)
        former = page.evaluate(FORMER_PAGE)
        with connect(dev.url, "app", user="nun", token=ensure_password(password_file())) as admin:
            for number in range(30):
                admin.set(f"notes/{former}/{number:02}", {"number": number})
            # Under dev, nothing keeps a developer from dropping the anonymous users at once.
            dev.edit("rules.toml", ANONYMOUS, "accounts = {}", prints="Reloaded")
            dev.edit("rules.toml", "accounts =", f"{ANONYMOUS}\naccounts =", prints="Reloaded")
        page.reload()
        user = page.evaluate("fetch('/accounts/token', { method: 'POST' }).then((r) => r.json())")[
            "user"
        ]
        with connect(dev.url, "app", user="nun", token=ensure_password(password_file())) as admin:
            # An earlier visit has ended between the two writes of a move.
            admin.set(f"notes/{user}/00", {"number": 0})
            page.add_script_tag(url="/app.js", type="module")
            wait_until(lambda: admin.count(f"notes/{former}/*") == 0, "the move")
            moved = admin.query(f"notes/{user}/*")
        assert [note["number"] for note in moved.values()] == list(range(30))

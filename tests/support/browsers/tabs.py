"""Drives three tabs of one browser profile, which keep writing while faults are injected into the
tabs, their storage, the network and the node.

The tabs use only the public API of the JavaScript client. Each write has an id in its key or its
value, so the node's keys show how often the write was applied, and their versions show when.
"""

import json
import random
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.support.browsers.browser import BROWSER_OPTIONS, CHROMIUM, SECONDS, playwright
from tests.support.browsers.network import serving
from tests.support.processes.fault_proxy import FaultProxy, Mode
from tests.support.processes.harness import ROOT, Process
from tests.support.processes.ports import free_ports
from tests.support.processes.wire import Wire, create_with_rules

RULES = """
auth.anonymous = "600/hour"

[keys."data/{id}"]
list = "anyone"
write = "anyone"
rate = "30/second"
schema.type = ["string", "integer"]
"""
KINDS = ["set", "add", "increment", "transaction"] * 4 + ["refused"]
OUTAGES: list[Mode] = ["refuses", "drops", "drops answers", "delays"]
STORAGE_FAULTS = ["fails", "fails once", "closes", "closes once", "hangs", "hangs after a commit"]
"""The ways in which IndexedDB fails: it aborts transactions, closes the connection, or hangs.

Without ``once``, the fault lasts until the page is unloaded, and reopening the database fails too.
"""
IS_FINISHED = "db.status === 'online' && db.count('data/*').then(() => !db.pending)"
MODULE = {path.name: path.read_text() for path in (ROOT / "nuntwist/web").glob("*.js")}


@dataclass
class Write:
    """A write that a tab issued, and its outcome.

    :ivar returns: how often the page had returned from the back/forward cache before the write.
    :ivar is_online: whether the client was online, in which case a rate limit may reject the write.
    :ivar is_safe: whether the write must not be lost. It is false if the tab crashed before the
        write was known to be stored, or if ``db.durable`` reported an injected storage fault.
    :ivar is_saved: whether the test saw the write in the browser's storage, or saw the node
        acknowledge it. If so, no later fault may lose the write.
    :ivar has_storage: false if a storage fault was planned in the tab.
    :ivar runs: how often the node applied the write, according to its keys.
    :ivar version: the version of the written key.
    :ivar events: the results and errors that any tab received for the write.
    """

    id: str
    tab: str
    session: str
    returns: int
    is_online: bool
    is_safe: bool = True
    is_saved: bool = False
    has_storage: bool = True
    runs: int = 0
    version: str = ""
    events: list[dict[str, Any]] = field(default_factory=list)

    @property
    def place(self) -> int:
        """The log index of the write."""
        return int(self.version.partition("-")[0])

    @property
    def has_moved(self) -> bool:
        """Whether another tab has taken this write from the shared outbox to send it itself."""
        return any(event["tab"] != self.tab for event in self.events)

    def shares_session_with(self, later: Write) -> bool:
        """Whether a later write stayed in the session of this one. A page that returns from the
        back/forward cache gives up its stored writes if another tab may have adopted them, and
        submits its newer writes in a new session."""
        is_given_up = self.has_moved or any(
            event.get("failed") == "outcome_unknown" and not event.get("isAdopted")
            for event in self.events
        )
        return later.session == self.session and not (is_given_up and later.returns > self.returns)

    @property
    def failures(self) -> set[str]:
        """The kinds of the errors that were reported."""
        return {event["failed"] for event in self.events if "failed" in event}

    def faults(self) -> Iterator[str]:
        """Yield each way in which the write's outcome violates the exactly-once guarantee."""
        responses = {event["done"] for event in self.events if "done" in event}
        is_valid = not self.id.startswith("refused")
        allowed = {"outcome_unknown"}
        allowed |= {"rate_limited"} if self.is_online else set()
        allowed |= set() if is_valid else {"invalid"}
        # When another tab adopts a write from the outbox, the original tab reports
        # `outcome_unknown`. That error therefore does not count as a report that the write failed.
        is_reported = any(
            event.get("isAdopted") or event["failed"] != "outcome_unknown"
            for event in self.events
            if "failed" in event
        )
        if self.runs > 1 or responses - {True, self.version}:
            yield "repeated"
        if not self.runs and (responses or (self.is_safe and not is_reported)):
            yield "lost"
        if self.failures - allowed:
            yield "dropped"
        if self.runs and self.failures - {"outcome_unknown"}:
            yield "done but reported as failed"


class Tabs:
    """A browser with its tabs and their writes. A closed tab is reopened when it is next used."""

    def __init__(
        self, launch: Callable[[], Any], node: Process, network: FaultProxy, url: str
    ) -> None:
        self.node, self.network = node, network
        self.writes: list[Write] = []
        self.events: list[dict[str, Any]] = []
        self._launch, self._url = launch, url
        self._context = launch()
        self._pages: dict[str, Any] = {}
        self._away: set[str] = set()
        self._broken: set[str] = set()
        # Log in once, because the client cannot store writes before its first login.
        self.wait("a", "db.status === 'online' && db.durable")

    def write(self, tab: str, kinds: list[str]) -> list[Write]:
        """Issue writes in a tab, after opening it or navigating back to it if necessary."""
        return self._write(tab, kinds, "(ids) => (window.db ? write : start)(ids)")

    def write_on_leaving(self, tab: str, kinds: list[str]) -> None:
        """Make a tab issue writes in its next ``pagehide`` handler."""
        self.write(tab, [])
        # The empty session id is a placeholder. The tab records the real id when it issues the
        # writes.
        placeholder = "{ session: '', returns: 0, isOnline: false }"
        self._write(tab, kinds, f"(ids) => (writeOnLeaving(ids), {placeholder})")

    def break_storage(self, tab: str, fault: str, *, after: int = 0) -> None:
        """Make IndexedDB fail in a tab, whose client need not be connected yet.

        :param fault: one of ``STORAGE_FAULTS``, or ``is full``, which includes ``localStorage``.
        :param after: how many more ``open`` calls and transactions succeed on the outbox's
            database.
        """
        page = self._page(tab)
        if page.evaluate("!!window.db") and tab not in self._broken:
            self._page_with_storage(tab)
        page.evaluate(f"breakStorage({fault!r}, {after})")
        self._broken.add(tab)

    def mend_storage(self, tab: str) -> None:
        """Make IndexedDB work again in a tab."""
        self._page(tab).evaluate("mendStorage()")

    def wait(self, tab: str, condition: str) -> None:
        """Wait until an expression is true in a tab."""
        self.write(tab, [])
        self._until(lambda: self._pages[tab].evaluate(condition), f"{condition} in tab {tab}")

    def reload(self, tab: str) -> None:
        """Reload a tab. Its new client does not connect until the next call of :meth:`write`."""
        self._page_with_storage(tab, waits=False).reload()
        self._broken.discard(tab)

    def leave(self, tab: str) -> None:
        """Go to another page, so that the tab's page enters the back/forward cache."""
        self._page_with_storage(tab, waits=False).goto(self._url.replace("tab.html", "away.html"))
        self._away.add(tab)

    def close(self, tab: str) -> None:
        """Close a tab."""
        self._page_with_storage(tab).close()
        del self._pages[tab]
        self._broken.discard(tab)

    def crash(self, tab: str) -> None:
        """Issue two more writes in a tab, and crash its process at once. Those two writes are
        allowed to be lost."""
        page = self._page_with_storage(tab)
        for write in self.write(tab, ["increment", "transaction"]):
            write.is_safe = False
        with page.expect_event("crash"), suppress(playwright.Error):
            page.goto("chrome://kill")
        self._pages.pop(tab).close()
        self._broken.discard(tab)

    def restart(self) -> None:
        """Quit the browser, and start it with the same profile."""
        for tab in set(self._pages) - self._away:
            self._page_with_storage(tab)
        self.quit()
        self._context = self._launch()
        self._pages.clear()
        self._away.clear()
        self._broken.clear()

    def quit(self) -> None:
        """Quit the browser."""
        self._context.close()

    def switch(self, mode: Mode) -> None:
        """Change the network's mode. Tabs get an ``online`` event, but never an ``offline`` one."""
        self.network.switch(mode)
        for tab in set(self._pages) - self._away if mode == "open" else ():
            self._pages[tab].evaluate("dispatchEvent(new Event('online'))")

    def kill_node(self) -> None:
        """Kill the node, and start it again."""
        self.node.kill()
        self.node.start()

    def entries(self) -> list[dict[str, Any]]:
        """Read all keys from the node."""
        with closing(Wire(self.node, "tabs", token="tabs-token")) as wire:
            response = wire.call("get", pattern="data/*", limit=1000)
        assert not response["more"]
        return list(response["entries"])

    def finish(self, tabs: str = "abc", patience: float = SECONDS) -> list[str]:
        """Restore the network, and wait until the tabs have sent all their writes. Return a
        description of each violated guarantee, such as a lost, repeated or reordered write.

        :param patience: how many seconds the caches may take to match the node.
        """
        self.switch("open")
        # A tab must send all its writes even while its storage is broken. It is then reloaded, so
        # that it also finds any writes that are left in the outbox.
        for tab in sorted(self._broken):
            self.wait(tab, IS_FINISHED)
            self.reload(tab)
        for tab in tabs * 2:
            self.wait(tab, IS_FINISHED)
        entries = self.entries()
        keys = {entry["key"]: entry["value"] for entry in entries}
        faults = self._compare_caches(tabs, keys, patience)
        stored = self._pages[tabs[0]].evaluate("Object.entries(localStorage)")
        self.events = [json.loads(text) for name, text in stored if name.startswith("event ")]
        self._trace(entries)
        faults += [f"page: {event}" for event in self.events if "fault" in event]
        faults += [f"{fault}: {write}" for write in self.writes for fault in write.faults()]
        total = sum(write.runs for write in self.writes if write.id.startswith("transaction"))
        if total != keys.get("data/total", 0):
            faults.append(f"total: {keys.get('data/total')} after {total} transactions")
        return [*faults, *self._overtaken(), *self._excused()]

    def _page(self, tab: str) -> Any:
        """Return a tab's page, after opening it or navigating back to it if necessary."""
        if tab not in self._pages:
            self._pages[tab] = self._context.new_page()
            self._pages[tab].goto(f"{self._url}&tab={tab}")
        page = self._pages[tab]
        if tab in self._away:
            self._away.remove(tab)
            page.evaluate("setTimeout(() => history.back())")
            self._until(lambda: page.evaluate("!!window.start"), "the way back")
        return page

    def _write(self, tab: str, kinds: list[str], function: str) -> list[Write]:
        names = [f"{kind}-{len(self.writes) + place}-id" for place, kind in enumerate(kinds)]
        created = self._page(tab).evaluate(function, names)
        writes = [
            Write(
                id=name,
                tab=tab,
                session=created["session"],
                returns=created["returns"],
                is_online=created["isOnline"],
                has_storage=tab not in self._broken,
            )
            for name in names
        ]
        self.writes += writes
        return writes

    def _page_with_storage(self, tab: str, *, waits: bool = True) -> Any:
        """Return a tab's page once its writes are stored, or ``db.durable`` has become false.

        :param waits: whether to wait at all. Pass false before leaving the page, to test that the
            client stores its remaining writes in its ``pagehide`` handler.
        """
        self.write(tab, [])
        page = self._pages[tab]
        sessions = page.evaluate("[...sessions]")
        writes = [write for write in self.writes if write.session in sessions and write.is_safe]

        def are_settled() -> bool:
            is_excused = tab in self._broken and not page.evaluate("db.durable")
            unsafe = page.evaluate("unsafe", [write.id for write in writes if not write.is_saved])
            for write in writes:
                write.is_saved = write.id not in unsafe
                write.is_safe = write.is_saved or not is_excused
            return is_excused or not unsafe or not waits

        self._until(are_settled, f"the storage of tab {tab}")
        return page

    def _until(self, holds: Callable[[], object], what: str, seconds: float = SECONDS) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            # Playwright cannot evaluate a script while the page is navigating.
            with suppress(playwright.Error):
                if holds():
                    return
            time.sleep(0.02)
        raise TimeoutError(f"waited in vain for {what}")

    def _compare_caches(self, tabs: str, keys: dict[str, Any], patience: float) -> list[str]:
        """Check that each tab shows the node's keys, and that a new offline page shows them from
        the cache. Return a description of the mismatch, or an empty list."""

        def shows(page: Any, from_cache: bool) -> bool:
            first = [list(pair) for pair in keys.items()][:5]
            wanted = [{"keys": keys, "fromCache": from_cache}, first]
            return bool(page.evaluate("[window.all, window.first]") == wanted)

        def new_page_shows() -> bool:
            page.goto(f"{self._url}&tab=new")
            page.evaluate("start([])")
            page.wait_for_function("window.all && window.first", timeout=patience * 1000)
            return shows(page, True)

        try:
            self._until(
                lambda: all(shows(self._pages[tab], False) for tab in tabs), "the tabs", patience
            )
            self.network.switch("refuses")
            page = self._context.new_page()
            self._until(new_page_shows, "a new page", patience)
        except TimeoutError as error:
            return [f"cache: {error}"]
        return []

    def _trace(self, entries: list[dict[str, Any]]) -> None:
        """Fill in each write's ``runs``, ``version`` and ``events``."""
        writes = {write.id: write for write in self.writes}
        for entry in entries:
            value = entry["value"]
            if entry["key"] != "data/total":
                write = writes[value if isinstance(value, str) else entry["key"][len("data/") :]]
                write.runs += 1 if isinstance(value, str) else value
                write.version = entry["version"]
        for event in self.events:
            if "id" in event:
                writes[event["id"]].events.append(event)
            if "made" in event:
                write = writes[event["id"]]
                write.session = event["made"]["session"]
                write.returns = event["made"]["returns"]
                write.is_online = event["made"]["isOnline"]
                write.is_safe = write.has_storage or event["isDurable"]

    def _excused(self) -> Iterator[str]:
        """Yield a violation if too many writes were not applied or have an unknown outcome.

        Without this check, a broken client could pass by reporting every write as failed.
        """
        valid = [one for one in self.writes if one.is_safe and not one.id.startswith("refused")]
        undone = sum(not write.runs for write in valid)
        unknown = sum(
            event.get("failed") == "outcome_unknown" and "isAdopted" in event
            for event in self.events
        )
        if undone > 0.2 * len(valid) or unknown > 0.05 * len(valid):
            yield f"excused: of {len(valid)} writes, {undone} are not done and {unknown} unknown"

    def _overtaken(self) -> Iterator[str]:
        """Check that writes were applied in order within a session, and across reloads of a tab.

        There are two exceptions. A write that another tab adopted may be overtaken by writes of
        a later session, and a client that cannot read its storage does not wait for earlier writes.
        """
        done = [write for write in self.writes if write.runs]
        for place, write in enumerate(done):
            for later in done[place + 1 :]:
                is_inherited = later.has_storage and not write.has_moved
                is_ordered = write.shares_session_with(later) or is_inherited
                if later.tab == write.tab and is_ordered and later.place < write.place:
                    yield f"overtaken: {write} by {later}"
                    break


@contextmanager
def open_tabs(directory: Path, module: Mapping[str, str] = MODULE) -> Iterator[Tabs]:
    """Start a node, a proxy and a browser. ``module`` maps the client's file names to sources."""
    (port,) = free_ports(1)
    names = ["tab.html", "failing-storage.js"]
    pages = {name: Path(__file__).with_name(name).read_text() for name in names}
    pages["away.html"] = "Away"
    with ExitStack() as stack:
        variables = {"NUN_HTTP_ADDR": f"127.0.0.1:{port}"}
        node = stack.enter_context(Process(directory / "node", variables=variables))
        create_with_rules(node, "tabs", RULES)
        network = stack.enter_context(closing(FaultProxy(port)))
        origin = stack.enter_context(serving({**module, **pages}))
        chromium = stack.enter_context(playwright.sync_playwright()).chromium

        def launch() -> Any:
            return chromium.launch_persistent_context(
                directory / "profile",
                executable_path=CHROMIUM,
                args=BROWSER_OPTIONS,
                ignore_default_args=["--disable-back-forward-cache"],
            )

        tabs = Tabs(launch, node, network, f"{origin}/tab.html?node={network.url}")
        stack.callback(tabs.quit)
        yield tabs


def act_at_random(tabs: Tabs, seed: int, rounds: int) -> None:
    """Run rounds of random writes. Each round injects every network, tab and node fault.

    Storage may start to fail before any write, and tabs may write in their ``pagehide`` handlers.
    """
    rng = random.Random(seed)
    steps: list[Callable[[str], None]] = [tabs.reload, tabs.leave] * 3 + [tabs.close, tabs.crash]

    def restart_browser(_: str) -> None:
        tabs.restart()

    def kill_node(_: str) -> None:
        tabs.kill_node()

    def write(tab: str) -> None:
        if rng.random() < 0.25:
            fault = rng.choice(STORAGE_FAULTS)
            after = rng.choice([0, 1, 1, 2, 3, 4])
            print(f"the storage of {tab} {fault}, after {after} steps")
            tabs.break_storage(tab, fault, after=after)
        elif rng.random() < 0.2:
            print(f"the storage of {tab} works")
            tabs.mend_storage(tab)
        tabs.write(tab, rng.choices(KINDS, k=rng.choice([1, 2, 3, 8])))

    steps += [restart_browser, kill_node]
    for _ in range(rounds):
        rng.shuffle(steps)
        for place, mode in enumerate(rng.sample(OUTAGES, len(OUTAGES))):
            begin = rng.choice([0, 0, 1])
            for number, step in enumerate(steps[place :: len(OUTAGES)]):
                if number == begin:
                    tabs.switch(mode)
                tab = rng.choice("abc")
                write(tab)
                if step in (tabs.reload, tabs.leave) and rng.random() < 0.5:
                    tabs.write_on_leaving(tab, rng.choices(KINDS, k=2))
                print(f"{mode if number >= begin else 'open'}: {step.__name__} {tab}")
                step(tab)
                write(rng.choice([tab, *"abc"]))
            tabs.switch("open")
            # Usually wait until a tab is online again. Otherwise every outage would begin while the
            # tabs are still logging in.
            if rng.random() < 0.7:
                tabs.wait(rng.choice("abc"), "db.status === 'online'")

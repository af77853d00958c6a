"""The JavaScript client's outbox in Chromium, with a real node. Each test has an empty profile."""

import itertools
import time
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.browsers.browser import SECONDS
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.inputs.jwts import encode_jwt
from tests.support.processes.harness import Process
from tests.support.processes.wire import create_with_rules

SECRET = "a-secret-of-signed-tokens-0123456789"
RULES = """
auth.anonymous = "1000/second"
[keys."free/{test}/{id}"]
list = "anyone"
write = "anyone"
rate = "10000/second"
[keys."slow/{test}/{id}"]
list = "anyone"
write = "anyone"
rate = "10/second"
[keys."rare/{test}/{id}"]
list = "anyone"
write = "anyone"
rate = "2/minute"
[keys."daily/{test}/{id}"]
list = "anyone"
write = "anyone"
rate = "1/day"
[keys."members/{room}/{user}"]
write = "{user}"
[keys."messages/{room}/{id}"]
list = "exists members/{room}/{me}"
write = "anyone"
publish = "anyone"
"""
PAGE = """<!doctype html><a href="empty.html">Away</a><script type="module">
import { connect } from "/nuntwist.js";
// `network` is "up", "down" (no socket opens), "lossy" (requests are lost) or "deaf" (answers are).
Object.assign(window, { network: "up", sent: [], errors: [], sockets: [] });
window.WebSocket = class extends WebSocket {
  constructor(url) {
    super(network === "down" ? "ws://127.0.0.1:2/" : url);
    sockets.push(this);
    this.addEventListener("message", (one) => network === "deaf" && one.stopImmediatePropagation());
  }
  send(text) {
    sent.push(JSON.parse(text));
    if (network !== "lossy") super.send(text);
  }
};
window.outcome = (promise) => promise.then(() => "done", (error) => error.kind ?? error.name);
window.until = async (holds) => {
  for (const end = performance.now() + 30000; !(await holds()); ) {
    await new Promise((resolve) => setTimeout(resolve, 5));
    if (performance.now() > end) throw new Error(`waited in vain for ${holds}`);
  }
};
window.start = (state, settings) => {
  network = state;
  window.db = connect({ database: "open", ...settings });
  db.onerror = (error, write) => errors.push([error.kind, write.method, write.params.key]);
  return until(() => db.status === (state === "down" ? "offline" : "online"));
};
window.change = async (state) => {
  network = state;
  if (state === "down") sockets.at(-1).onclose();
  dispatchEvent(new Event("online"));
  await until(() => db.status === (state === "down" ? "offline" : "online"));
};
window.records = () => new Promise((resolve) => {
  indexedDB.open("nuntwist outbox").onsuccess = ({ target: { result } }) => {
    result.transaction("writes").objectStore("writes").getAll().onsuccess = ({ target }) => {
      result.close();
      resolve(target.result.filter((record) => record.method));
    };
  };
});
window.stored = (count) => until(async () => (await records()).length === count);
window.locks = async () => (await navigator.locks.query()).held.length;
window.drained = () => until(async () => !(await records()).length && !db.pending);
</script>"""
_numbers = itertools.count()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    public = tmp_path_factory.mktemp("public")
    (public / "empty.html").write_text("<!doctype html><title>Empty</title>")
    (public / "page.html").write_text(PAGE)
    variables = {"NUN_PUBLIC_DIR": str(public)}
    with Process(tmp_path_factory.mktemp("node"), variables=variables) as node:
        create_with_rules(node, "open", RULES)
        node.create("signed", "signed-token")
        node.admin("use-db signed signed-token", f"set-signing-keys keep {SECRET}")
        yield node


def sign(user: str) -> str:
    claims = {"db": "signed", "sub": user, "exp": time.time() + 600, "permissions": "rwix *"}
    return encode_jwt(claims, SECRET)


class Tab:
    """A tab with the test page. In its scripts, ``@`` is replaced by a name unique to the test."""

    def __init__(self, context: Any, name: str) -> None:
        self.page, self._name = context.new_page(), name
        self.page.goto("/page.html")

    def run(self, script: str) -> Any:
        return self.page.evaluate(f"async () => {{ {script.replace('@', self._name)} }}")

    def reload(self, script: str) -> Any:
        self.page.reload()
        return self.run(script)


class Profile:
    def __init__(self, context: Any) -> None:
        self.context, self.name = context, f"t{next(_numbers)}"

    def tab(self, script: str = "") -> Tab:
        tab = Tab(self.context, self.name)
        tab.run(script)
        return tab


@pytest.fixture
def profile(browser: Any, node: Process) -> Iterator[Profile]:
    host, port = node.address("HTTP")
    context = browser.new_context(base_url=f"http://{host}:{port}")
    context.set_default_timeout(SECONDS * 1000)
    context.expose_function("sign", sign)
    errors: list[str] = []
    context.on("weberror", lambda error: errors.append(str(error.error)))
    yield Profile(context)
    context.close()
    assert errors == []


OFFLINE = 'await start("up"); await change("down");'


def test_offline_writes_are_shown_after_reloads_and_run_once_in_order(profile: Profile) -> None:
    tab = profile.tab(f'{OFFLINE} db.increment("free/@/n"); db.set("free/@/last", 1);')
    user = tab.run("return db.user")
    again = """const started = start("down"), user = db.user;
        db.increment("free/@/n"); db.set("free/@/last", 2);
        await started; await db.ready; await stored(4); await until(() => db.pending > 2);
        return [user, db.pending, db.durable, await locks()];"""
    assert tab.reload(again) == [user, 4, True, 1]
    online = """start("up"); db.set("free/@/last", 3);
        const values = [await db.get("free/@/n"), await db.get("free/@/last")];
        await drained(); await until(async () => !(await locks()));
        return [values, errors, sent.filter((one) => one.method === "set").length];"""
    assert tab.reload(online) == [[2, 3], [], 3]
    assert tab.reload('await start("up"); return db.get("free/@/n")') == 2


def test_a_write_is_stored_while_the_page_still_adopts_others(profile: Profile) -> None:
    tab = profile.tab(f'{OFFLINE} db.set("free/@/last", 1); await stored(1);')
    tab.reload(
        """navigator.locks.query = () => new Promise(() => {});
        start("down"); db.set("free/@/last", 2); await stored(2);"""
    )
    assert tab.reload('await start("up"); await drained(); return db.get("free/@/last")') == 2


@pytest.mark.parametrize("network", ["lossy", "deaf"])
def test_a_write_without_a_response_runs_once_after_a_reload(
    profile: Profile, network: str
) -> None:
    tab = profile.tab('await start("up"); await db.increment("free/@/n");')
    with tab.page.expect_navigation():
        tab.run(f'network = "{network}"; db.increment("free/@/n", 10); location.reload();')
    script = """await start("up"); await db.increment("free/@/n", 100); await drained();
        const [old, own] = sent.map((one) => one.params).filter((params) => params.once);
        const sum = await db.get("free/@/n");
        return [sum, errors, old.once, old.again, own.once, "session" in own];"""
    assert tab.run(script) == [111, [], 2, True, 1, False]


DRAG = """window.drag = (x) => db.merge("free/@/shape", { x }, { throttle: true }).catch(() => {});
await start("up"); await db.set("free/@/shape", { x: 0, y: 7 });"""
ABORT_COMMITS = """const { transaction } = IDBDatabase.prototype;
IDBDatabase.prototype.transaction = function (...all) {
  const one = transaction.apply(this, all);
  one.commit = () => {};
  queueMicrotask(() => one.abort());
  return one;
};"""
LAST_POSITION = 'await start("up"); await drained(); return db.get("free/@/shape")'


def test_an_offline_drag_is_one_record_with_its_last_position(profile: Profile) -> None:
    tab = profile.tab(
        f"""{DRAG} await change("down");
        for (let x = 1; x <= 100; x++) await (drag(x), new Promise((done) => setTimeout(done)));
        await until(async () => (await records())[0]?.params.value.x === 100);"""
    )
    assert tab.run("return [(await records()).length, db.pending]") == [1, 1]
    assert tab.reload(LAST_POSITION) == {"x": 100, "y": 7}


@pytest.mark.parametrize("network", ["down", "up"])
def test_a_reload_keeps_the_last_position_of_a_drag_whose_last_commit_is_aborted(
    profile: Profile, network: str
) -> None:
    # Online, the first write is sent, and the second waits because its timer never fires.
    begin = 'await change("down");' if network == "down" else "window.setTimeout = () => {};"
    tab = profile.tab(
        f"""{DRAG} await drained(); {begin} drag(1); drag(2);
        while (!(await records()).some(({{ params }}) => params.value.x === 2));
        await records(); {ABORT_COMMITS} drag(3);"""
    )
    assert tab.reload(LAST_POSITION) == {"x": 3, "y": 7}


def test_no_call_is_combined_into_a_write_that_is_being_marked_as_sent(profile: Profile) -> None:
    tab = profile.tab(
        f"""{DRAG} await change("down"); drag(1); await stored(1);
        const {{ transaction }} = IDBDatabase.prototype;
        IDBDatabase.prototype.transaction = function (...all) {{
          const isMark = this.name === "nuntwist outbox" && all[2].durability === "strict";
          if (isMark) window.last ??= Promise.resolve(2).then(drag);
          return transaction.apply(this, all);
        }};
        await change("up"); await until(() => window.last); await last;"""
    )
    merges = "sent.filter(({ method }) => method === 'merge')"
    assert tab.run(f"return {merges}.map(({{ params }}) => params.value.x)") == [1, 2]


def test_a_drag_of_an_ephemeral_key_is_combined_but_not_stored(profile: Profile) -> None:
    tab = profile.tab(
        f"""{OFFLINE} const options = {{ throttle: true, ephemeral: true, ttl_ms: 60000 }};
        window.calls = [1, 2, 3].map((x) => db.set("free/@/cursor", x, options));
        db.set("free/@/other", 1); await stored(1);"""
    )
    assert tab.run("return [db.pending, (await records())[0].params.value]") == [2, 1]
    script = """await change("up"); await Promise.all(calls);
    return [await db.get("free/@/cursor"), await db.expiresAt("free/@/cursor") > db.now()]"""
    assert tab.run(script) == [3, True]


def test_a_write_is_marked_as_sent_before_it_is_sent(profile: Profile) -> None:
    tab = profile.tab(f'{OFFLINE} db.increment("free/@/n"); await stored(1);')
    assert tab.run('return "sent" in (await records())[0]') is False
    tab.run(
        """const { transaction } = IDBDatabase.prototype, { send } = WebSocket.prototype;
        IDBDatabase.prototype.transaction = function (...all) {
          const one = transaction.apply(this, all);
          one.addEventListener("complete", () => (window.marked ||= one.durability === "strict"));
          return one;
        };
        WebSocket.prototype.send = function (text) {
          if (text.includes('"increment"')) [network, window.before] = ["deaf", window.marked];
          send.call(this, text);
        };
        change("up").catch(() => {}); await until(() => network === "deaf");"""
    )
    assert tab.run("return [before, (await records())[0].once]") == [True, 1]
    assert tab.reload('await start("up"); await drained(); return db.get("free/@/n")') == 1


COUNT_TRANSACTIONS = """await start("up"); await db.set("free/@/first", 0); await drained();
const { transaction } = IDBDatabase.prototype;
window.saves = 0;
IDBDatabase.prototype.transaction = function (...all) {
  if (all[1] === "readwrite") saves++;
  return transaction.apply(this, all);
};"""
# A transaction that keeps reading makes all later ones wait, until `isHeld` is cleared.
HOLD_STORAGE = """window.isHeld = true;
await new Promise((resolve) => {
  indexedDB.open("nuntwist outbox").onsuccess = ({ target: { result } }) => {
    const store = result.transaction("writes").objectStore("writes");
    const read = () => (isHeld ? (store.count().onsuccess = read) : result.close());
    resolve(read());
  };
});
// The outbox must not give up on the storage meanwhile, however slow the machine is.
window.setInterval = () => {};"""
RESPONSES = """window.responses = 0;
sockets.at(-1).addEventListener("message", () => responses++);"""


def test_a_burst_of_responses_shares_one_transaction(profile: Profile) -> None:
    tab = profile.tab(
        f"""{COUNT_TRANSACTIONS} {HOLD_STORAGE} {RESPONSES}
        window.writes = Array.from({{ length: 128 }}, () => db.increment("free/@/n"));
        await until(() => responses >= 64);"""
    )
    # Each response has deleted one record, and has asked to mark another as sent.
    assert tab.run("return saves") == 1
    script = 'isHeld = false; await Promise.all(writes); await drained(); return db.get("free/@/n")'
    assert tab.run(script) == 128


def test_a_new_write_is_sent_and_stored_without_waiting_for_a_transaction(profile: Profile) -> None:
    tab = profile.tab(f"{COUNT_TRANSACTIONS} {HOLD_STORAGE}")
    script = """const counts = [];
    for (const id of [1, 2, 3]) await db.set(`free/@/${id}`, id).then(() => counts.push(saves));
    return counts"""
    assert tab.run(script) == [1, 2, 3]


def test_a_reload_keeps_the_changes_that_wait_for_a_transaction(profile: Profile) -> None:
    tab = profile.tab(
        f"""{COUNT_TRANSACTIONS} await change("down");
        const aborting = new AbortController();
        outcome(db.increment("free/@/n", 1000, {{ signal: aborting.signal }})); await stored(1);
        {HOLD_STORAGE}
        db.increment("free/@/n"); await until(() => saves === 2);
        aborting.abort();"""
    )
    assert tab.run("return saves") == 2
    assert tab.reload('await start("up"); await drained(); return db.get("free/@/n")') == 1


def test_a_write_that_never_arrived_is_applied_after_more_than_half_an_hour(
    profile: Profile,
) -> None:
    tab = profile.tab(
        """await start("up"); network = "lossy"; db.increment("free/@/n");
        await change("down"); await stored(1);"""
    )
    script = """const { now } = Date; Date.now = () => now() + 40 * 60000;
        await start("up"); await drained(); return [errors, await db.get("free/@/n")];"""
    assert tab.reload(script) == [[], 1]


def test_a_stored_write_is_retried_with_the_token_of_its_first_login(
    profile: Profile,
) -> None:
    tab = profile.tab(
        """await start("up"); network = "lossy"; db.set("free/@/sent", 1);
        await change("down"); db.set("free/@/unsent", 1); await stored(2);"""
    )
    script = """const { now } = Date; Date.now = () => now() + 7 * 86400000;
        const { send } = WebSocket.prototype; const retried = [];
        WebSocket.prototype.send = function (text) {
          const { params } = JSON.parse(text);
          if (params?.retry_token) retried.push(params.key);
          send.call(this, text);
        };
        await start("up"); await drained();
        return [errors, retried, [...(await db.query("free/@/*")).entries.keys()]];"""
    key = f"free/{profile.name}/"
    assert tab.reload(script) == [[], [key + "sent"], [key + "sent", key + "unsent"]]


def test_only_the_writes_of_a_closed_tab_are_adopted_and_only_by_one_tab(profile: Profile) -> None:
    closed = profile.tab(f'{OFFLINE} db.increment("free/@/n", 1); await stored(1);')
    alive = profile.tab('await start("down"); db.increment("free/@/n", 10); await stored(2);')
    others = [profile.tab() for _ in range(3)]
    closed.page.close()
    alive.run("await until(async () => (await locks()) === 1)")
    for tab in others:
        tab.run('start("up")')
    for tab in others:
        tab.run('await stored(1); await db.get("free/@/n")')
    assert others[0].run('return db.get("free/@/n")') == 1
    assert alive.run('await change("up"); await drained(); return db.get("free/@/n")') == 11


def test_a_failed_write_of_a_closed_page_is_reported(profile: Profile) -> None:
    tab = profile.tab(f'{OFFLINE} db.set("closed/@", 1); db.set("free/@/a", 1); await stored(2);')
    script = 'await start("up"); await drained(); return [errors, await db.get("free/@/a")];'
    assert tab.reload(script) == [[["forbidden", "set", f"closed/{profile.name}"]], 1]


@pytest.mark.parametrize("is_adopted", [False, True])
def test_a_write_runs_once_when_its_page_returns_from_the_back_forward_cache(
    profile: Profile, is_adopted: bool
) -> None:
    tab = profile.tab(
        f"""{OFFLINE} window.id = db.id; window.write = outcome(db.increment("free/@/n"));
        await stored(1);"""
    )
    tab.page.get_by_role("link").click()
    other = profile.tab("await until(async () => !(await locks()))")
    if is_adopted:
        other.run('await start("up"); await drained();')
    tab.page.evaluate("setTimeout(() => history.back())")
    tab.page.wait_for_function("!!window.write", polling=10)
    script = """await change("up");
        return [await write, id === db.id, await db.increment("free/@/n")];"""
    assert tab.run(script) == ["outcome_unknown" if is_adopted else "done", not is_adopted, 2]


def test_a_returning_page_whose_writes_were_adopted_writes_in_a_new_session(
    profile: Profile,
) -> None:
    tab = profile.tab(
        f"""{OFFLINE} outcome(db.increment("free/@/n")); await stored(1);
        onpageshow = () => window.writes = [10, 100].map((by) => db.increment("free/@/n", by));"""
    )
    tab.page.get_by_role("link").click()
    profile.tab('await until(async () => !(await locks())); await start("up"); await drained();')
    tab.page.evaluate("setTimeout(() => history.back())")
    tab.page.wait_for_function("!!window.writes", polling=10)
    assert tab.run('await change("up"); return Promise.all(writes)') == [11, 111]


def test_a_refused_write_is_stored_until_its_failure_is_reported(profile: Profile) -> None:
    """The page reloads after the node has refused a write, but before the error is reported.

    A write's promise settles only once all watches have loaded. The test delays the error by never
    sending the watch request.
    """
    tab = profile.tab(
        f"""{OFFLINE} db.watch("free/@/*", () => {{}}); db.set("closed/@", 1); await stored(1);
        const {{ send }} = WebSocket.prototype;
        WebSocket.prototype.send = function (text) {{
          if (!text.includes('"watch"')) send.call(this, text);
          this.addEventListener("message", (one) => window.refused ||= /forbidden/.test(one.data));
        }};
        change("up").catch(() => {{}}); await until(() => window.refused); await records();"""
    )
    script = 'await start("up"); await db.get("free/@/a"); await drained(); return errors;'
    assert tab.reload(script) == [["forbidden", "set", f"closed/{profile.name}"]]


def test_writes_that_another_page_could_not_repeat_are_not_stored(profile: Profile) -> None:
    tab = profile.tab(
        f"""{OFFLINE} const signal = new AbortController();
        outcome(db.set("free/@/aborted", 1, {{ signal: signal.signal }})); await stored(1);
        signal.abort();
        db.set("free/@/here", {{}}, {{ ephemeral: true }}); db.merge("free/@/here", {{ x: 1 }});
        db.update("free/@/u", () => 1); db.removeMatching("free/@/*");
        db.call("append", "free/@/c");
        db.request("set", {{ key: "free/@/r", value: 1 }}); db.set("free/@/kept", 1);"""
    )
    assert tab.run("return (await records()).map((one) => one.params.key)") == [
        f"free/{profile.name}/kept"
    ]


def test_durable_is_false_while_a_write_waits_only_in_memory(profile: Profile) -> None:
    tab = profile.tab(OFFLINE)
    script = """const seen = [db.durable];
        const update = (options) => db.update("free/@/u", () => 1, options);
        for (const write of [update, (options) => db.removeMatching("free/@/*", options)]) {
          const control = new AbortController();
          const done = write({ signal: control.signal }).catch(() => {});
          seen.push(db.durable); control.abort(); await done; seen.push(db.durable);
        }
        return seen;"""
    assert tab.run(script) == [True, False, True, False, True]


def test_a_merge_is_stored_unless_its_key_has_really_become_ephemeral(profile: Profile) -> None:
    script = """await start("up", { database: "signed", token: "signed-token" });
        const ephemeral = true, never = { if_version: "1-1" };
        await outcome(db.set("free/@/failed", {}, { ephemeral, ...never }));
        await db.set("free/@/stays", {}, { ephemeral });
        await outcome(db.set("free/@/stays", {}, never));
        await db.set("free/@/removed", {}, { ephemeral }); await db.removeMatching("free/@/r*");
        await db.set("free/@/other", {}); const added = await db.add("free/@/", {}, { ephemeral });
        await change("down"); await stored(0); db.merge(added, { x: 1 });
        const abort = new AbortController(), { signal } = abort;
        db.set("free/@/waits", {}, { ephemeral });
        const aborted = outcome(db.set("free/@/aborted", {}, { ephemeral, signal }));
        abort.abort(); await aborted;
        for (const name of ["stays", "waits", "failed", "removed", "aborted"])
          db.merge("free/@/" + name, { x: 1 });
        await until(async () => (await records()).length);
        return (await records()).map((one) => one.params.key.split("/")[2]);"""
    assert profile.tab().run(script) == ["failed", "removed", "aborted"]


def as_user(user: str, network: str = "up") -> str:
    return f'start("{network}", {{ database: "signed", getToken: () => sign("{user}") }})'


def test_stored_writes_wait_for_their_own_user(profile: Profile) -> None:
    tab = profile.tab(
        f'await {as_user("ann")}; await change("down"); db.increment("@"); await stored(1);'
    )
    script = f"""const started = {as_user("ben")}, assumed = db.user, read = db.get("@");
        await started;
        return [assumed, db.user, (await read) ?? null, db.pending, errors];"""
    assert tab.reload(script) == ["ann", "ben", None, 0, []]
    assert "eyJ" not in tab.run("return JSON.stringify([await records(), { ...localStorage }])")
    assert tab.run('await db.signIn(() => sign("ann")); return db.get("@")') == 1


def test_offline_the_remembered_user_is_assumed_only_for_the_same_token(profile: Profile) -> None:
    ann, ben = sign("ann"), sign("ben")
    tab = profile.tab(f'await start("up", {{ database: "signed", token: "{ann}" }})')
    assert ann[-20:] not in tab.run("return JSON.stringify({ ...localStorage })")
    script = 'await start("down", {{ database: "signed", token: "{}" }}); return db.user ?? null;'
    assert [tab.reload(script.format(token)) for token in (ann, ben)] == ["ann", None]


@pytest.mark.parametrize("network", ["up", "down"])
def test_no_tab_logs_in_again_as_a_user_that_sign_out_has_forgotten(
    profile: Profile, network: str
) -> None:
    tab, other = (profile.tab('await start("up");') for _ in range(2))
    forgotten = tab.run("await db.signOut(new MouseEvent('click')); return db.user")
    assert other.run("return db.user") == forgotten
    for options in ("{ forgot: true }", "{ forget: 'no' }", "true"):
        assert tab.run(f"return outcome(db.signOut({options}))") == "invalid"
    tab.run(f'await change("{network}"); db.signOut({{ forget: true }});')
    # Let the other tab log in as a new user before the first tab, if it is offline, reconnects.
    changed = f'await until(() => db.status === "online" && db.user !== "{forgotten}");'
    other.run(changed)
    new = tab.run(f'await change("up"); {changed} return db.user')
    assert new.startswith("anon:")
    assert tab.reload('await start("up"); return db.user') != forgotten


def test_sign_out_deletes_the_outbox_and_reports_its_writes(profile: Profile) -> None:
    tab = profile.tab(f'await {as_user("ann")}; await change("down"); db.set("@/adopted", 1);')
    tab.reload(f'await {as_user("ann", "down")}; window.own = outcome(db.set("@/own", 1));')
    other = profile.tab(f'await {as_user("ann", "down")}; db.set("@/left", 1); await stored(3);')
    other.page.close()
    script = """await until(async () => (await locks()) === 1);
        db.signOut(); await stored(0); await until(() => errors.length === 2);
        return [await own, errors.map(([kind, , key]) => kind + " " + key)];"""
    reported = [f"unauthorized {profile.name}/{key}" for key in ("adopted", "left")]
    assert tab.run(script) == ["unauthorized", reported]
    assert tab.reload(f"await {as_user('ann', 'down')}; return db.user ?? null") is None


def test_close_leaves_the_writes_to_the_next_session(profile: Profile) -> None:
    script = f"""{OFFLINE} const write = db.increment("free/@/n").catch((error) => error);
        db.close(); const {{ kind, data }} = await write;
        await start("up"); return [kind, data.stored, await db.get("free/@/n")];"""
    assert profile.tab().run(script) == ["closed", True, 1]


@pytest.mark.parametrize(
    "fault",
    [
        "delete Navigator.prototype.locks",
        "IDBFactory.prototype.open = () => { throw new Error('forbidden'); }",
        "IDBObjectStore.prototype.put = function () { this.transaction.abort(); }",
    ],
)
def test_without_storage_writes_wait_in_memory(profile: Profile, fault: str) -> None:
    script = f"""{fault}; const warnings = []; console.warn = (text) => warnings.push(text);
        {OFFLINE} const writes = [db.increment("free/@/n")];
        await until(() => !db.durable); writes.push(db.increment("free/@/n"));
        await change("up"); return [await Promise.all(writes), warnings.length];"""
    assert profile.tab().run(script) == [[1, 2], 1]


def test_a_write_that_cannot_be_marked_as_sent_is_removed_from_the_outbox(profile: Profile) -> None:
    script = f"""{OFFLINE} const write = db.increment("free/@/n"); await stored(1);
        IDBObjectStore.prototype.put = function () {{ this.transaction.abort(); }};
        Storage.prototype.setItem = () => {{ throw new Error("full"); }};
        await change("up"); return [await write, db.durable, (await records()).length];"""
    assert profile.tab().run(script) == [1, False, 0]


@pytest.mark.parametrize("fault", ['await change("down")', 'network = "lossy"'])
def test_a_rate_limit_delays_a_backlog_and_keeps_its_order(profile: Profile, fault: str) -> None:
    tab = profile.tab(
        f"""await start("up"); {fault};
        for (let n = 0; n < 25; n++) db.transaction([
          {{ op: "increment", key: "slow/@/n" }}, {{ key: "free/@/" + (100 + n), value: n }},
          ...(n ? [{{ op: "check", key: "free/@/" + (99 + n), if_exists: true }}] : []),
        ]);
        await stored(25);"""
    )
    script = """start("up"); await new Promise((resolve) => (db.onstatus = resolve));
        const last = await db.increment("slow/@/n"); await drained();
        return [last, errors, sockets.length];"""
    assert tab.reload(script) == [26, [], 1]


def test_reads_and_ephemeral_writes_overtake_a_rate_limited_backlog(profile: Profile) -> None:
    tab = profile.tab(f'{OFFLINE} for (const n of [1, 2, 3, 4]) db.set("rare/@/n", n);')
    script = """start("up"); const later = db.set("free/@/later", 1);
        await db.set("free/@/here", 1, { ephemeral: true });
        await until(async () => (await records()).every((one) => !one.sent));
        const { entries } = await db.query("free/@/*");
        return [await db.get("rare/@/n"), [...entries.keys()], db.pending];"""
    assert tab.reload(script) == [2, [f"free/{profile.name}/here"], 3]


def test_a_rate_limited_write_fails_if_it_was_made_online_or_would_wait_too_long(
    profile: Profile,
) -> None:
    script = """const three = (key) => Promise.all([1, 2, 3].map((n) => outcome(db.set(key, n))));
        const started = start("up"), backlog = three("daily/@/n");
        await started; return [await backlog, await three("rare/@/n")];"""
    limited = "rate_limited"
    assert profile.tab().run(script) == [["done", limited, limited], ["done", "done", limited]]


def test_a_write_that_is_made_online_behind_a_backlog_waits_too(profile: Profile) -> None:
    """A new write must wait behind the offline writes that the rate limit is delaying.

    Each transaction uses the whole rate limit, and the third is made while the second waits.
    """
    script = f"""{OFFLINE}
        const ten = [..."0123456789"].map((n) => ({{ key: "slow/@/" + n, value: 1 }}));
        const write = () => outcome(db.transaction(ten)), writes = [write(), write()];
        await change("up"); await writes[0]; await db.get("slow/@/n");
        return Promise.all([...writes, write()]);"""
    assert profile.tab().run(script) == ["done"] * 3


def test_a_rate_limit_delays_the_updates_that_were_made_offline(profile: Profile) -> None:
    script = f"""{OFFLINE} const update = () => outcome(db.update("slow/@/n", (n = 0) => n + 1));
        const updates = Array.from({{ length: 16 }}, update);
        await change("up"); await Promise.all(updates); return db.get("slow/@/n");"""
    assert profile.tab().run(script) == 16


def test_credentials_without_a_user_do_not_share_an_outbox(profile: Profile) -> None:
    """Two logins without a user id may have different permissions, so neither may see or send the
    stored writes of the other."""
    one = 'await start("up", { database: "signed", token: "signed-token" });'
    other = 'await start("up", { database: "signed", getToken: () => "signed-token" });'
    tab = profile.tab(f'{one} await change("down"); db.set("@", 1); await stored(1);')
    script = 'return [db.user, (await db.get("@")) ?? null];'
    assert tab.reload(other + script) == [None, None]
    assert tab.reload(one + script) == [None, 1]


def test_sign_out_deletes_the_writes_that_are_being_adopted(profile: Profile) -> None:
    tab = profile.tab(
        f'await {as_user("ann")}; await change("down"); db.set("@", 1); await stored(1);'
    )
    script = f"""const {{ put }} = IDBObjectStore.prototype;
        IDBObjectStore.prototype.put = function (...all) {{
          queueMicrotask(() => db.signOut());
          return put.apply(this, all);
        }};
        await {as_user("ann", "down")}; await until(() => errors.length);
        return [errors, await records()];"""
    assert tab.reload(script) == [[["unauthorized", "set", profile.name]], []]


def test_sign_out_after_a_refused_login_reports_the_stored_writes(profile: Profile) -> None:
    script = f"""await start("up", {{ database: "signed", token: "{sign("ann")}" }});
        await change("down"); const write = db.set("@", 1).catch((error) => error.data.stored);
        const {{ send }} = WebSocket.prototype;
        WebSocket.prototype.send = function (text) {{ send.call(this, text.replace("eyJ", "")); }};
        network = "up"; const isStored = await write;
        db.signOut(); await until(() => errors.length);
        return [isStored, errors, await records()];"""
    assert profile.tab().run(script) == [True, [["unauthorized", "set", profile.name]], []]


def test_a_counter_does_not_decrease_when_adopted_and_own_writes_are_acknowledged(
    profile: Profile,
) -> None:
    """The watch must show the sum of three increments, of which the first is from before a reload.

    The node acknowledges the first two increments before the watch has loaded. The third is never
    sent, so it stays pending.
    """
    tab = profile.tab(f'{OFFLINE} db.increment("free/@/n", 1); await stored(1);')
    script = """await start("down"); await until(() => db.pending);
        const { send } = WebSocket.prototype;
        WebSocket.prototype.send = function (text) {
          if (text.includes('"watch"')) window.release = () => send.call(this, text);
          else if (!text.includes('"by":100')) send.call(this, text);
        };
        db.watch("free/@/n", (n) => (window.shown = n));
        const own = db.increment("free/@/n", 10); db.increment("free/@/n", 100); await stored(3);
        change("up"); await stored(1); release();
        await own; await until(() => db.pending === 1); await records(); return shown;"""
    assert tab.reload(script) == 111


ROOM = """window.seen = [];
    window.join = () => db.set(`members/@/${db.user}`, true);
    window.enter = () => {
      const onError = (error) => seen.push(error.kind);
      db.watch("messages/@/*", (messages) => seen.push(messages.size), onError);
      db.watch("messages/@/*", { last: 5 }, (messages) => seen.push(messages.size), onError);
    };
    window.backlog = (count) => { for (let n = 0; n < count; n++) db.set("slow/@/n", n); };"""
GREETING = 'await start("up"); await db.set("messages/@/1", "hello"); await drained();'


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    "script",
    [
        pytest.param('start("up"); join(); enter();', id="at the start of a page"),
        pytest.param('await start("up"); join(); enter();', id="online"),
        pytest.param('await start("down"); join(); enter(); await change("up");', id="offline"),
        pytest.param(
            """await start("down"); for (let n = 0; n < 200; n++) db.set(`free/@/${n}`, n);
            join(); enter(); await change("up");""",
            id="behind a long backlog",
        ),
    ],
)
def test_a_page_joins_a_room_and_watches_it_without_waiting(profile: Profile, script: str) -> None:
    tab = profile.tab(GREETING)
    # On a slow machine, a refusal may be reported before the writes have settled.
    tab.reload(f"{ROOM} {script} await until(() => seen.filter(Number).length === 2);")
    assert tab.run("return seen.filter((event) => event !== 'forbidden')") == [1, 1]


def test_a_room_is_joined_behind_rate_limited_writes_from_before_a_reload(profile: Profile) -> None:
    tab = profile.tab(
        f'{ROOM} {GREETING} await change("down"); backlog(100); join(); await stored(101);'
    )
    waiting = f"""{ROOM} const started = start("up"); enter();
        let other; db.watch("free/@/*", (keys) => (other = keys.size));
        await started; await db.ready; await until(() => other === 0);
        return db.pending > 0;"""
    assert tab.reload(waiting)
    tab.run("await until(() => seen.filter(Number).length === 2);")
    assert tab.run("return seen") == ["forbidden", "forbidden", 1, 1]

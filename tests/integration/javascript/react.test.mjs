// The hooks of nuntwist/react against a real node. test_package.py runs this file in a project
// that has installed the package.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { test } from "node:test";
import { Window } from "happy-dom";
import { connect } from "nuntwist";
import { useStatus, useUser, useWatch } from "nuntwist/react";
import { createElement, StrictMode } from "react";
import { renderToString } from "react-dom/server";

globalThis.window = new Window();
globalThis.document = window.document;
globalThis.navigator ??= window.navigator;
// React DOM looks for the document when it is loaded.
const { flushSync } = await import("react-dom");
const { createRoot, hydrateRoot } = await import("react-dom/client");

const LOADING = {
  data: undefined,
  prefixes: undefined,
  pending: new Set(),
  fromCache: false,
  truncated: false,
  error: undefined,
  loading: true,
};
const withoutRetry = ({ retry, ...result }) => result;

/** Connect for one test. `db.watches` counts the watches that were started and that are still
 * open. */
function open(t, database = "board", token = `${database}-token`) {
  const db = connect({ url: process.env.NUNTWIST_URL, database, token });
  t.after(() => db.close());
  const watch = db.watch.bind(db);
  db.watches = { begun: 0, open: 0 };
  db.watch = (...args) => {
    const end = watch(...args);
    db.watches.begun++;
    db.watches.open++;
    return () => {
      db.watches.open--;
      end();
    };
  };
  return db;
}

async function until(condition) {
  const deadline = Date.now() + 30_000;
  while (!condition()) {
    assert.ok(Date.now() < deadline, `this never became true: ${condition}`);
    await new Promise((resolve) => setTimeout(resolve, 2));
  }
}

/** Render a hook in StrictMode. `results` holds what it returned since the last call of
 * `render`. */
function mount(hook, ...args) {
  const root = createRoot(document.createElement("div"));
  const Probe = ({ args }) => {
    view.last = hook(...args);
    view.results.push(view.last);
    return null;
  };
  const view = {
    render(...args) {
      view.results = [];
      flushSync(() => root.render(createElement(StrictMode, null, createElement(Probe, { args }))));
    },
    async loaded() {
      await until(() => !view.last.loading);
      return view.last;
    },
    unmount: () => root.unmount(),
  };
  view.render(...args);
  return view;
}

test("a pattern stays current in StrictMode, and its watch ends with the component", async (t) => {
  const [db, other] = [open(t), open(t)];
  await db.set("strict/1", { text: "milk" });
  const view = mount(useWatch, db, "strict/*");
  assert.deepEqual(withoutRetry(view.last), LOADING);
  assert.deepEqual(db.watches, { begun: 1, open: 1 });
  const first = (await view.loaded()).data;
  assert.deepEqual([...first], [["strict/1", { text: "milk" }]]);
  await other.set("strict/2", { text: "tea" });
  await until(() => view.last.data.size === 2);
  assert.equal(first.size, 1);
  assert.equal(view.last.data.get("strict/1"), first.get("strict/1"));
  view.unmount();
  assert.equal(db.watches.open, 0);
});

test("the hooks of 1,000 rows share their requests in StrictMode", async (t) => {
  const db = open(t);
  await db.get("none");
  const { mock } = t.mock.method(WebSocket.prototype, "send");
  const countOf = (method) =>
    mock.calls.filter(({ arguments: [text] }) => JSON.parse(text).method === method).length;
  const loaded = new Set();
  function Row({ id }) {
    if (!useWatch(db, `many/${id}`).loading) loaded.add(id);
    return null;
  }
  const rows = Array.from({ length: 1000 }, (_, id) => createElement(Row, { id, key: id }));
  const root = createRoot(document.createElement("div"));
  root.render(createElement(StrictMode, null, rows));
  await until(() => loaded.size === 1000);
  root.unmount();
  await db.get("none");
  assert.deepEqual([countOf("watch"), countOf("unwatch")], [10, 10]);
});

test("equal options keep the watch, and different options restart it", async (t) => {
  const db = open(t);
  await Promise.all([1, 2, 3].map((votes) => db.set(`top/${votes}`, { votes })));
  const view = mount(useWatch, db, "top/*", { order_by: "votes", reverse: true, limit: 2 });
  const result = await view.loaded();
  assert.deepEqual([...result.data.keys()], ["top/3", "top/2"]);
  const { begun } = db.watches;
  view.render(db, "top/*", { limit: 2, reverse: true, order_by: "votes", after: undefined });
  assert.equal(view.last, result);
  assert.equal(db.watches.begun, begun);
  await db.set("top/4", { votes: 4 });
  await until(() => view.last.data.has("top/4"));
  view.render(db, "top/*", { order_by: "votes", limit: 1 });
  assert.deepEqual(withoutRetry(view.results[0]), LOADING);
  assert.deepEqual([...(await view.loaded()).data.keys()], ["top/1"]);
  assert.equal(db.watches.open, 1);
});

test("no render has the data of the previous pattern or database", async (t) => {
  const [db, limited] = [open(t), open(t, "limited")];
  await Promise.all([db.set("shown/a", 1), db.set("shown/b", 2), limited.set("shown/b", 3)]);
  const view = mount(useWatch, db, "shown/a");
  assert.equal((await view.loaded()).data, 1);
  for (const [database, value] of [
    [db, 2],
    [limited, 3],
  ]) {
    view.render(database, "shown/b");
    await view.loaded();
    assert.deepEqual(new Set(view.results.map(({ data }) => data)), new Set([undefined, value]));
  }
  assert.equal(db.watches.open, 0);
});

test("useWatch returns a missing key, a count and the prefixes of a shallow query", async (t) => {
  const db = open(t);
  const key = mount(useWatch, db, "kinds/a/1");
  const count = mount(useWatch, db, "kinds/*", { count: true });
  const levels = mount(useWatch, db, "kinds/*", { shallow: true });
  assert.equal((await key.loaded()).data, undefined);
  assert.equal((await count.loaded()).data, 0);
  await db.set("kinds/a/1", false);
  await until(() => key.last.data === false && count.last.data === 1);
  await until(() => levels.last.prefixes?.get("kinds/a/") === 1);
});

test("a null pattern skips the watch, and a null database stays loading", async (t) => {
  const db = open(t);
  await db.set("skip", 1);
  const view = mount(useWatch, db, null);
  assert.deepEqual(withoutRetry(view.last), { ...LOADING, loading: false });
  view.render(null, "skip");
  assert.deepEqual(withoutRetry(view.last), LOADING);
  assert.equal(db.watches.begun, 0);
  view.render(db, "skip");
  assert.equal((await view.loaded()).data, 1);
  view.render(db, null);
  assert.deepEqual(withoutRetry(view.results[0]), { ...LOADING, loading: false });
  assert.equal(db.watches.open, 0);
});

test("a refused watch returns its error until the arguments change", async (t) => {
  const db = open(t, "limited");
  const view = mount(useWatch, db, "hidden/*");
  assert.equal((await view.loaded()).error.kind, "forbidden");
  view.render(db, "shown/*", { order_by: "votes", from: NaN });
  assert.equal((await view.loaded()).error.kind, "invalid");
  view.render(db, "shown/*");
  assert.deepEqual(withoutRetry(view.results[0]), LOADING);
  assert.equal((await view.loaded()).error, undefined);
});

test("a write is shown before the node responds, and rolled back if it is refused", async (t) => {
  const db = open(t, "limited");
  const view = mount(useWatch, db, "fixed/draft");
  await view.loaded();
  await assert.rejects(db.set("fixed/draft", "milk"), { kind: "forbidden" });
  await until(() => view.last.data === undefined);
  assert.ok(view.results.some(({ data }) => data === "milk"));
});

test("useStatus works in several components and leaves the application's onstatus intact", async (t) => {
  const db = open(t);
  const statuses = [];
  db.onstatus = (status) => statuses.push(status);
  const [one, two] = [mount(useStatus, db), mount(useStatus, db)];
  assert.equal(one.last, "connecting");
  await until(() => one.last === "online" && two.last === "online");
  one.unmount();
  db.close();
  await until(() => two.last === "closed");
  assert.deepEqual(statuses, ["online", "closed"]);
});

test("server-side rendering starts no watch, and its HTML is hydrated without a mismatch", async (t) => {
  const db = open(t);
  await db.set("title", "Shopping");
  await until(() => db.status === "online");
  const Title = ({ db }) => {
    const { data, loading } = useWatch(db, "title");
    return createElement("h1", null, `${useStatus(db)}: ${loading ? "loading" : data}`);
  };
  const html = renderToString(createElement(Title, { db: null }));
  assert.equal(html, "<h1>connecting: loading</h1>");
  assert.equal(renderToString(createElement(Title, { db })), html);
  assert.equal(db.watches.begun, 0);
  const container = document.createElement("div");
  container.innerHTML = html;
  const mismatches = [];
  const onRecoverableError = (error) => mismatches.push(error);
  hydrateRoot(container, createElement(Title, { db }), { onRecoverableError });
  await until(() => container.textContent === "online: Shopping");
  assert.deepEqual(mismatches, []);
});

test("a page with accounts is rendered on a server, whose process then exits", () => {
  const program = `
    import { Accounts } from "nuntwist/accounts";
    import { useAccount, useStatus, useWatch } from "nuntwist/react";
    import { createElement } from "react";
    import { renderToString } from "react-dom/server";
    const accounts = new Accounts({ database: "app", persist: true });
    const { db, email } = accounts;
    const Page = () =>
      [String(email), useAccount(accounts).status, useStatus(db), useWatch(db, "title").loading].join();
    console.log(renderToString(createElement(Page)));`;
  const options = { input: program, encoding: "utf8", timeout: 30_000 };
  const { status, stdout, stderr } = spawnSync(process.execPath, ["--input-type=module"], options);
  assert.equal(status, 0, stderr);
  assert.equal(stdout, "null,loading,connecting,true\n");
  // React 18 would warn of a layout effect.
  assert.equal(stderr, "");
});

test("a change of user resets the hooks to loading, and restarts a refused watch", async (t) => {
  t.mock.method(console, "error", () => {});
  const db = open(t, "board", "wrong");
  const view = mount(() => ({ ...useWatch(db, "users/*"), ...useUser(db) }));
  t.after(view.unmount);
  assert.equal((await view.loaded()).error.kind, "unauthorized");
  for (let round = 0; round < 2; round++) {
    flushSync(() => void db.signIn("board-token"));
    assert.deepEqual(withoutRetry(view.last), { ...LOADING, user: undefined, roles: [] });
    const { data, user } = await view.loaded();
    assert.deepEqual([data, user, db.watches.open], [new Map(), null, 1]);
  }
});

test("a refused watch starts when the user joins, and keeps its error until then", async (t) => {
  const db = open(t, "rooms", null);
  const view = mount(useWatch, db, "messages/a/*");
  t.after(view.unmount);
  assert.equal((await view.loaded()).error.kind, "forbidden");
  // A callback that the application sets later must not replace the hook's callback.
  const counts = [];
  db.onpending = (count) => counts.push(count);
  const { begun } = db.watches;
  view.results = [];
  await db.set(`members/b/${db.user}`, true);
  await db.count("members/*");
  assert.deepEqual([db.watches.begun, view.last.error.kind], [begun, "forbidden"]);
  await db.set(`members/a/${db.user}`, true);
  await until(() => view.last.data);
  assert.ok(view.results.every(({ loading }) => !loading));
  assert.deepEqual([view.last.error, db.watches.open, counts], [undefined, 1, [1, 0, 1, 0]]);
  await db.set(`members/c/${db.user}`, true);
  assert.equal(db.watches.begun, begun);
});

test("retry restarts a refused watch, and does nothing for an open or unmounted one", async (t) => {
  const [db, host] = [open(t, "rooms", null), open(t, "rooms")];
  const view = mount(useWatch, db, "messages/d/*");
  const { retry } = await view.loaded();
  await host.set(`members/d/${db.user}`, true);
  flushSync(retry);
  assert.deepEqual(withoutRetry(view.last), LOADING);
  assert.deepEqual((await view.loaded()).data, new Map());
  const { begun } = db.watches;
  retry();
  await host.remove(`members/d/${db.user}`);
  await until(() => view.last.error);
  view.unmount();
  retry();
  assert.deepEqual(db.watches, { begun, open: 0 });
});

test("keepPreviousData keeps a result while the next one loads, but not for another user", async (t) => {
  const db = open(t);
  await Promise.all([1, 2, 3].map((id) => db.set(`older/${id}`, id)));
  const render = (last, database = db) =>
    view.render(database, "older/*", { last, keepPreviousData: true });
  const view = mount(useWatch, db, "older/*", { last: 1, keepPreviousData: true });
  t.after(view.unmount);
  const { data } = await view.loaded();
  for (const last of [2, 3]) {
    render(last);
    assert.ok(view.results.every((result) => result.loading && result.data === data));
  }
  assert.equal((await view.loaded()).data.size, 3);
  flushSync(() => void db.signIn("board-token"));
  assert.deepEqual(withoutRetry(view.last), LOADING);
  await view.loaded();
  render(3, open(t));
  assert.deepEqual(withoutRetry(view.results[0]), LOADING);
});

test("a query that overflows is an error, until a retry finds fewer keys", async (t) => {
  t.mock.method(console, "warn", () => {});
  const db = open(t);
  await db.transaction(Array.from({ length: 1000 }, (_, at) => ({ key: `full/${at}`, value: at })));
  const view = mount(useWatch, db, "full/*", { reverse: true });
  t.after(view.unmount);
  await view.loaded();
  await db.set("full/late", 1000);
  await until(() => view.last.error);
  assert.deepEqual([view.last.error.kind, view.last.data], ["too_large", undefined]);
  await db.remove("full/late");
  view.last.retry();
  await until(() => view.last.data?.size === 1000);
  await db.removeMatching("full/*");
});

test("options that change in every render are an error that names them", async (t) => {
  const db = open(t);
  let time = 0;
  const view = mount((from) => useWatch(db, "log/*", { order_by: "at", from: from ?? ++time }));
  t.after(view.unmount);
  const { error } = await view.loaded();
  assert.deepEqual([error.kind, db.watches.open], ["invalid", 0]);
  assert.match(error.message, /"from" changes in every render/);
  view.render(1);
  view.last.retry();
  await until(() => view.last.data);
  // Options that change often are no error, as long as rendering itself does not change them.
  for (let from = 2; from < 30; from++) {
    view.render(from);
    if (from > 20) assert.equal((await view.loaded()).error, undefined);
  }
});

test("a filter is compared by its content", async (t) => {
  const db = open(t);
  await db.transaction([1, "1", null].map((a, n) => ({ key: `filter/${n}`, value: { a, b: true } })));
  const watch = t.mock.method(db, "watch");
  const view = mount((where) => useWatch(db, "filter/*", { where: { ...where } }), { a: 1, b: true });
  t.after(view.unmount);
  const shown = async (where) => {
    view.render(where);
    const { data, error } = await view.loaded();
    return error?.kind ?? [...data.keys()].join();
  };
  assert.equal(await shown({ a: 1, b: true }), "filter/0");
  const before = watch.mock.callCount();
  assert.equal(await shown({ b: true, a: 1 }), "filter/0");
  assert.equal(watch.mock.callCount(), before);
  assert.equal(await shown({ a: "1", b: true }), "filter/1");
  assert.equal(await shown({ a: null, b: true }), "filter/2");
  assert.equal(await shown({ b: true }), "filter/0,filter/1,filter/2");
  assert.equal(await shown({ a: undefined, b: true }), "invalid");
});

test("wrong arguments are an error that names them", async (t) => {
  const db = open(t);
  const view = mount(useWatch, db, "wrong/*", { order_by: "owner" });
  t.after(view.unmount);
  for (const [name, ...args] of [
    ["equal", "wrong/*", { order_by: "owner", equal: undefined }],
    ["where", "wrong/*", { where: { owner: undefined } }],
    ["where", "wrong/*", { where: undefined }],
    ["keepPrevious", "wrong/*", { keepPrevious: true }],
    ["limit", "wrong/*", { limit: 1n }],
    ["options", "wrong/*", () => {}],
    ["pattern", false],
  ]) {
    view.render(db, ...args);
    assert.match((await view.loaded()).error.message, new RegExp(`^"${name}" `));
  }
});

test("a result lists the keys with pending writes, and confirmation keeps the same value objects", async (t) => {
  const db = open(t);
  const views = [mount(useWatch, db, "sending/*"), mount(useWatch, db, "sending/1")];
  await Promise.all(views.map((view) => view.loaded()));
  await db.set("sending/1", { text: "milk" });
  await until(() => views.every(({ last }) => !last.pending.size));
  for (const view of views) {
    const valueOf = ({ data }) => data.get?.("sending/1") ?? data;
    const sending = view.results.find(({ pending }) => pending.has("sending/1"));
    assert.equal(valueOf(sending), valueOf(view.last));
    assert.equal(view.last.fromCache, false);
    view.unmount();
  }
});

test("a hook recovers when its permission is restored", async (t) => {
  const admin = async (commands) => {
    const body = `${process.env.NUNTWIST_AUTH};${commands}`;
    await (await fetch(process.env.NUNTWIST_URL, { method: "POST", body })).text();
  };
  await admin("create-db typo typo-token;use-db typo typo-token;set a 1;set-permissions all r b");
  const db = open(t, "typo");
  const view = mount(useWatch, db, "a");
  assert.equal((await view.loaded()).error.kind, "forbidden");
  await admin("use-db typo typo-token;set-permissions all rw *");
  await until(() => view.last.data === 1 && !view.last.error);
  const { begun } = db.watches;
  await db.set("a", 2);
  await db.get("a");
  assert.equal(db.watches.begun, begun);
  view.unmount();
});

test("a route that replaces another with the same watch keeps its result and its subscription", async (t) => {
  const db = open(t);
  await db.set("routes/1", { text: "milk" });
  const send = t.mock.method(WebSocket.prototype, "send");
  const methods = () => send.mock.calls.map((call) => JSON.parse(call.arguments[0]).method);
  let results = [];
  const Route = () => void results.push(useWatch(db, "routes/*"));
  const root = createRoot(document.createElement("div"));
  const show = (key) => {
    results = [];
    flushSync(() => root.render(createElement(StrictMode, null, createElement(Route, { key }))));
  };
  // At a change of user, this watch is emptied before that of the hook, and renders another route.
  const stop = db.watch("routes/1", (value) => value ?? show("other user"));
  show("list");
  await until(() => results.at(-1).data);
  for (const key of ["board", "calendar"]) {
    // The second route comes when the first one is no longer new.
    await db.get("routes/1");
    show(key);
    await db.set("routes/2", key);
    await until(() => results.at(-1).data?.get("routes/2") === key);
    assert.ok(results.every(({ loading, data }) => !loading && data.get("routes/1").text === "milk"));
    // The StrictMode of React 18 discards the first render.
    assert.equal(new Set(results.slice(1).map(({ data }) => data.get("routes/1"))).size, 1);
  }
  assert.deepEqual(methods().filter((method) => /watch/.test(method)), ["watch", "watch"]);
  assert.equal(db.watches.open, 2);

  db.signIn("board-token");
  assert.deepEqual(withoutRetry(results[0]), LOADING);
  stop();
  await until(() => results.at(-1).data?.size === 2);
  root.unmount();
  assert.equal(db.watches.open, 0);
});

test("a second equal hook has its own values, and never sees the modifications of the first", async (t) => {
  const db = open(t);
  const rows = [1, 2, 3].map((id) => [`twins/${id}`, { tags: ["a", "b"] }]);
  await Promise.all(rows.map(([key, value]) => db.set(key, value)));
  const first = mount(useWatch, db, "twins/*");
  const { data } = await first.loaded();
  data.get("twins/1").tags.reverse();
  data.get("twins/1").save = () => {};
  data.delete("twins/3");
  const second = mount(useWatch, db, "twins/*");
  assert.deepEqual([...second.results[0].data], rows);
  const inherited = second.last.data.get("twins/2");
  assert.notEqual(inherited, data.get("twins/2"));
  await db.set("twins/4", 4);
  await until(() => first.last.data.has("twins/4") && second.last.data.has("twins/4"));
  assert.equal(second.last.data.get("twins/2"), inherited);
  // Both hooks now have modified values from an earlier result.
  inherited.tags.pop();
  const third = mount(useWatch, db, "twins/*");
  assert.deepEqual([...third.results[0].data], [...rows, ["twins/4", 4]]);
  for (const view of [first, second, third]) view.unmount();
});

test("a second equal hook on one key never sees the modifications of the first", async (t) => {
  const db = open(t);
  await db.set("twin", { text: "milk" });
  const first = mount(useWatch, db, "twin");
  (await first.loaded()).data.isEditing = true;
  const second = mount(useWatch, db, "twin");
  assert.deepEqual(second.results[0].data, { text: "milk" });
  for (const view of [first, second]) view.unmount();
});

test("the hooks accept a test double that has only what they read", async () => {
  const watch = (pattern, options, callback) => {
    callback({ text: "milk" });
    return () => {};
  };
  const double = { status: "online", watch };
  const view = mount(() => ({ ...useWatch(double, "note"), status: useStatus(double) }));
  await until(() => view.last?.data);
  assert.deepEqual([view.last.data, view.last.status], [{ text: "milk" }, "online"]);
  view.unmount();
});

test("a write visits no hook that has its result", async (t) => {
  const db = open(t);
  const on = db.on;
  let calls = 0;
  db.on = (event, listener) => on(event, () => (calls++, listener()));
  const view = mount(useWatch, db, "unrelated");
  t.after(view.unmount);
  await view.loaded();
  calls = 0;
  await db.set("visited", 1);
  assert.equal(calls, 0);
});

// Query functions and `useFileUrl` against the node of tests/support/processes/spending.py.
// test_package.py runs this file.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Window } from "happy-dom";
import { connect } from "nuntwist";
import { useCall, useFileUrl, usePages, useWatch } from "nuntwist/react";
import { Activity, createElement, StrictMode } from "react";

globalThis.window = new Window();
globalThis.document = window.document;
globalThis.navigator ??= window.navigator;
const { flushSync } = await import("react-dom");
const { createRoot } = await import("react-dom/client");

/** Connect for one test. `sent(method)` returns the parameters of that method's requests. */
async function open(t, token) {
  const requests = [];
  const sockets = [];
  class Recording extends WebSocket {
    send(text) {
      sockets.push(this);
      requests.push(JSON.parse(text));
      super.send(text);
    }
  }
  const db = connect({ url: process.env.NUNTWIST_URL, database: "app", token, WebSocket: Recording });
  t.after(() => db.close());
  await until(() => db.status === "online");
  const sent = (name) => requests.filter(({ method }) => method === name).map(({ params }) => params);
  /** The number of query functions that the current socket watches. */
  const subscriptions = () => {
    const calls = requests.filter(({ params }, index) => params?.call && sockets[index] === sockets.at(-1));
    const lastMethods = new Map(calls.map(({ method, params }) => [JSON.stringify(params.call), method]));
    return [...lastMethods.values()].filter((method) => method === "watch").length;
  };
  return { db, sent, subscriptions, disconnect: () => sockets.at(-1).onclose() };
}

async function until(condition) {
  const deadline = Date.now() + 30_000;
  while (!condition()) {
    assert.ok(Date.now() < deadline, `this never became true: ${condition}`);
    await new Promise((resolve) => setTimeout(resolve, 2));
  }
}

/** Watch a call. `next` asserts which values and kinds of error it reports next. */
function record(db, name, args) {
  const seen = [];
  const stop = db.watchCall(name, args, (value) => seen.push(value), ({ kind }) => seen.push(kind));
  async function next(...expected) {
    await until(() => seen.length >= expected.length);
    assert.deepEqual(seen.splice(0), expected);
  }
  return { stop, next };
}

test("a result follows its keys through errors, a reconnect and a change of user", async (t) => {
  const { db, sent, disconnect } = await open(t);
  const { next } = record(db, "spending", { group: "a" });
  await next("forbidden");
  await db.set(`members/a/${db.user}`, true);
  await next({});
  await db.set("expenses/a/1", { payer: "ann", cents: 5 });
  await next({ Unknown: 5 });
  await db.set("expenses/a/2", {});
  await next("internal");
  await db.remove("expenses/a/2");
  await next({ Unknown: 5 });

  disconnect();
  assert.deepEqual(await db.readCall("spending", { group: "a" }), { Unknown: 5 });
  assert.ok(sent("watch").at(-1).digest);
  disconnect();
  await db.set("names/ann", "Ann");
  await next({ Ann: 5 });

  await db.remove(`members/a/${db.user}`);
  await next(undefined, "forbidden");
  await db.set(`members/a/${db.user}`, true);
  await next({ Ann: 5 });
  await db.signOut({ forget: true });
  await next(undefined, "forbidden");
});

test("equal calls share a subscription, which can end and begin at once", async (t) => {
  const { db, sent } = await open(t, "app-token");
  const watches = [{ value: null, other: 1 }, { other: 1, value: null }].map((args) => record(db, "echo", args));
  for (const { next } of watches) await next(null);
  for (const { stop } of watches) stop();
  const call = { name: "echo", args: { other: 1, value: null } };
  assert.deepEqual(sent("unwatch"), [{ call }]);
  await record(db, "echo", call.args).next(null);
});

test("a refused subscription is tried again for the next user", async (t) => {
  const { db } = await open(t);
  const { next } = record(db, "echo", { value: 0 });
  await next("forbidden");
  await db.signIn("app-token");
  await next(0);
});

test("readCall is a read, and wrong calls are refused", async (t) => {
  const { db, sent } = await open(t, "app-token");
  assert.equal(await db.readCall("echo"), null);
  assert.deepEqual(sent("read_call"), [{ name: "echo", args: {} }]);
  await assert.rejects(db.call("echo"), /readCall/);
  await assert.rejects(db.readCall("echo", [1]), { kind: "invalid" });
  assert.throws(() => db.watchCall("echo", () => {}), { kind: "invalid" });
  assert.throws(() => db.watchCall("echo", { value: NaN }, () => {}), { kind: "invalid" });
  await record(db, "spending", {}).next("invalid");
  await record(db, "missing", {}).next("not_found");
});

for (const [useHook, subject] of [[useCall, "missing"], [usePages, "missing"], [useWatch, "hidden/*"], [useFileUrl, "hidden/1"]]) {
  for (const token of subject === "missing" ? [undefined, "app-token"] : [undefined]) {
    test(`${useHook.name} warns once of an error ${token ? "of the function" : "of the rules"}`, async (t) => {
      const { db, sent } = await open(t, token);
      const warn = t.mock.method(console, "warn", () => {});
      const root = createRoot(document.createElement("div"));
      t.after(() => root.unmount());
      const results = [];
      const last = () => results.at(-1);
      const Probe = () => void results.push(useHook(db, subject));
      const render = () => flushSync(() => root.render(createElement(StrictMode, null, createElement(Probe))));

      render();
      await until(() => last().error);
      const { error, retry, loadMore } = last();
      const watches = sent("watch").length;
      (retry ?? loadMore)();
      await until(() => sent("watch").length > watches && last().error && last().error !== error);
      render();
      const warnings = warn.mock.calls.map((call) => call.arguments[0]);
      assert.deepEqual(warnings, [`nuntwist: ${useHook.name}("${subject}") failed: ${error.message}`]);
    });
  }
}

test("useCall compares arguments by content, and subscribes once despite errors", async (t) => {
  const { db, sent } = await open(t);
  const root = createRoot(document.createElement("div"));
  t.after(() => root.unmount());
  const results = [];
  const last = () => results.at(-1);
  const Probe = ({ args }) => void results.push(useCall(db, ...args));
  const render = (...args) =>
    flushSync(() => root.render(createElement(StrictMode, null, createElement(Probe, { args }))));

  render("spending", null);
  assert.deepEqual([last().loading, last().error], [false, undefined]);
  render("spending", { group: "b" });
  await until(() => last().error?.kind === "forbidden");
  const subscriptions = sent("watch").length;
  await db.set("expenses/b/1", { payer: "ben", cents: 7 });
  await db.set(`members/b/${db.user}`, true);
  await until(() => last().data?.Unknown === 7 && !last().error);
  render("spending", { group: "b" }, { keepPreviousData: true });
  assert.equal(sent("watch").length, subscriptions);

  flushSync(() => void db.signIn("app-token"));
  assert.deepEqual([last().loading, last().data], [true, undefined]);
  render("echo", { value: [1] });
  await until(() => last().data?.[0] === 1);
  render("echo", { value: [null] }, { keepPreviousData: true });
  assert.deepEqual([last().loading, last().data], [true, [1]]);
  await until(() => last().data[0] === null);
  render("echo", { value: [NaN] });
  await until(() => last().error?.kind === "invalid");
});

test("a watch that exceeds the rate begins when the rate allows it", async (t) => {
  const { db } = await open(t);
  const errors = [];
  const values = new Set();
  for (const value of [1, 2, 3, 4, 5, 6])
    db.watchCall("limited", { value }, (result) => values.add(result), ({ kind }) => errors.push(kind));
  await until(() => values.size === 6);
  assert.ok(errors.every((kind) => kind === "rate_limited"));
});

test("useFileUrl follows the file of a key", async (t) => {
  const { db, sent } = await open(t);
  const root = createRoot(document.createElement("div"));
  t.after(() => root.unmount());
  const results = [];
  const last = () => results.at(-1);
  flushSync(() => root.render(createElement(() => void results.push(useFileUrl(db, "receipts/1")))));
  await until(() => !last().loading);
  for (const text of ["first", ""]) {
    const before = last().data;
    await db.upload("receipts/1", new Blob([text]));
    await until(() => last().data !== before);
    assert.equal(await (await fetch(last().data)).text(), text);
  }
  await db.set("receipts/1", { note: "This keeps the file." });
  await db.remove("receipts/1");
  await until(() => last().data === undefined);
  assert.deepEqual([sent("file_url").length, last().error], [2, undefined]);
});

test("an upload keeps the other fields, and a pending merge shows its file", async (t) => {
  const { db } = await open(t);
  await db.set("receipts/2", { note: "kept" });
  await db.upload("receipts/2", new Blob(["a"]), { value: { total: 1 } });
  let shown;
  db.watch("receipts/*", (receipts) => (shown = receipts.get("receipts/2")));
  await until(() => shown);
  assert.deepEqual([shown.note, shown.total], ["kept", 1]);
  for (const file of [{ name: "a.txt" }, null]) {
    const merged = db.merge("receipts/2", { file });
    await Promise.resolve();
    assert.equal(shown.file?.name, file?.name);
    await merged;
  }
});

/** Join a room with some messages, and page through it. `lists` has all that was shown. */
async function openHistory(t, room, count, name = "history") {
  const client = await open(t);
  const { db } = client;
  const put = (id, at, fields) => db.set(`messages/${room}/${id}`, { at, text: `${at}`, author: "ann", ...fields });
  await db.set(`members/${room}/${db.user}`, true);
  await Promise.all(Array.from({ length: count }, (_, at) => put(at, at)));
  const lists = [];
  t.after(db.watchPages(name, { room }, { size: 2 }, (list) => lists.push(list), () => {}));
  const shows = (texts) => until(() => lists.at(-1).items.map(({ text }) => text).join(" ") === texts);
  const loadAll = () =>
    until(() => {
      lists.at(-1)?.loadMore();
      return lists.at(-1)?.status === "exhausted";
    });
  return { ...client, put, lists, shows, loadAll };
}

for (const seed of [1, 2, 3]) {
  test(`pages equal one unpaged query through random events, with seed ${seed}`, async (t) => {
    let state = seed;
    const random = (count) => (state = (state * 48271) % 2147483647) % count;
    const room = `random${seed}`;
    const { db, put, lists, loadAll, subscriptions, disconnect } = await openHistory(t, room, 8);
    for (let step = 1; step <= 120; step++) {
      const choice = random(20);
      // Most writes move a row to the top, which leaves small pages behind.
      if (choice < 12) await put(random(16), choice < 9 ? step : random(12), { text: `${step}`, hidden: !random(5) });
      else if (choice < 15) await db.remove(`messages/${room}/${random(16)}`);
      else lists.at(-1)?.loadMore();
      if (step % 35 === 0) {
        disconnect();
        await put(random(30), random(12));
      }
      if (step === 65) {
        const signedOut = db.signOut({ forget: true });
        assert.deepEqual(lists.at(-1).items, []);
        await signedOut;
        await db.set(`members/${room}/${db.user}`, true);
      }
      if (step % 20) continue;
      await loadAll();
      const { entries } = await db.query(`messages/${room}/*`, { order_by: "at", reverse: true });
      const expected = [...entries].filter(([, { hidden }]) => !hidden).map(([key, { text }]) => [key, text]);
      await until(() => `${lists.at(-1).items.map(({ key, text }) => [key, text])}` === `${expected}`);
      // Any two neighbours have more than `size` rows together.
      await until(() => subscriptions() <= 2 * Math.floor(entries.size / 3) + 1);
    }
    for (const { items } of lists) assert.equal(new Set(items.map(({ key }) => key)).size, items.length);
  });
}

test("a reconnect and a split wait for the rate, and keep the rows meanwhile", async (t) => {
  const { put, lists, shows, loadAll, disconnect } = await openHistory(t, "rate", 6, "limited_history");
  await loadAll();
  lists.splice(0, lists.length - 1);
  disconnect();
  await Promise.all([put(6, 6), put(7, 7), put(8, 8), put(0, 0, { text: "edited" })]);
  await shows("8 7 6 5 4 3 2 1 edited");
  assert.ok(lists.every(({ items, error }) => items.length >= 6 && !error));
});

test("a search goes on within the rate until it has a page of items", async (t) => {
  const { db, put } = await openHistory(t, "search", 0);
  await Promise.all(Array.from({ length: 40 }, (_, at) => put(at, at, { hidden: at > 1 })));
  const lists = [];
  t.after(db.watchPages("limited_history", { room: "search" }, { size: 2 }, (list) => lists.push(list)));
  await until(() => lists.at(-1)?.items.length === 2);
  assert.ok(lists.every(({ items, status, error }) => !error && (items.length || status === "loading")));
});

test("a page that fails leaves the others, and a refusal of access clears the list", async (t) => {
  const { db, put, lists, shows, loadAll } = await openHistory(t, "errors", 6);
  await loadAll();
  await db.set("messages/errors/3", { at: 3 });
  await shows("5 4 1 0");
  assert.equal(lists.at(-1).error.kind, "internal");
  await put(3, 3);
  await db.remove(`members/errors/${db.user}`);
  await shows("");
  const denied = lists.find(({ error }) => error?.kind === "forbidden");
  assert.deepEqual([denied.items, denied.status], [[], "failed"]);
  await db.set(`members/errors/${db.user}`, true);
  await shows("5 4 3 2 1 0");
});

test("the list begins again when the function changes its query", async (t) => {
  const { db, shows, loadAll } = await openHistory(t, "before", 4, "moved_history");
  await loadAll();
  await db.set(`members/after/${db.user}`, true);
  await db.set("messages/after/1", { at: 1, text: "moved", author: "ann" });
  await db.set("names/before", "after");
  await shows("moved");
});

test("usePages loads more, and recovers from a refusal", async (t) => {
  const { db } = await openHistory(t, "hook", 3);
  let list;
  const remember = (rendered) => void (list = rendered);
  const History = () => remember(usePages(db, "history", { room: "hook" }, { size: 2 }));
  const root = createRoot(document.createElement("div"));
  t.after(() => root.unmount());
  flushSync(() => root.render(createElement(StrictMode, null, createElement(History))));
  const becomes = (status, count) => until(() => list.status === status && list.items.length === count);
  await becomes("loading", 0);
  await becomes("canLoadMore", 2);
  list.loadMore();
  await becomes("exhausted", 3);
  await db.remove(`members/hook/${db.user}`);
  await becomes("failed", 0);
  await db.set(`members/hook/${db.user}`, true);
  await becomes("exhausted", 3);
});

/** Render a hook; returns an object whose `last` is the latest result. */
function mount(t, useHook, ...args) {
  const view = {};
  const remember = (result) => void (view.last = result);
  const root = createRoot(document.createElement("div"));
  t.after(() => root.unmount());
  flushSync(() => root.render(createElement(() => remember(useHook(...args)))));
  return view;
}

for (const [useHook, args, rowsOf] of [
  [useCall, { page: { size: 9 } }, ({ data }) => data?.items ?? []],
  [usePages, {}, ({ items }) => items],
]) {
  test(`${useHook.name} keeps the rows that are unchanged and unmodified, also after an insertion`, async (t) => {
    const room = useHook.name;
    const { db, put } = await openHistory(t, room, 4);
    const view = mount(t, useHook, db, "history", { room, ...args });
    const shows = (texts) => until(() => rowsOf(view.last).map(({ text }) => text).join(" ") === texts);
    await shows("3 2 1 0");
    const before = [...rowsOf(view.last)];
    before[1].text = "edited";
    before[2].isSelected = undefined;
    await db.transaction([
      { key: `messages/${room}/4`, value: { at: 4, text: "4", author: "ann" } },
      { op: "merge", key: `messages/${room}/2`, value: { text: "edited" } },
    ]);
    await shows("4 3 edited 1 0");
    assert.deepEqual(rowsOf(view.last).map((row) => before.indexOf(row)), [-1, 0, -1, -1, 3]);
    await put(5, 5);
    await shows("5 4 3 edited 1 0");
    assert.equal(rowsOf(view.last).at(-1), before[3]);
  });
}

test("watchCall gives a fresh copy of each row", async (t) => {
  const { db, put } = await openHistory(t, "fresh", 1);
  const results = [];
  db.watchCall("history", { room: "fresh", page: { size: 9 } }, ({ items }) => results.push(items));
  await until(() => results.length === 1);
  await put(1, 1);
  await until(() => results.length === 2);
  assert.notEqual(results[1][1], results[0][0]);
});

test("each page is downloaded once", async (t) => {
  const { db } = await openHistory(t, "once", 10);
  const downloads = [];
  const parse = JSON.parse;
  t.mock.method(JSON, "parse", (text) => {
    const message = parse(text);
    for (const { value } of message.params?.windows ?? []) if (value?.ids.length > 2) downloads.push(value.end);
    return message;
  });
  let list;
  t.after(db.watchPages("history", { room: "once" }, { size: 3 }, (next) => (list = next).loadMore()));
  await until(() => list?.status === "exhausted");
  await db.readCall("history", { room: "once", page: { size: 1 } });
  assert.deepEqual([list.items.length, downloads.length], [10, 3]);
});

test("a second equal hook starts with its own, unmodified copy, and keeps it", async (t) => {
  const { db } = await open(t, "app-token");
  const args = { value: [{ text: "milk" }, { text: "tea" }] };
  const first = mount(t, useCall, db, "echo", args);
  await until(() => first.last.data);
  first.last.data.reverse();
  const second = mount(t, useCall, db, "echo", args);
  const { data } = second.last;
  assert.deepEqual(data, args.value);
  assert.ok(!first.last.data.includes(data[0]));
  await db.readCall("echo");
  assert.equal(second.last.data, data);
});

test("a hidden component does not return with the result of the previous user", async (t) => {
  const { db } = await open(t, "app-token");
  const results = [];
  const probe = createElement(() => void results.push(useCall(db, "echo", { value: "secret" }).data));
  const root = createRoot(document.createElement("div"));
  t.after(() => root.unmount());
  t.mock.method(console, "warn", () => {});
  const render = (mode) => flushSync(() => root.render(createElement(Activity, { mode }, probe)));
  render("visible");
  await until(() => results.at(-1));
  render("hidden");
  await db.signOut({ forget: true });
  render("visible");
  assert.equal(results.at(-1), undefined);
});

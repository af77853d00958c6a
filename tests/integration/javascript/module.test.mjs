// The JavaScript client against a real node, over connections that the tests can cut.
// tests/integration/javascript/test_module.py starts the node and runs this file with Node.js.
import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { afterEach, mock, test } from "node:test";
import { connect, REMOVE } from "../../../nuntwist/web/nuntwist.js";

const url = process.env.NUNTWIST_URL;
const pages = [];
let sockets = [];

class Socket extends WebSocket {
  constructor(address) {
    super(address);
    sockets.push(this);
  }
  /** Simulate a lost connection: close the socket, and deliver no more messages. */
  cut() {
    this.onmessage = null;
    this.close();
  }
}
globalThis.WebSocket = Socket;

const open = (settings = {}) => {
  const page = connect({ database: "board", token: "board-token", url, ...settings });
  pages.push(page);
  return page;
};
const { setTimeout } = globalThis; // Keep the real timer, because one test mocks it.
/** Wait until a condition holds. */
const until = async (holds) => {
  for (const end = Date.now() + 20_000; !holds(); ) {
    assert.ok(Date.now() < end, `waited in vain for ${holds}`);
    await new Promise((done) => setTimeout(done, 5));
  }
};
const online = (page) => until(() => page.status === "online");
const fails = (promise, kind) => assert.rejects(promise, (error) => error.kind === kind);
/** Start a watch, and return an object that holds its latest result. */
const follow = (page, pattern, ...options) => {
  const seen = { calls: 0, keys: undefined, changed: undefined };
  seen.end = page.watch(pattern, ...options, (state, changed) => {
    seen.calls += 1;
    seen.keys = state instanceof Map ? Object.fromEntries(state) : state;
    seen.changed = [...(changed ?? [])];
  });
  return seen;
};

afterEach(() => {
  for (const page of pages.splice(0)) page.close();
  sockets = [];
});

test("the first call of a watch reports keys that another watch has loaded as changed", async () => {
  const page = open();
  await page.set("twice/a", 1);
  for (const pattern of ["twice/*", "twice/*", "twice/a"]) {
    const seen = follow(page, pattern);
    await until(() => seen.calls);
    assert.deepEqual(seen.changed, ["twice/a"], pattern);
  }
});

/** Give the page a message in place of its node, and send none of its further requests. */
const receive = (message) => {
  sockets[0].send = () => {};
  sockets[0].onmessage({ data: JSON.stringify(message) });
};
const changed = (value, position) => {
  const changes = [{ key: "slow/a", value, version: `${value}` }];
  return { method: "changes", params: { position, changes } };
};

test("a write is shown during a batch, and settles although the next batch follows at once", async () => {
  const page = open();
  const seen = follow(page, "slow/*");
  await until(() => seen.calls);
  receive(changed(1));
  const ids = [];
  sockets[0].send = (text) => ids.push(JSON.parse(text).id);
  let isSettled = false;
  page.set("slow/b", 2).then(() => (isSettled = true));
  page.watch("slow/refused", () => {}, () => {});
  await until(() => ids.length === 2);
  const [write, watch] = typeof ids[0] === "number" ? ids : ids.reverse();
  receive({ id: write, result: { version: "1" } });
  receive({ id: watch, error: { message: "no", data: { kind: "forbidden" } } });
  await until(() => seen.keys["slow/b"]);
  await new Promise(setImmediate);
  assert.deepEqual([seen.keys, isSettled], [{ "slow/b": 2 }, false]);

  globalThis.requestAnimationFrame = () => {};
  try {
    receive(changed(3, "1-1"));
    receive(changed(4));
    await until(() => isSettled);
  } finally {
    delete globalThis.requestAnimationFrame;
  }
  assert.equal(seen.keys["slow/a"], 3);
});

test("fetch sends a visitor's token to a route, but not the database's", async () => {
  const page = open({ database: "site", token: undefined });
  const request = async () => (await page.fetch("/me", { method: "POST", headers: { a: "b" } })).json();
  const seen = await request();
  assert.match(seen.user, /^anon:/);
  assert.deepEqual([seen.user, seen.a], [page.user, "b"]);
  page.signIn(() => tokenOf("fay"));
  assert.equal((await request()).user, "signed:fay");
  page.signIn("site-token");
  assert.equal((await request()).authorization, undefined);
  await fails(page.fetch("https://elsewhere.example/"), "invalid");
  page.close();
  await fails(request(), "closed");
});

test("a published message carries the id of the client that sent it", async () => {
  const listener = open(), senders = [open(), open(), open()], heard = new Map();
  const ids = senders.map((page) => page.id);
  listener.listen("from/*", (key, value, from) => heard.set(value, from));
  await online(listener);
  await Promise.all(senders.map((page, at) => page.publish("from/" + at, at)));
  await until(() => heard.size === ids.length);
  assert.deepEqual(ids.map((_, at) => heard.get(at)), ids);
});

test("the command of a plugin runs once, in order with the writes", async () => {
  const page = open();
  await online(page);
  const calls = [page.set("list", ["a"]), page.call("length", "list"), page.call("append", "list", "b")];
  // The requests have been sent, and cutting the connection loses their responses.
  sockets[0].cut();
  assert.deepEqual((await Promise.all(calls)).slice(1), [1, 2]);
  assert.deepEqual(await page.get("list"), ["a", "b"]);
  assert.equal(sockets.length, 2);
  await fails(page.call("unknown", "list"), "invalid");
  assert.equal(await page.call("append", "list", null), 3);
});

test("calls made before the connection opens wait for it, and run in order", async () => {
  const page = open();
  const seen = follow(page, "early/*"), same = follow(page, "early/*");
  const results = await Promise.all([page.set("early/1", 1), page.increment("early/1", 2), page.get("early/1")]);
  assert.deepEqual(results.slice(1), [3, 3]);
  await until(() => seen.calls && same.calls);
  // No empty state is shown before the real one.
  assert.deepEqual([seen.calls, seen.keys, same.keys], [1, { "early/1": 3 }, { "early/1": 3 }]);
});

test("watches that start or end while offline leave overlapping watches correct", async () => {
  const page = open(), other = open();
  await other.set("off/a/1", "old");
  await other.set("off/b", "old");
  const a = follow(page, "off/a/*"), ended = follow(page, "off/*");
  await until(() => a.calls && ended.calls);
  sockets[0].cut();
  await until(() => page.status === "offline");
  ended.end();
  const one = follow(page, "off/a/1"), b = follow(page, "off/b");
  await other.set("off/a/2", "new");
  await online(page);
  // Resuming sends only changes, and `off/b` has not changed. So its new watch has a value only if
  // it was loaded, and not resumed like the older watches.
  assert.deepEqual([a.keys, one.keys, b.keys], [{ "off/a/1": "old", "off/a/2": "new" }, "old", "old"]);
  await other.remove("off/a/1");
  await until(() => one.keys === undefined);
  assert.deepEqual([a.keys, a.changed, ended.calls], [{ "off/a/2": "new" }, ["off/a/1"], 1]);
});

test("watches that start together each receive their own state", async () => {
  const page = open();
  await Promise.all(["x", "y", "z"].flatMap((name) => [1, 2, 3].map((n) => page.set(`same/${name}/${n}`, n))));
  const all = ["x", "y", "z"].map((name) => follow(page, `same/${name}/*`));
  await until(() => all.every((one) => one.calls));
  for (const { keys } of all) assert.deepEqual(Object.values(keys), [1, 2, 3]);
});

test("a forbidden watch and a callback that throws do not affect other watches", async () => {
  const errors = mock.method(console, "error", () => {});
  const page = open({ database: "limited", token: "limited-token" });
  const hidden = follow(page, "hidden/*"), shown = follow(page, "shown/*");
  await until(() => shown.calls);
  await online(page);
  const late = follow(page, "hidden/1");
  await page.set("shown/1", 1);
  // The report of the second refusal follows the retry after that write.
  await until(() => errors.mock.callCount() > 1);
  assert.deepEqual([shown.keys, hidden.calls, late.calls], [{ "shown/1": 1 }, 0, 0]);
  assert.equal(errors.mock.callCount(), 2);
  errors.mock.restore();

  const thrown = [], { queueMicrotask } = globalThis;
  const report = mock.method(globalThis, "queueMicrotask", (call) => queueMicrotask(() => {
    try { call(); } catch (error) { thrown.push(error); }
  }));
  page.watch("shown/2", (value) => { if (value) throw new Error("a mistake in the page"); });
  await page.set("shown/2", 2);
  await until(() => thrown.length);
  report.mock.restore();
  assert.deepEqual(shown.keys, { "shown/1": 1, "shown/2": 2 });
});

test("a write whose response was lost runs once", async () => {
  const page = open();
  await online(page);
  for (let round = 0; round < 5; round++) {
    const sums = [1, 2, 3].map(() => page.increment("once"));
    // The node receives the writes, but its responses do not reach the client.
    const socket = sockets.at(-1);
    socket.onmessage = null;
    await new Promise((done) => setTimeout(done, 30));
    socket.cut();
    assert.deepEqual(await Promise.all(sums), [1, 2, 3].map((n) => 3 * round + n));
    await online(page);
  }
});

test("a thousand concurrent adds keep their order and all reach the watchers", async () => {
  const page = open(), other = open();
  const seen = follow(other, "many/*"), own = follow(page, "many/*", { last: 2 });
  await until(() => seen.calls && own.calls);
  const keys = await Promise.all(Array.from({ length: 1000 }, (_, n) => page.add("many/", n)));
  assert.deepEqual(keys, [...keys].sort());
  assert.deepEqual(Object.values(own.keys), [998, 999]);
  await until(() => Object.keys(seen.keys).length === 1000);
  assert.deepEqual(Object.values(seen.keys), Array.from({ length: 1000 }, (_, n) => n));
});

test("a watch with the option last loads only the last keys", async () => {
  const writer = open();
  await Promise.all(Array.from({ length: 100 }, (_, n) => writer.set(`last/${100 + n}`, n)));
  const page = open(), arrived = new Set();
  sockets.at(-1).addEventListener("message", ({ data }) => {
    for (const [key] of data.matchAll(/last\/\d+/g)) arrived.add(key);
  });
  page.listen("last/*", () => {});
  const seen = follow(page, "last/*", { last: 3 });
  await until(() => seen.calls);
  assert.deepEqual(Object.values(seen.keys), [97, 98, 99]);
  assert.equal(arrived.size, 3);
  await writer.set("last/100", "an early one");
  await writer.remove("last/198");
  await until(() => seen.keys["last/196"] === 96);
  assert.deepEqual(Object.values(seen.keys), [96, 97, 99]);
  for (let n = 0; n < 10; n++) await page.set(`last/new${n}`, n);
  assert.deepEqual(Object.values(seen.keys), [7, 8, 9]);
  for (let n = 0; n < 10; n++) await page.remove(`last/new${n}`);
  await until(() => seen.keys["last/196"] === 96);
  assert.deepEqual(Object.values(seen.keys), [96, 97, 99]);
  const all = follow(page, "last/*");
  await until(() => all.calls);
  assert.equal(Object.keys(all.keys).length, 99);
  assert.equal(all.keys["last/100"], "an early one");
});

test("a live query stays current and sorted, also across a reconnect", async () => {
  const writer = open(), page = open(), socket = sockets.at(-1), tops = [], counts = [];
  await writer.transaction([1, 2, 3, 4].map((votes) => ({ key: `top/${votes}`, value: { votes } })));
  const query = { order_by: "votes", reverse: true, limit: 2 };
  const end = page.watch("top/*", query, (top) => tops.push([...top].map(([key, { votes }]) => `${key}=${votes}`).join()));
  page.watch("top/*", { count: true }, (count) => counts.push(count));
  await until(() => tops.length && counts.length);
  // Start and end an equivalent query. The two share one watch on the node, which must stay open
  // for the first query.
  page.watch("top/*", { limit: 2, shallow: false, reverse: true, order_by: "votes" }, () => {})();
  await page.set("top/1", { votes: 0 });
  await page.set("top/2", { votes: 9 });
  await page.set("top/2", { votes: 10 });
  await page.remove("top/2");
  socket.cut();
  await writer.transaction([{ op: "remove", key: "top/4" }, { key: "top/5", value: { votes: 1 } }]);
  await until(() => tops.length === 6);
  assert.deepEqual(tops, [
    "top/4=4,top/3=3", "top/2=9,top/4=4", "top/2=10,top/4=4", "top/4=4", "top/4=4,top/3=3", "top/3=3,top/5=1",
  ]);
  assert.deepEqual(counts, [4, 3]);
  end();
  const again = follow(page, "top/*", query);
  await until(() => again.calls);
  assert.deepEqual(again.keys, { "top/3": { votes: 3 }, "top/5": { votes: 1 } });
  const refused = new Promise((done) => page.watch("top/*", { limit: 1001 }, () => {}, done));
  assert.match((await refused).message, /limit/);
});

test("ending a live query does not end an equivalent one", async () => {
  const page = open();
  const pairs = [[{ limit: 20 }, { limit: 20, after: "" }], [{ count: true }, { count: true, order_by: "v" }]];
  const seen = pairs.map((pair) => pair.map((query) => follow(page, "alike/*", query)));
  await until(() => seen.flat().every(({ calls }) => calls));
  for (const [first] of seen) first.end();
  await page.set("alike/1", 1);
  assert.deepEqual(seen.map(([, second]) => second.keys), [{ "alike/1": 1 }, 1]);
});

test("a window is complete when its watch restarts while large messages arrive", async () => {
  const writer = open(), text = "x".repeat(300);
  await writer.transaction(Array.from({ length: 300 }, (_, n) => ({ key: `chunk/${n}`, value: text })));
  for (let round = 0; round < 5; round++) {
    const page = open();
    follow(page, "other");
    let seen = follow(page, "chunk/*", { limit: 300 });
    for (let again = 0; again < 3; again++) {
      await until(() => seen.calls);
      assert.deepEqual(Object.values(seen.keys), Array(300).fill(text));
      seen.end();
      seen = follow(page, "chunk/*", { limit: 300 });
    }
  }
});

test("query, count, a shallow watch and removeMatching work on a tree of keys", async () => {
  const page = open(), levels = [];
  await page.transaction(["a/1", "a/2", "b", "c/1"].map((key, value) => ({ key: `tree/${key}`, value })));
  page.watch("tree/*", { shallow: true }, (keys, _, prefixes) => levels.push(`${[...keys]} ${[...prefixes]}`));
  const first = await page.query("tree/*", { order_by: ".", from: 1, limit: 2, after: null });
  await fails(page.query("tree/*", { count: true }), "invalid");
  assert.deepEqual([...first.entries], [["tree/a/2", 1], ["tree/b", 2]]);
  const rest = await page.query("tree/*", { order_by: ".", after: first.next });
  assert.deepEqual([[...rest.entries], rest.next], [[["tree/c/1", 3]], undefined]);
  assert.equal(await page.count("tree/*", { order_by: ".", to: 2 }), 3);
  await page.set("tree/c/2", 4);
  assert.deepEqual(await page.removeMatching("tree/a/*"), { removed: 2, more: false });
  assert.deepEqual(levels, ["tree/b,2 tree/a/,2,tree/c/,1", "tree/b,2 tree/a/,2,tree/c/,2", "tree/b,2 tree/c/,2"]);
});

test("update retries its function when another client wrote first", async () => {
  const [one, two] = [open(), open()];
  follow(one, "votes");
  const clicks = Array.from({ length: 20 }, (_, n) => [one, two][n % 2].update("votes", async (votes = 0) => votes + 1));
  await Promise.all(clicks);
  assert.equal(await one.get("votes"), 20);
  assert.equal(await two.update("votes", () => REMOVE), undefined);
  assert.equal(await one.get("votes"), undefined);
});

test("an ephemeral key keeps its updated value across a reconnect, and is removed on close", async () => {
  const page = open(), other = open();
  const here = follow(other, "here/*");
  await page.set("here/1", { name: "Ann" }, { ephemeral: true });
  await page.update("here/1", (person) => ({ ...person, typing: true }));
  sockets[0].cut();
  await until(() => page.status === "offline");
  await online(page);
  assert.deepEqual(await page.get("here/1"), { name: "Ann", typing: true });
  page.close();
  await until(() => here.keys && !("here/1" in here.keys));
});

test("a wrong token is a final refusal, but a failed getToken is retried", async () => {
  const errors = mock.method(console, "error", () => {});
  const refused = open({ token: "wrong" });
  await fails(refused.get("a"), "unauthorized");
  await fails(refused.set("a", 1), "unauthorized");
  assert.equal(refused.status, "refused");
  let tries = 0;
  const getToken = async () => {
    if (++tries < 3) throw new Error("no network");
    return "board-token";
  };
  const page = open({ getToken });
  assert.equal(await page.get("nothing"), undefined);
  assert.equal(tries, 3);
  errors.mock.restore();
});

test("signed tokens are renewed on the same connection, and expire without getToken", async () => {
  const errors = mock.method(console, "error", () => {});
  const encode = (data) => Buffer.from(JSON.stringify(data)).toString("base64url");
  const sign = () => {
    const claims = { db: "signed", sub: "ann", exp: Date.now() / 1000 + 1, permissions: "rw *" };
    const text = `${encode({ alg: "HS256", typ: "JWT" })}.${encode(claims)}`;
    return `${text}.${createHmac("sha256", process.env.NUNTWIST_SECRET).update(text).digest("base64url")}`;
  };
  let count = 0;
  const page = open({ database: "signed", getToken: () => { count++; return sign(); } });
  const seen = follow(page, "a");
  await until(() => count === 4);
  await page.set("a", count);
  assert.deepEqual([seen.keys, sockets.length], [4, 1]);
  const other = open({ database: "signed", token: sign() });
  await online(other);
  await until(() => other.status === "refused");
  errors.mock.restore();
});

test("close works in every state, fails pending calls and stops reconnecting", async () => {
  const connecting = open();
  const waiting = connecting.set("closed", 1);
  connecting.close();
  await fails(waiting, "closed");
  const loggingIn = open({ getToken: () => { loggingIn.close(); return "board-token"; } });
  await fails(loggingIn.get("closed"), "closed");
  const page = open();
  page.onstatus = (status) => status === "offline" && page.close();
  await online(page);
  sockets.at(-1).cut();
  await until(() => page.status === "closed");
  page.close();
  const count = sockets.length;
  await new Promise((done) => setTimeout(done, 400));
  assert.equal(sockets.length, count);
  await fails(page.get("closed"), "closed");
  await assert.rejects(open().get("a", { signal: AbortSignal.abort() }), { name: "AbortError" });
});

test("a connection that stays silent is closed and replaced", async () => {
  mock.timers.enable({ apis: ["setTimeout"] });
  const page = open();
  await online(page);
  mock.timers.tick(35_000); // The node responds to this ping.
  await page.get("any");
  sockets[0].onmessage = null; // From now on, no response arrives.
  mock.timers.tick(35_000);
  assert.equal(page.status, "online");
  mock.timers.tick(10_000);
  assert.equal(page.status, "offline");
  mock.timers.tick(250);
  await online(page);
  page.close();
  mock.timers.reset();
});

test("a value that is too large is refused, and the connection stays open", async () => {
  const page = open();
  const early = page.set("long", "é".repeat(1 << 20));
  const next = page.set("short", 1);
  await fails(early, "too_large");
  await next;
  await fails(page.set("long", "x".repeat(1 << 20)), "too_large");
  assert.equal(await page.get("long"), undefined);
  assert.equal(sockets.length, 1);
});

test("a lone surrogate is stored as the replacement character", async () => {
  const page = open();
  await page.set("half", { "\ud83d": "a\ud83d \\ud83d 👍" });
  assert.deepEqual(await page.get("half"), { "\ufffd": "a\ufffd \\ud83d 👍" });
});

test("a write that waits for the connection can be aborted", async () => {
  const page = open(), control = new AbortController();
  const aborted = page.set("aborted", 1, { signal: control.signal });
  control.abort();
  await assert.rejects(aborted, { name: "AbortError" });
  assert.equal(await page.increment("aborted", 5, { signal: AbortSignal.timeout(20_000) }), 5);
});

test("a transaction that spans several messages is shown atomically", async () => {
  const page = open(), sizes = [];
  page.watch("whole/*", (keys) => sizes.push(keys.size));
  await online(page);
  await open().transaction([1, 2, 3, 4, 5, 6].map((n) => ({ key: `whole/${n}`, value: "x".repeat(99_000) })));
  await until(() => sizes.includes(6));
  assert.deepEqual(sizes, [0, 6]);
  const last = follow(open(), "whole/*", { last: 5 });
  await until(() => last.calls);
  assert.equal(Object.keys(last.keys).length, 5);
});

test("a reconnect undoes no write to an ephemeral key", async () => {
  const page = open(), keys = ["changed", "removed", "taken", "lost"].map((name) => "mine/" + name);
  await page.transaction(keys.map((key) => ({ key, value: "old", ephemeral: true })));
  const socket = sockets.at(-1), other = open(), seen = follow(other, "mine/*");
  await other.transaction([{ key: keys[2], value: "theirs" }, { op: "remove", key: keys[3] }]);
  socket.onmessage = null;
  const writes = [page.set(keys[0], "new", { ephemeral: true }), page.remove(keys[1])];
  await until(() => seen.keys && !seen.keys[keys[1]]);
  socket.cut();
  await Promise.all(writes);
  assert.deepEqual(await Promise.all(keys.map((key) => page.get(key))), ["new", undefined, "theirs", undefined]);
});

test("an update does not undo a later write of the same client", async () => {
  const page = open();
  for (const [write, left] of [
    [() => page.set("order", 5), 5],
    [() => page.remove("order"), undefined],
    [() => page.transaction([{ key: "order", value: 6 }]), 6],
  ]) {
    const updates = [1, 2].map((n) => fails(page.update("order", () => n), "conflict"));
    const [, read] = await Promise.all([write(), page.get("order"), ...updates]);
    assert.deepEqual([read, await page.get("order")], [left, left]);
  }
  await fails(page.update("order", () => page.set("order", 7)), "conflict");
  await Promise.all([page.set("order", 8), page.update("order", (n) => n + 1), page.increment("order")]);
  assert.equal(await page.get("order"), 10);
});

test("update accepts options, and can be aborted while it waits for an earlier update", async () => {
  const page = open(), seen = follow(page, "brief"), abort = new AbortController();
  await assert.rejects(page.update("brief", () => 1, { signal: AbortSignal.abort() }), { name: "AbortError" });
  let finish;
  const slow = new Promise((done) => (finish = done));
  const update = page.update("brief", () => slow), next = page.update("brief", () => 3, { signal: abort.signal });
  abort.abort();
  await assert.rejects(next, { name: "AbortError" });
  finish(2);
  await update;
  assert.equal(await page.update("brief", (old) => old, { ttl_ms: 1 }), 2);
  await until(() => seen.keys === undefined);
});

// -- pending writes ------------------------------------------------------------------------------

const turn = () => new Promise((done) => setTimeout(done));
const ignore = (...promises) => promises.forEach((one) => one.catch(() => {}));
/** Start a watch, wait for its first state, and return the array that collects its states. */
const record = async (page, pattern, ...options) => {
  const states = [];
  page.watch(pattern, ...options, (state) => states.push(state instanceof Map ? [...state.values()] : state));
  await until(() => states.length);
  return states;
};
/** Hold back what a socket receives. `next` waits for one message, and lets it through. */
const hold = (socket) => {
  const { onmessage } = socket, held = [];
  socket.onmessage = (message) => held.push(message);
  const next = async () => {
    await until(() => held.length);
    onmessage(held.shift());
    await turn();
  };
  return { held, next };
};
/** Open a client that can go offline. `leave` disconnects it, and returns a function to
 * reconnect. */
const commuter = async (settings) => {
  let network;
  const page = open({ getToken: async () => (await network, "board-token"), ...settings });
  await turn();
  const socket = sockets.at(-1);
  const leave = async () => {
    let back;
    network = new Promise((done) => (back = done));
    socket.cut();
    await until(() => page.status === "offline");
    return back;
  };
  return { page, socket, leave };
};

test("a write that is made while the watches resume is shown if that connection fails", async () => {
  let token = "board-token";
  const page = open({ getToken: () => token });
  const states = await record(page, "resuming");
  const first = sockets.at(-1);
  const { send } = first.constructor.prototype;
  let isResuming = false;
  first.constructor.prototype.send = function (text) {
    if (text.includes("resuming")) isResuming = true;
    else send.call(this, text);
  };
  first.cut();
  await until(() => isResuming);
  page.set("resuming", 1).catch(() => {});
  await turn();
  first.constructor.prototype.send = send;
  token = new Promise(() => {});
  sockets.at(-1).cut();
  await until(() => states.at(-1) === 1);
});

test("a client sees its offline writes, and their confirmation changes nothing", async () => {
  const { page, leave } = await commuter(), counts = [];
  await page.transaction([{ key: "own/b", value: { x: 1 } }, { key: "own/c", value: 1 }, { key: "own/d", value: 0 }]);
  const states = await record(page, "own/*"), back = await leave();
  page.onpending = (count) => counts.push(count);
  const writes = [
    page.set("own/a", null), page.merge("own/b", { y: 2 }), page.increment("own/c", 2), page.remove("own/d"),
    page.add("own/e-", "new"), page.transaction([{ op: "increment", key: "own/c" }, { op: "check", key: "own/b", if_exists: true }]),
  ];
  assert.equal(page.pending, 6);
  await turn();
  const expected = [[{ x: 1 }, 1, 0], [null, { x: 1, y: 2 }, 4, "new"]];
  assert.deepEqual([states, counts], [expected, [6]]);
  back();
  await Promise.all(writes);
  assert.deepEqual([states, page.pending, counts.at(-1)], [expected, 0, 0]);
  assert.deepEqual([...(await page.query("own/*")).entries.values()], expected[1]);
});

test("a callback with a fourth parameter receives the keys that are pending", async () => {
  const page = open(), calls = { "sending/*": [], "sending/1": [] };
  for (const [pattern, all] of Object.entries(calls)) {
    page.watch(pattern, (state, changed, prefixes, { pending, fromCache }) => all.push([[...changed], [...pending], fromCache]));
  }
  await until(() => Object.values(calls).every((all) => all.length));
  await page.set("sending/1", 1);
  await page.set("elsewhere", 1);
  for (const all of Object.values(calls)) {
    assert.deepEqual(all, [[[], [], false], [["sending/1"], ["sending/1"], false], [[], [], false]]);
  }
});

test("a refused or aborted write is rolled back before its promise is rejected", async () => {
  const page = open(), control = new AbortController();
  await page.set("back", { a: 1 });
  const states = await record(page, "back");
  await fails(page.set("back", 2, { if_exists: false }), "conflict");
  assert.deepEqual(states, [{ a: 1 }, 2, { a: 1 }]);
  const update = page.update("back", () => 3, { signal: control.signal });
  const never = page.update("back", () => new Promise(() => {}), { signal: control.signal });
  control.abort();
  await Promise.all([update, never].map((one) => assert.rejects(one, { name: "AbortError" })));
  assert.deepEqual([states.at(-1), page.pending], [{ a: 1 }, 0]);
});

test("an increment is counted once when its change arrives before its response", async () => {
  const page = open(), socket = sockets[0], states = await record(page, "count"), { next } = hold(socket);
  await open().set("count", 10);
  await next();
  await open().increment("count", 100);
  page.increment("count");
  page.increment("count");
  while (page.pending) await next();
  assert.deepEqual(states, [undefined, 10, 12, 112]);
});

test("an increment is counted once after a reconnect, and by a watch that begins later", async () => {
  const { page, socket, leave } = await commuter(), states = await record(page, "recount");
  const { held, next } = hold(socket), sum = page.increment("recount", 5);
  await until(() => held.length === 2);
  await next();
  const back = await leave(), sums = [sum, page.increment("recount")];
  await turn();
  back();
  assert.deepEqual([await Promise.all(sums), states], [[5, 6], [undefined, 5, 6]]);
  const other = open();
  await online(other);
  const late = record(other, "recount");
  await other.increment("recount");
  assert.match((await late).join(), /^(6,)?7$/);
});

test("a pending merge is applied on top of the changes of other clients", async () => {
  const page = open(), socket = sockets[0], states = await record(page, "both"), { next } = hold(socket);
  await open().set("both", { theirs: 1 });
  ignore(page.merge("both", { mine: 1 }));
  await next();
  assert.deepEqual([states, page.pending], [[undefined, { theirs: 1, mine: 1 }], 1]);
});

test("update starts from the value that the client shows, and retries from the node's value", async () => {
  const { page, leave } = await commuter(), states = await record(page, "seen"), back = await leave(), given = [];
  const append = (item) => page.update("seen", (list) => (given.push(list.join("")), [...list, item]));
  const writes = [page.set("seen", ["a"]), append("b"), append("c")];
  await turn();
  assert.deepEqual([states, page.pending], [[undefined, ["a", "b", "c"]], 3]);
  back();
  await Promise.all(writes);
  assert.deepEqual([states.length, given, await page.get("seen")], [2, ["a", "ab"], ["a", "b", "c"]]);

  const second = await commuter(), seen = await record(second.page, "seen"), again = await second.leave();
  const update = second.page.update("seen", (list) => [...list, "mine"]);
  await page.set("seen", ["theirs"]);
  again();
  await update;
  assert.deepEqual(seen, [["a", "b", "c"], ["a", "b", "c", "mine"], ["theirs", "mine"]]);
});

test("a write that overtakes an update stays visible", async () => {
  const page = open(), states = await record(page, "overtaken");
  await page.set("overtaken", { votes: 0 });
  const vote = () => page.update("overtaken", (card) => ({ ...card, votes: card.votes + 1 }));
  await Promise.all([vote(), vote(), page.merge("overtaken", { text: "milk" })]);
  assert.deepEqual(states, [undefined, { votes: 0 }, { votes: 2, text: "milk" }]);
});

test("a pending write is sorted into a live query, and its confirmation changes nothing", async () => {
  const { page, leave } = await commuter();
  await page.transaction([1, 2, 3, 4].map((value) => ({ key: `rank/${value}`, value })));
  const states = await record(page, "rank/*", { order_by: ".", limit: 3 });
  await page.set("rank/1", 2.5);
  assert.deepEqual(states.splice(0), [[1, 2, 3], [2, 2.5, 3]]);
  const back = await leave(), writes = [page.remove("rank/3"), page.set("rank/4", 0), page.set("rank/5", 1)];
  await turn();
  assert.deepEqual(states, [[0, 1, 2]]);
  back();
  await Promise.all(writes);
  assert.deepEqual(states, [[0, 1, 2]]);
  // After a reconnect the node sends the whole result of the query, in which only the order of the
  // keys has changed.
  sockets.at(-1).cut();
  await page.set("rank/4", 1.5);
  assert.deepEqual(states.slice(1), [[1, 1.5, 2]]);
});

test("a completed update stays visible while a later increment is pending", async () => {
  const page = open(), shown = [];
  await page.set("below", 0);
  page.watch("below", (value) => shown.push(value));
  await until(() => shown.length);
  // Call the increment while the update is waiting for its response, but hold back the increment's
  // request until the update has completed.
  const updated = page.update("below", (value) => value + 10);
  await new Promise(process.nextTick);
  const held = [], send = mock.method(sockets[0], "send", (text) => held.push(text));
  const incremented = page.increment("below");
  await updated;
  await new Promise(setImmediate);
  send.mock.restore();
  for (const text of held) sockets[0].send(text);
  await incremented;
  assert.deepEqual(shown, [0, 10, 11]);
});

test("an update that reads the result of a pending increment does not show it twice", async () => {
  const page = open(), shown = [];
  await page.set("twice", 0);
  page.watch("twice", (value) => shown.push(value));
  await until(() => shown.length);
  // The node runs the last increment, but all responses are lost. The update therefore repeats its
  // read, which then includes that increment.
  sockets[0].onmessage = () => {};
  const writes = [page.increment("twice"), page.update("twice", (value) => value + 10), page.increment("twice")];
  const other = open();
  while ((await other.get("twice")) !== 2);
  sockets[0].cut();
  await Promise.all(writes);
  assert.deepEqual(shown, [0, 12]);
});

test("a call fails when 100,000 calls are already waiting", async () => {
  const page = open();
  for (let n = 0; n < 100_000; n++) page.remove("many").catch(() => {});
  const beyond = [page.set("many", 1), page.update("many", () => 1), page.get("many")];
  page.close();
  await Promise.all(beyond.map((call) => fails(call, "too_large")));
});

// -- visitors ------------------------------------------------------------------------------------

const visit = (settings) => open({ database: "site", token: undefined, ...settings });
const tokenOf = (sub, roles = []) => {
  const parts = [{ alg: "HS256" }, { db: "site", sub, roles, exp: Date.now() / 1000 + 600 }];
  const text = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
  return `${text}.${createHmac("sha256", process.env.NUNTWIST_SECRET).update(text).digest("base64url")}`;
};

test("two tabs that start together are one anonymous user; without storage each has its own", async (context) => {
  const alone = [visit(), visit({ getToken: () => null })];
  await Promise.all(alone.map((page) => page.ready));
  assert.notEqual(alone[0].user, alone[1].user);
  const items = new Map();
  const value = { getItem: (name) => items.get(name) ?? null, setItem: (name, text) => items.set(name, text) };
  Object.defineProperty(globalThis, "localStorage", { value, configurable: true, enumerable: true });
  context.after(() => delete globalThis.localStorage);
  const tabs = [visit(), visit()];
  await Promise.all(tabs.map((page) => page.ready));
  assert.match(tabs[0].user, /^anon:/);
  assert.equal(tabs[0].user, tabs[1].user);
});

test("signing in or out ends the session and restarts the watches", async () => {
  const page = visit(), users = [], pictures = [], errors = [];
  page.onuser = (user) => users.push(user);
  await page.ready;
  const anonymous = page.user;
  await page.signIn(() => tokenOf("ann", ["moderator"]));
  assert.deepEqual([page.user, page.roles], ["signed:ann", ["moderator"]]);
  await page.set("cards/signed:ann/b/here", 1, { ephemeral: true });
  await page.set("cards/signed:ann/b/1", 1);
  page.watch("cards/signed:ann/b/*", (cards) => pictures.push(cards.size), (error) => errors.push(error.kind));
  await until(() => pictures.length);
  await page.signIn(tokenOf("ann"));
  await until(() => pictures.at(-1) === 1);
  assert.deepEqual(pictures.slice(0, 2), [2, 0]);
  sockets.at(-1).cut();
  await until(() => page.status === "offline");
  const unsent = fails(page.set("cards/signed:ann/b/2", 1), "unauthorized"), out = page.signOut();
  assert.deepEqual([pictures.at(-1), page.user], [0, undefined]);
  await Promise.all([unsent, out, until(() => errors.length)]);
  assert.deepEqual([errors, pictures.at(-1), page.pending], [["forbidden"], 0, 0]);
  assert.deepEqual(users.filter(Boolean), [anonymous, "signed:ann", "signed:ann", anonymous]);
});

test("ready is rejected after a refusal, from which signing out recovers", async (context) => {
  context.mock.method(console, "error", () => {});
  const page = visit({ token: "wrong" });
  await until(() => page.status === "refused");
  await fails(page.ready, "unauthorized");
  await page.signOut();
  const seen = follow(page, `cards/${page.user}/b/*`);
  await until(() => seen.calls);
  page.close();
  await fails(page.signOut(), "closed");
});

test("request calls any method, in order with the surrounding writes", async () => {
  const page = open();
  const [, response] = await Promise.all([
    page.set("plain", 1),
    page.request("command", { text: "get plain" }),
    page.set("plain", 2),
  ]);
  assert.deepEqual(response, { messages: ["value 1"] });
  await fails(page.request("no_such_method"), "invalid");
});

test("a request whose response was lost is not sent again", async () => {
  const page = open();
  await online(page);
  const lost = page.request("command", { text: "increment plain-count" });
  sockets.at(-1).cut();
  await fails(lost, "outcome_unknown");
  assert.ok(((await page.get("plain-count")) ?? 1) === 1);
});

test("onchanges gets the changes of a listener's pattern, and not its stored keys", async () => {
  const [page, writer] = [open(), open()];
  await writer.set("heard/old", 1);
  const heard = [];
  page.onchanges = (changes) => heard.push(...changes.map(({ key, value }) => [key, value]));
  page.listen("heard/*", () => {});
  await online(page);
  // Once a later request has its response, the node has registered the listener.
  await page.get("heard/old");
  await writer.set("heard/new", 2);
  await until(() => heard.length);
  assert.deepEqual(heard, [["heard/new", 2]]);
});

test("an invalid argument or option causes an error that names it, and nothing is sent", async (t) => {
  const db = open(), callback = () => {}, same = (value) => value;
  await online(db);
  const send = t.mock.method(sockets[0], "send");
  const cases = [
    ["database", () => connect({ url })],
    ["database", () => connect()],
    ["persists", () => open({ persists: true })],
    ["persist", () => open({ persist: "no" })],
    ["outbox", () => open({ outbox: 0 })],
    ["getToken", () => open({ getToken: "token" })],
    ["token", () => open({ token: Promise.resolve("token") })],
    ["url", () => open({ url: [] })],
    ["token", () => db.signIn({ token: "token" })],
    ["value", () => db.set("k")],
    ["value", () => db.set("k", 1, { value: 2 })],
    ["value", () => db.add("k/")],
    ["options", () => db.set("k", 1, 5000)],
    ["options", () => db.get("k", AbortSignal.timeout(1))],
    ["ttl_ms", () => db.set("k", 1, { ttl_ms: "5" })],
    ["if_version", () => db.set("k", 1, { if_version: undefined })],
    ["if_version", () => db.remove("k", { if_version: null })],
    ["by", () => db.increment("k", { ttl_ms: 5 })],
    ["ttl_ms", () => db.remove("k", { ttl_ms: 5 })],
    ["to", () => db.removeMatching("log/*", { to: "log/1" })],
    ["if_exists", () => db.update("k", same, { if_exists: true })],
    ["change", () => db.update("k", { a: 1 })],
    ["count", () => db.query("k/*", { count: true })],
    ["last", () => db.query("k/*", { last: 1 })],
    ["limit", () => db.count("k/*", { limit: 1 })],
    ["last", () => db.watch("k/*", { last: 1, limit: 2 }, callback)],
    ["limit", () => db.watch("k/*", { limit: false }, callback)],
    ["signal", () => db.watch("k/*", { signal: AbortSignal.abort() }, callback)],
    ["callback", () => db.watch("k/*", { limit: 1 })],
    ["onError", () => db.watch("k/*", callback, { limit: 1 })],
    ["callback", () => db.listen("k/*", { limit: 1 }, callback)],
    ["params", () => db.request("get", "k")],
    ["operations", () => db.transaction({ key: "k", value: 1 })],
    ["op", () => db.transaction([{ op: "delete", key: "k" }])],
    ["key", () => db.transaction([null])],
    ["value", () => db.transaction([{ key: "k" }])],
    ["value", () => db.transaction([{ op: "check", key: "k", value: 1 }])],
    ["value", () => db.transaction([{ op: "increment", key: "k", value: 5 }])],
    ["if_version", () => db.transaction([{ op: "check", key: "k", if_version: undefined }])],
  ];
  for (const name of ["from", "to", "equal"]) {
    const query = { order_by: "owner", [name]: undefined };
    for (const method of ["query", "count", "watch"]) {
      cases.push([name, () => db[method]("k/*", query, callback)]);
    }
  }
  /** Pairs of a name, such as "key" or "pattern", and a client method whose first argument has that
   * name. */
  const calls = [
    ...["get", "remove"].map((name) => ["key", db[name]]),
    ...["query", "count", "removeMatching"].map((name) => ["pattern", db[name]]),
    ...["set", "merge", "increment", "publish"].map((name) => ["key", (k, o) => db[name](k, 1, o)]),
    ["key", (key, options) => db.update(key, same, options)],
    ["key", (key, options) => db.call("append", key, 1, options)],
    ["key", (key, options) => db.transaction([{ key, value: 1 }], options)],
    ["prefix", (prefix, options) => db.add(prefix, 1, options)],
    ["method", (method, options) => db.request(method, {}, options)],
    ["pattern", (pattern, options) => db.watch(pattern, options, callback)],
  ];
  for (const [first, call] of calls) {
    for (const wrong of [undefined, null, 7, ["k"], new Date()]) cases.push([first, () => call(wrong)]);
    for (const name of ["key", "pattern", "ttl", "once"]) {
      cases.push([name, () => call("k", { [name]: "other" })]);
    }
  }
  for (const [name, call] of cases) {
    const expected = { kind: "invalid", message: new RegExp(`^"${name}" `) };
    await assert.rejects(async () => call(), expected, `${name}: ${call}`);
  }
  assert.deepEqual([send.mock.callCount(), sockets.length, db.pending], [0, 1, 0]);
  // These calls must be accepted: the options given may be undefined, and null is a valid value to
  // compare with.
  await db.set("understood", {}, { ttl_ms: undefined, signal: undefined });
  const query = { order_by: "owner", equal: null, limit: undefined };
  assert.equal((await db.query("understood*", query)).entries.size, 1);
});

test("a pattern in place of a key causes an error that suggests the right call", async () => {
  const db = open();
  await assert.rejects(db.get("users/*"), /use query/);
  await assert.rejects(db.remove("users/*"), /use removeMatching/);
  await assert.rejects(db.transaction([{ op: "remove", key: "users/*" }]), /use removeMatching/);
});

test("a back end's pending write with 'keep' shows the existing timestamp", async () => {
  const db = open({ database: "chat", token: "chat-token" });
  await db.set("drafts/1", { edited: 5 });
  const shown = [];
  db.watch("drafts/1", (draft) => shown.push(draft));
  await until(() => shown.length);
  await db.merge("drafts/1", { text: "new", edited: "keep" });
  assert.deepEqual(shown[1], { edited: 5, text: "new" });
});

const fillKeys = (db, prefix, length, value) =>
  Promise.all(Array.from({ length }, (_, at) => db.set(prefix + at, value)));

test("query and removeMatching continue beyond one response", async () => {
  const db = open();
  await fillKeys(db, "long/", 1100, "x".repeat(1000));
  const first = await db.query("long/*", { limit: 400 });
  assert.equal(first.entries.size, 400);
  assert.equal((await db.query("long/*", { after: first.next })).entries.size, 700);
  assert.equal((await db.removeMatching("long/*")).removed, 1100);
});

test("a live query that overflows ends, unless it has a limit", async () => {
  const db = open(), other = open(), sizes = [], errors = [];
  const watch = (query) => db.watch("full/*", query, (keys) => sizes.push(keys.size), (error) => errors.push(error));
  await fillKeys(db, "full/", 1000, 1);
  watch({ reverse: true });
  const limited = [];
  for (const query of [{ reverse: true, limit: 1000 }, { last: 1000 }]) {
    db.watch("full/*", query, (keys) => keys.has("full/late") && limited.push(keys.size));
  }
  await until(() => sizes.length);
  await other.set("full/late", 2);
  await until(() => errors.length && limited.length === 2);
  watch({ order_by: "." });
  await until(() => errors.length === 2);
  assert.deepEqual([sizes, limited], [[1000], [1000, 1000]]);
  for (const { kind, message } of errors) assert.match(`${kind} ${message}`, /^too_large .* pass "limit"/);
  await db.removeMatching("full/*");
});

test("publish drops messages only with throttle, and reports a refusal", async () => {
  const db = open(), listener = open(), heard = [];
  listener.listen("burst", (_, value) => heard.push(value));
  await Promise.all([online(db), online(listener)]);
  for (const throttle of [false, true]) {
    await Promise.all([1, 2, 3, 4, 5].map((value) => db.publish("burst", value, { throttle })));
    await Promise.all([1, 2].map((value) => fails(db.publish("a b", value, { throttle }), "invalid")));
  }
  await until(() => heard.length >= 7);
  assert.deepEqual(heard, [1, 2, 3, 4, 5, 1, 5]);
});

test("an update that modifies its value must return it", async () => {
  const db = open();
  await db.set("modified", { votes: 1 });
  await fails(db.update("modified", (card) => { card.votes = 3; }), "invalid");
  await fails(db.update("modified", async (card) => (card.votes = 3)), "invalid");
  await db.update("modified", (card) => Object.assign(card, { votes: card.votes + 1 }));
  assert.deepEqual(await db.get("modified"), { votes: 2 });
});

test("a single bound selects only its own type among pending writes", async () => {
  const db = open(), shown = [];
  db.watch("due/*", { order_by: "due", to: 5 }, (tasks) => shown.push([...tasks.keys()]));
  await until(() => shown.length);
  await Promise.all([db.set("due/none", {}), db.set("due/soon", { due: 1 })]);
  assert.deepEqual(shown, [[], ["due/soon"]]);
});

test("each listener of an event is called until it is removed, beside the property", async () => {
  const page = open();
  const calls = [];
  const record = (status) => calls.push(status);
  const stop = page.on("status", record);
  page.on("status", record);
  page.onstatus = (status) => calls.push(`property ${status}`);
  const counts = [];
  page.on("pending", (count) => counts.push(count));
  await online(page);
  await page.set("listeners", 1);
  stop();
  stop();
  page.close();
  assert.deepEqual(calls, ["online", "online", "property online", "closed", "property closed"]);
  assert.deepEqual(counts, [1, 0]);
  assert.throws(() => page.on("onstatus", record), /must be one of status, problem/);
  assert.throws(() => page.on("status"), { kind: "invalid" });
});

test("no listener ends with an outdated status if an earlier one closes the database", async () => {
  const page = open();
  const statuses = [];
  page.on("status", () => page.close());
  page.on("status", (status) => statuses.push(status));
  await until(() => statuses.length);
  assert.deepEqual(statuses, ["closed"]);
});

// When watches are called, and what they show while others load.
import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";
import { KeyMap, PatternMap } from "../../../nuntwist/web/maps.js";
import { matches } from "../../../nuntwist/web/values.js";
import { ScriptedNode, settle } from "./scripted_node.mjs";

const ignore = () => {};

// A mocked `clearTimeout` cannot cancel a real timer, which would keep the process running.
beforeEach((t) => t.mock.timers.enable({ apis: ["setTimeout"] }));

/** Replace the browser's frames; returns a function that lets one frame pass. */
function mockFrames(t) {
  const callbacks = new Set();
  globalThis.requestAnimationFrame = (callback) => callbacks.add(callback) && callback;
  globalThis.cancelAnimationFrame = (callback) => callbacks.delete(callback);
  t.after(() => delete globalThis.requestAnimationFrame);
  return () => {
    const due = [...callbacks];
    callbacks.clear();
    for (const callback of due) callback();
    return settle();
  };
}

/** Watch two accounts, one of them with a live query, and a like. Returns what they show. */
async function watchBank(node) {
  const shown = {};
  node.db.watch("ann", (value) => (shown.ann = value));
  await node.load({ ann: 10 });
  node.db.watch("ben*", { limit: 1 }, (values) => (shown.ben = values.get("ben")));
  await node.load({ ben: 0 });
  node.db.watch("like", (value) => (shown.like = value));
  await node.load({ like: 0 });
  return shown;
}

test("a write is shown while a watch loads, with all loaded watches at one position", async (t) => {
  const node = await ScriptedNode.online(t);
  const shown = await watchBank(node);
  mockFrames(t);
  node.db.watch("rows/*", (rows) => (shown.rows = rows.size));
  await node.change({ ann: 7, ben: 3 });
  await node.chunk({ "rows/1": 1, ann: 5 });
  node.db.transaction([{ key: "like", value: 1 }, { op: "check", key: "ann" }]).catch(ignore);
  await settle();
  assert.deepEqual(shown, { ann: 7, ben: 3, like: 1 });
});

test("a write is shown while the watches resume, and they then change together", async (t) => {
  const node = await ScriptedNode.online(t);
  const shown = await watchBank(node);
  for (const like of [1, 2]) {
    // The first attempt to resume is cut off, and must leave nothing behind.
    await node.reconnect(t);
    await node.respond({ user: null, time: 0 });
    node.requests = node.requests.filter(({ method }) => method === "watch");
    await node.load({ ann: 7 }, { reset: false });
    node.db.set("like", like).catch(ignore);
    await settle();
    assert.deepEqual(shown, { ann: 10, ben: 0, like });
  }
  await node.load({ ben: 3 });
  assert.deepEqual(shown, { ann: 7, ben: 3, like: 2 });
});

test("a refused write is reported although new watches keep loading", async (t) => {
  const node = await ScriptedNode.online(t);
  const shown = await watchBank(node);
  let kind;
  node.db.set("like", 1).catch((error) => ({ kind } = error));
  node.db.watch("rows/1", ignore);
  await node.refuse("forbidden");
  node.db.watch("rows/2", ignore);
  await node.load();
  assert.deepEqual([kind, shown.like], ["forbidden", 0]);
});

test("a refused watch does not keep the others from resuming", async (t) => {
  t.mock.method(console, "error", ignore);
  const node = await ScriptedNode.online(t);
  const shown = await watchBank(node);
  await node.reconnect(t);
  await node.respond({ user: null, time: 0 });
  await node.load({ ann: 7 }, { reset: false });
  await node.refuse("forbidden");
  assert.deepEqual([shown, node.db.status], [{ ann: 7, ben: undefined, like: 0 }, "online"]);
});

test("remote changes cause at most one call in a frame, also if they come in chunks", async (t) => {
  const node = await ScriptedNode.online(t);
  let calls = 0;
  node.db.watch("ann", () => calls++);
  await node.load();
  const nextFrame = mockFrames(t);
  calls = 0;
  for (let step = 1; step <= 200; step++) {
    await node.chunk({ ann: step });
    await node.change({});
    t.mock.timers.tick(4);
    if (step % 4 === 0) await nextFrame();
  }
  assert.equal(calls, 50);
});

test("a page without frames is still notified", async (t) => {
  const node = await ScriptedNode.online(t);
  const shown = await watchBank(node);
  mockFrames(t);
  await node.change({ ann: 7 });
  t.mock.timers.tick(100);
  assert.equal(shown.ann, 7);
});

test("a row that leaves a live query and returns within a frame has its new value", async (t) => {
  const node = await ScriptedNode.online(t);
  let shown;
  node.db.watch("top/*", { limit: 1 }, (rows) => (shown = [...rows]));
  const id = JSON.stringify(node.requests[0].params.query);
  await node.load({ "top/1": "old" });
  const nextFrame = mockFrames(t);
  await node.change({}, [{ id, left: ["top/1"] }]);
  await node.change({ "top/1": "new" }, [{ id, placed: [[0, "top/1"]] }]);
  await nextFrame();
  assert.deepEqual(shown, [["top/1", "new"]]);
});

test("the response to an early watch is not shown if the login names another user", async (t) => {
  // The client stores a new anonymous token before it compares the users, which takes a while.
  const items = new Map();
  const storage = { getItem: (name) => items.get(name), setItem: (name, text) => settle().then(() => items.set(name, text)) };
  const node = new ScriptedNode(t, { token: undefined, storage });
  const shown = [];
  node.db.watch("mine", (value) => value && shown.push([node.db.user, value]));
  for (const [user, token] of [["ann", "first"], ["ben", "second"]]) {
    await (user === "ann" ? node.open() : node.reconnect(t));
    assert.deepEqual(node.requests.map(({ method }) => method), ["login", "watch"]);
    node.respond({ user, token, time: 0 });
    await node.load({ mine: `of ${user}` });
    for (let round = 0; round < 10; round++) await settle();
    if (user === "ann") items.clear();
  }
  assert.deepEqual(shown, [["ann", "of ann"]]);
});

test("a change of the network probes an open connection, and hurries nothing else", async (t) => {
  const connection = new EventTarget();
  Object.defineProperty(globalThis, "navigator", { value: { connection }, configurable: true });
  t.after(() => delete globalThis.navigator);
  const change = () => connection.dispatchEvent(new Event("change"));
  const node = await ScriptedNode.online(t);
  for (let seconds = 0; seconds < 10; seconds++) {
    assert.equal(node.db.status, "online");
    change();
    t.mock.timers.tick(1000);
  }
  assert.deepEqual([node.requests.length, node.db.status], [1, "offline"]);
  // The client is in its back-off, and then opens a socket.
  change();
  assert.equal(node.sockets.length, 1);
  t.mock.timers.tick(250);
  change();
  t.mock.timers.tick(1000);
  assert.equal(node.sockets.length, 2);
});

test("the maps by pattern agree with a comparison of every pair", () => {
  let state = 1;
  const random = (count) => (state = (state * 48271) % 2147483647) % count;
  const text = (length) => Array.from({ length }, () => "ab/$*é"[random(6)]).join("");
  const keys = new KeyMap();
  const patterns = new PatternMap();
  const items = [];
  for (let step = 0; step < 12_000; step++) {
    // The keys first fill several blocks, and are then removed.
    if (step < 6000) keys.set(text(1 + random(7)), step);
    else keys.delete(keys.keys().next().value ?? "");
    if (step % 40) continue;
    items.push({ pattern: text(random(3)) + "*a"[random(2)] });
    patterns.add(items.at(-1));
    if (!random(3)) patterns.delete(...items.splice(random(items.length), 1));
    const { pattern } = items[random(items.length || 1)] ?? { pattern: "*" };
    assert.deepEqual(keys.keysOf(pattern), [...keys.keys()].filter((key) => matches(pattern, key)).sort());
    const key = text(1 + random(3));
    const expected = items.filter((item) => matches(item.pattern, key));
    assert.deepEqual(patterns.matching(key).map((item) => item.pattern).sort(), expected.map((item) => item.pattern).sort());
  }
});

test("each call gets a Map and a Set of its own, which later changes leave alone", async (t) => {
  const node = await ScriptedNode.online(t);
  const calls = [];
  node.db.watch("rows/*", (rows, _changed, _prefixes, { pending }) => calls.push([rows, pending]));
  await node.load({ "rows/1": 1 });
  calls[0][0].clear();
  node.db.set("rows/2", 2);
  await node.change({ "rows/2": 2 });
  await node.respond({ version: "2" });
  await node.change({ "rows/3": 3 });
  const shown = calls.map(([rows, pending]) => [[...rows.values()], [...pending]]);
  assert.deepEqual(shown, [[[], []], [[1, 2], ["rows/2"]], [[1, 2], []], [[1, 2, 3], []]]);
});

test("the rows are not copied for a callback that is not called", async (t) => {
  const node = await ScriptedNode.online(t);
  node.db.watch("rows/*", ignore);
  await node.load({ "rows/1": "old" });
  const iterations = t.mock.method(Map.prototype, Symbol.iterator);
  node.db.set("rows/2", 2);
  await node.change({ "rows/2": 2 });
  await node.respond({ version: "2" });
  const copies = iterations.mock.calls.filter((call) => call.this.get("rows/1") === "old");
  assert.equal(copies.length, 1);
});

// The option `throttle` of `set`, `merge` and `publish`, with a fake clock.
import assert from "node:assert/strict";
import { test } from "node:test";
import { merged } from "../../../nuntwist/web/values.js";
import { ScriptedNode, settle } from "./scripted_node.mjs";

const ignore = () => {};
const THROTTLE = { throttle: true };

/** Log in as a visitor who watches `shapes/*`. `taken` removes and describes the new requests. */
async function canvas(t) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const node = new ScriptedNode(t);
  const page = { node, db: node.db };
  await node.open();
  await node.respond({ user: "ann", time: 0, rights: "rules" });
  await node.load();
  node.db.watch("shapes/*", (shapes) => (page.shapes = shapes));
  await node.load({ "shapes/a": {}, "shapes/b": {} });
  page.move = (name, value, options) => node.db.merge(`shapes/${name}`, value, { ...THROTTLE, ...options }).catch(ignore);
  page.taken = () => node.requests.splice(0).map(({ method, params }) => [method, params.key, params.value]);
  page.wait = async (ms) => {
    await settle();
    t.mock.timers.tick(ms);
    await settle();
  };
  return page;
}

test("each call is shown at once, and settles with the write that has carried it", async (t) => {
  const page = await canvas(t);
  const versions = [];
  for (const patch of [{ x: 1 }, { x: 2, y: 2 }, { x: 3 }]) {
    versions.push(page.move("a", patch));
    await settle();
    assert.equal(page.shapes.get("shapes/a").x, patch.x);
  }
  await page.node.respond({ version: "1" });
  await page.wait(49);
  assert.deepEqual(page.node.requests, []);
  await page.wait(1);
  assert.deepEqual(page.node.requests[0].params.value, { x: 3, y: 2 });
  await page.node.respond({ version: "2" });
  assert.deepEqual([await Promise.all(versions), page.db.pending], [["1", "2", "2"], 0]);
});

test("all the calls of a refused write fail, and the page shows the stored value", async (t) => {
  const page = await canvas(t);
  const calls = [1, 2, 3].map((x) => page.db.set("shapes/a", { x }, THROTTLE).catch(({ kind }) => kind));
  await page.wait(50);
  while (page.node.requests.length) await page.node.refuse("forbidden");
  assert.deepEqual([await Promise.all(calls), page.shapes.get("shapes/a")], [Array(3).fill("forbidden"), {}]);
});

test("a combined patch has the effect of its calls, or they stay apart", async (t) => {
  const page = await canvas(t);
  let state = 1;
  const random = (count) => (state = (state * 48271) % 2147483647) % count;
  const fieldOf = (depth) => [null, 1, [2], undefined][random(depth ? 9 : 3)] ?? (depth && random(4) ? patchOf(depth - 1) : null);
  const patchOf = (depth) => Object.fromEntries([["a", "b", "__proto__"][random(3)]].map((name) => [name, fieldOf(depth)]));
  const counts = new Set();
  for (let round = 0; round < 300; round++) {
    const before = merged(merged({}, patchOf(2)), patchOf(2));
    const patches = [patchOf(2), patchOf(2), patchOf(2)];
    for (const patch of patches) page.move("a", patch);
    await page.wait(50);
    const sent = page.node.requests.map(({ params }) => params.value);
    assert.deepEqual(sent.reduce(merged, before), patches.reduce(merged, before));
    counts.add(sent.length);
    while (page.node.requests.length) await page.node.respond({});
  }
  assert.deepEqual(counts, new Set([1, 2, 3]));
});

test("calls with other methods or options, or without the option, are not combined", async (t) => {
  const { db, move, taken, wait } = await canvas(t);
  move("a", { x: 1 });
  move("a", { x: 2 });
  move("a", { x: 3 }, { ttl_ms: 1000 });
  move("a", { x: 4 }, { ttl_ms: 1000 });
  db.set("shapes/a", { x: 5 }, { ...THROTTLE, ttl_ms: 1000 }).catch(ignore);
  move("a", { x: 6 }, { throttle: false });
  move("a", { x: 7 }, { throttle: false });
  await wait(0);
  assert.deepEqual(taken().map(([, , { x }]) => x), [1, 2, 4, 5, 6, 7]);
});

for (const [name, call] of Object.entries({
  "another write": (db) => db.increment("moves"),
  "a function": (db) => db.call("undo"),
  "a read": (db) => db.get("shapes/b"),
  "an update": (db) => db.update("shapes/b", () => new Promise(ignore)),
})) {
  test(`${name} releases the waiting writes, and later calls stay behind it`, async (t) => {
    const { db, move, taken, wait } = await canvas(t);
    const positions = () => taken().filter(([method]) => method === "merge").map(([, , { x }]) => x);
    for (const x of [1, 2, 3]) move("a", { x });
    call(db).catch(ignore);
    assert.deepEqual(positions(), [1, 3]);
    for (const x of [4, 5]) move("a", { x });
    await wait(50);
    assert.deepEqual(positions(), [5]);
  });
}

test("a message neither waits nor ends the combining", async (t) => {
  const { db, move, taken, wait } = await canvas(t);
  for (const x of [1, 2]) move("a", { x });
  db.publish("cursors", 2).catch(ignore);
  move("a", { x: 3 });
  assert.deepEqual(taken(), [["merge", "shapes/a", { x: 1 }], ["publish", "cursors", 2]]);
  await wait(50);
  assert.deepEqual(taken(), [["merge", "shapes/a", { x: 3 }]]);
});

test("offline calls become one write, and none is combined into one that may have run", async (t) => {
  const { node, db, move } = await canvas(t);
  move("a", { x: 0 });
  await node.reconnect(t);
  for (let x = 1; x <= 900; x++) for (const name of "ab") move(name, { x });
  assert.equal(db.pending, 3);
  await node.respond({ user: "ann", time: 0 });
  t.mock.timers.tick(50);
  const writes = node.requests.filter(({ method }) => method === "merge");
  const expected = [["shapes/a", 0, true], ["shapes/a", 900, false], ["shapes/b", 900, false]];
  assert.deepEqual(writes.map(({ params }) => [params.key, params.value.x, params.again]), expected);
});

test("under a rate limit each of 20 shapes moves, the lag does not grow, and the console warns once", async (t) => {
  const { node, db, move, wait } = await canvas(t);
  const warn = t.mock.method(console, "warn", ignore);
  const stored = new Map();
  let tokens = 50;
  let next = 1;
  async function serve() {
    while (node.requests.length) {
      const { id, params } = node.requests.shift();
      assert.ok(params.backlog);
      if (params.once === next && tokens >= 1) {
        tokens--;
        next++;
        stored.set(params.key, params.value.x);
        await node.send({ id, result: {} });
      } else {
        const data = { kind: "rate_limited", retry: true, retry_after_ms: params.once === next ? 20 : 0 };
        await node.send({ id, error: { data } });
      }
    }
  }
  let last;
  for (let step = 0; step < 600; step++) {
    for (let shape = 0; shape < 20 && step < 500; shape++) last = move(shape, { x: step });
    if (step === 499) last = db.set("shapes/new", { x: 499 });
    tokens = Math.min(50, tokens + 0.5);
    await wait(10);
    await serve();
    // One round of all shapes takes 40 steps.
    if (step > 200 && step < 500) assert.ok(Math.min(...stored.values()) > step - 100, `${step}`);
  }
  assert.deepEqual([stored.size, new Set(stored.values()), warn.mock.callCount()], [21, new Set([499]), 1]);
  await last;
});

test("the console suggests the option once if a burst is refused, but not for a single write", async (t) => {
  const { node, db } = await canvas(t);
  const warn = t.mock.method(console, "warn", ignore);
  t.mock.method(Date, "now", () => 2e12);
  db.set("shapes/b", 1).catch(ignore);
  for (let x = 0; x < 9; x++) db.merge("shapes/a", { x }).catch(ignore);
  await node.refuse("rate_limited");
  assert.equal(warn.mock.callCount(), 0);
  while (node.requests.length) await node.refuse("rate_limited");
  assert.equal(warn.mock.callCount(), 1);
  assert.match(warn.mock.calls[0].arguments.join(" "), /shapes\/a.*throttle: true/);
});

test("the option excludes a signal, conditions, files and the other writes", async (t) => {
  const { db, taken } = await canvas(t);
  const { signal } = new AbortController();
  for (const call of [
    db.set("shapes/a", 1, { ...THROTTLE, signal }),
    db.set("shapes/a", 1, { ...THROTTLE, if_exists: false }),
    db.merge("shapes/a", {}, { ...THROTTLE, if_version: "1" }),
    db.merge("shapes/a", { file: null }, THROTTLE),
    db.set("shapes/a", { file: { id: "1" } }, THROTTLE),
    db.upload("shapes/a", new Blob([]), THROTTLE),
    db.add("shapes/", 1, THROTTLE),
    db.increment("moves", 1, THROTTLE),
    db.transaction([{ key: "shapes/a", value: 1, ...THROTTLE }]),
  ]) {
    await assert.rejects(call, { kind: "invalid", message: /"throttle"/ });
  }
  db.set("pawns/1", { file: "e", rank: 4 }, THROTTLE).catch(ignore);
  assert.equal(taken().length, 1);
});

test("a call after the end of the session is not combined into a failed write", async (t) => {
  const { db, move } = await canvas(t);
  for (const x of [1, 2]) move("a", { x });
  db.close();
  await assert.rejects(db.merge("shapes/a", { x: 3 }, THROTTLE), { kind: "closed" });
});

test("the end of the session sends the waiting call first", async (t) => {
  const { db, move, taken } = await canvas(t);
  for (const x of [1, 2, 3]) move("a", { x });
  db.close();
  assert.deepEqual(taken().map(([, , { x }]) => x), [1, 3]);
});

test("another write may wait for a rate limit only after that has delayed a throttled one", async (t) => {
  const { node, db, move, wait } = await canvas(t);
  t.mock.method(console, "warn", ignore);
  move("a", { x: 1 });
  db.set("chat/1", "hello").catch(ignore);
  const [first, second] = node.requests.splice(0);
  assert.deepEqual([first.params.backlog, second.params.backlog], [true, undefined]);
  for (const [{ id }, retry_after_ms] of [[first, 20], [second, 0]]) {
    await node.send({ id, error: { data: { kind: "rate_limited", retry: true, retry_after_ms } } });
  }
  await wait(20);
  await node.respond({});
  assert.deepEqual(node.requests.map(({ params }) => [params.key, params.backlog]), [["chat/1", true]]);
});

test("a line that is too slow gets at most ten values of a key, and then the newest", async (t) => {
  const { node, move, wait } = await canvas(t);
  for (let x = 1; x <= 30; x++) {
    move("a", { x });
    await wait(50);
  }
  assert.equal(node.requests.length, 10);
  await node.respond({});
  assert.deepEqual(node.requests.at(-1).params.value, { x: 30 });
});

/** Publish 40 positions of a cursor in 2 s, during which the node does not respond. */
async function stall(page) {
  const calls = [];
  for (let x = 1; x <= 40; x++) {
    calls.push(page.db.publish("cursor", x, THROTTLE));
    await page.wait(50);
  }
  return calls;
}

test("after a stall, publish sends the newest message and not all that it has skipped", async (t) => {
  const page = await canvas(t);
  const calls = await stall(page);
  assert.deepEqual(page.node.requests.map(({ params }) => params.value), [1, 2, 3, 4, 5, 6, 7, 8, 9, 10]);
  page.db.publish("other", 1, THROTTLE);
  assert.equal(page.node.requests.length, 11);
  while (page.node.requests.length) await page.node.respond({});
  await page.wait(50);
  assert.deepEqual(page.node.requests.map(({ params }) => params.value), [40]);
  await page.node.respond({});
  await Promise.all(calls);
});

test("a message that waits during a stall is dropped with the connection", async (t) => {
  const page = await canvas(t);
  const calls = await stall(page);
  await page.node.reconnect(t);
  await calls.at(-1);
  await page.node.respond({ user: "ann", time: 0, rights: "rules" });
  await page.wait(50);
  page.db.publish("cursor", 41, THROTTLE);
  assert.deepEqual(page.taken().filter(([method]) => method === "publish"), [["publish", "cursor", 41]]);
});

/** Refuse the oldest request for a rate limit. */
const limit = ({ node }, retry_after_ms) =>
  node.send({ id: node.requests.shift().id, error: { message: "slow down", data: { kind: "rate_limited", retry_after_ms } } });

test("the newest message is sent again after a rate limit, and an older one fails", async (t) => {
  const page = await canvas(t);
  const older = page.db.publish("typing", true, THROTTLE).catch(({ kind }) => kind);
  await page.wait(50);
  const newest = page.db.publish("typing", false, THROTTLE);
  await limit(page, 200);
  await limit(page, 200);
  await page.wait(200);
  assert.deepEqual(page.node.requests.map(({ params }) => params.value), [false]);
  await page.node.respond({});
  assert.deepEqual([await older, await newest], ["rate_limited", undefined]);
});

test("a message that waits for a rate limit never follows a newer one", async (t) => {
  const page = await canvas(t);
  const replaced = page.db.publish("typing", true, THROTTLE);
  await limit(page, 200);
  await page.wait(50);
  page.db.publish("typing", false, THROTTLE);
  await page.node.respond({});
  await page.wait(200);
  await replaced;
  assert.deepEqual(page.taken(), []);
});

test("a message fails if a rate limit would delay it for over five seconds", async (t) => {
  const page = await canvas(t);
  const outcome = page.db.publish("typing", true, THROTTLE).catch(({ kind }) => kind);
  await limit(page, 5001);
  assert.equal(await outcome, "rate_limited");
});

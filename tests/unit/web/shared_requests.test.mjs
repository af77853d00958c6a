// Watches that begin or end together share their requests, and behave as if each had its own.
import assert from "node:assert/strict";
import { test } from "node:test";
import { ScriptedNode, settle } from "./scripted_node.mjs";

const ignore = () => {};
const keysOf = (count, prefix = "rows/") =>
  Array.from({ length: count }, (_, index) => prefix + index);
const KEYS = keysOf(1000);

/** A node that keeps the subscriptions, and refuses a whole request for one of its patterns. */
class WatchingNode extends ScriptedNode {
  watched = new Set();
  /** The kind of error for a key. An invalid key is also refused by `unwatch`. */
  errors = new Map();
  maxWatches = Infinity;
  /** The value that the client has shown for each key, or the kind of its error. */
  shown = new Map();

  static async online(t) {
    t.mock.timers.enable({ apis: ["setTimeout"] });
    const node = new WatchingNode(t);
    await node.open();
    await node.logIn();
    return node;
  }

  async logIn() {
    await this.respond({ user: null, time: 0 });
    return this.serve();
  }

  /** Watch some keys; returns the functions that end the watches. */
  watch(keys) {
    const show = (key, text) => this.shown.set(key, text);
    return keys.map((key) =>
      this.db.watch(key, (value) => show(key, value), ({ kind }) => show(key, kind)),
    );
  }

  keysShowing(text) {
    return [...this.shown.keys()].filter((key) => this.shown.get(key) === text);
  }

  /** The requests without a response, as text. */
  get lines() {
    return this.requests.map(({ method, params }) => `${method} ${params.patterns ?? params.key}`);
  }

  /** Respond until no request is left; returns the number of requests of each method. */
  async serve() {
    const counts = {};
    await settle();
    while (this.requests.length) {
      const { method } = this.requests[0];
      counts[method] = (counts[method] ?? 0) + 1;
      await this.serveOne();
    }
    return counts;
  }

  serveOne() {
    const { method, params } = this.requests[0];
    const { patterns = [] } = params;
    const kinds = patterns.flatMap((pattern) => this.errors.get(pattern) ?? []);
    if (kinds.includes("invalid")) return this.refuse("invalid");
    if (method !== "watch") {
      for (const pattern of patterns) this.watched.delete(pattern);
      return this.respond({});
    }
    const watched = this.watched.union(new Set(patterns));
    if (kinds.length || watched.size > this.maxWatches) return this.refuse(kinds[0] ?? "too_large");
    this.watched = watched;
    return this.load(Object.fromEntries(patterns.map((key) => [key, "loaded"])));
  }
}

test("1,000 watches of single keys begin with ten requests, and end with ten", async (t) => {
  const node = await WatchingNode.online(t);
  const stops = node.watch(KEYS);
  assert.deepEqual(await node.serve(), { watch: 10 });
  assert.deepEqual(node.keysShowing("loaded"), KEYS);
  for (const stop of stops) stop();
  assert.deepEqual(await node.serve(), { unwatch: 10 });
  assert.equal(node.watched.size, 0);
});

test("they follow the login at once if they began before it", async (t) => {
  const node = new WatchingNode(t);
  node.watch(KEYS);
  await node.open();
  assert.equal(node.requests.length, 11);
  assert.deepEqual(await node.logIn(), { watch: 10 });
  assert.deepEqual(node.keysShowing("loaded"), KEYS);
});

test("watches that are collected when the socket is lost go to the next socket only", async (t) => {
  const node = await WatchingNode.online(t);
  node.watch(KEYS);
  node.sockets.at(-1).onclose();
  await settle();
  assert.deepEqual(node.lines, []);
  t.mock.timers.tick(1000);
  await node.open();
  assert.deepEqual(await node.logIn(), { watch: 10 });
  assert.deepEqual([node.keysShowing("loaded"), node.db.status], [KEYS, "online"]);
});

test("the status becomes online only when the watches that waited for a write have loaded", async (t) => {
  const node = new WatchingNode(t);
  node.db.set("first", 1).catch(ignore);
  node.watch(["a", "b"]);
  await node.open();
  await node.respond({ user: null, time: 0 });
  assert.deepEqual([node.lines, node.db.status], [["set first", "watch a,b"], "connecting"]);
  await node.serve();
  assert.equal(node.db.status, "online");
});

test("no other request overtakes a watch or its end", async (t) => {
  const node = await WatchingNode.online(t);
  const [stop] = node.watch(["a", "b"]);
  node.db.get("a").catch(ignore);
  stop();
  node.db.listen("a", ignore);
  node.db.listen("c", ignore)();
  node.db.set("b", 1).catch(ignore);
  const expected = ["watch a,b", "get a", "unwatch a", "watch a", "watch c", "unwatch c", "set b"];
  assert.deepEqual(node.lines, expected);
});

test("rows that are replaced one by one end before the new ones begin", async (t) => {
  const node = await WatchingNode.online(t);
  node.maxWatches = 1000;
  const stops = node.watch(KEYS);
  await node.serve();
  const next = [...KEYS.slice(500), ...keysOf(500, "other/")];
  for (const [index, stop] of stops.toReversed().entries()) {
    stop();
    node.watch([next.at(index < 500 ? 499 - index : index)]);
  }
  assert.deepEqual(await node.serve(), { unwatch: 10, watch: 10 });
  assert.deepEqual(node.watched, new Set(next));
});

test("watches that begin, end and begin again, as in StrictMode, are requested once", async (t) => {
  const node = await WatchingNode.online(t);
  for (const stop of node.watch(KEYS)) stop();
  node.watch(KEYS);
  assert.deepEqual(await node.serve(), { unwatch: 10, watch: 10 });
  assert.deepEqual([node.keysShowing("loaded"), [...node.watched]], [KEYS, KEYS]);
});

test("a watch that ends while its request is in flight leaves the others running", async (t) => {
  const node = await WatchingNode.online(t);
  node.errors.set("c", "forbidden");
  const [stop] = node.watch(["a", "b", "c"]);
  await settle();
  stop();
  await node.serve();
  assert.deepEqual(Object.fromEntries(node.shown), { b: "loaded", c: "forbidden" });
  assert.deepEqual([...node.watched], ["b"]);
});

for (const kind of ["forbidden", "invalid"]) {
  test(`one ${kind} key refuses no other, and a later read still waits for them`, async (t) => {
    const node = await WatchingNode.online(t);
    node.errors.set("rows/555", kind);
    node.watch(KEYS);
    const loadedAtRead = node.db.get("other").then(() => node.keysShowing("loaded").length);
    assert.deepEqual(await node.serve(), { watch: 30, get: 1, unwatch: 1 });
    assert.deepEqual([await loadedAtRead, node.keysShowing(kind)], [999, ["rows/555"]]);
  });
}

test("the limit on watches refuses only the keys beyond it", async (t) => {
  const node = await WatchingNode.online(t);
  node.maxWatches = 995;
  node.watch(KEYS);
  assert.equal((await node.serve()).watch, 30);
  assert.deepEqual(node.keysShowing("too_large"), KEYS.slice(995));
  assert.equal(node.keysShowing("loaded").length, 995);
});

test("an invalid key keeps no other subscribed, and ends none that is watched again", async (t) => {
  const node = await WatchingNode.online(t);
  node.errors.set("wrong", "invalid");
  const stops = node.watch(["a", "b"]);
  await node.serve();
  for (const stop of [...stops, ...node.watch(["wrong"])]) stop();
  node.watch(["b"]);
  await node.serve();
  assert.deepEqual([...node.watched], ["b"]);
});

test("long keys do not make a request larger than a visitor may send", async (t) => {
  const node = await WatchingNode.online(t);
  node.watch(keysOf(100, "é".repeat(2000)));
  await settle();
  const sizes = node.requests.map((request) => Buffer.byteLength(JSON.stringify(request)));
  assert.ok(sizes.length < 10 && Math.max(...sizes) <= 64 * 1024, `${sizes}`);
});

// Pending writes in live queries: the client must predict the results of a real node.
// tests/integration/javascript/test_module.py starts the node. NUNTWIST_SEEDS sets the number of runs.
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "../../../nuntwist/web/nuntwist.js";

const pages = [];
let socket;

/** A WebSocket that can delay requests. While `held` is an array, each request that does not match
 * `passes` is queued there instead of being sent. `step` sends the oldest one. */
globalThis.WebSocket = class extends WebSocket {
  held;
  constructor(address) {
    super(address);
    socket = this;
  }
  send(text) {
    if (this.held && !this.passes?.test(text)) this.held.push(text);
    else super.send(text);
  }
  step() {
    super.send(this.held.shift());
  }
  release() {
    while (this.held.length) this.step();
    this.held = undefined;
  }
};

const open = (settings = { database: "board", token: "board-token" }) => {
  pages.push(connect({ url: process.env.NUNTWIST_URL, ...settings }));
  return pages.at(-1);
};
afterEach(() => pages.splice(0).forEach((page) => page.close()));
const until = async (holds) => {
  for (const end = Date.now() + 20_000; !holds(); await sleep(1)) assert.ok(Date.now() < end, `${holds}`);
};
/** Start a watch, wait for its first call, and return the array that collects its calls. */
const record = async (page, pattern, query) => {
  const calls = [];
  page.watch(pattern, query, (state, changed, prefixes, { pending }) => {
    calls.push({ state, changed, prefixes, pending });
  });
  await until(() => calls.length);
  return calls;
};
const keysOf = ({ state }) => [...state.keys()];
/** Return the successive results of a watch as strings, without consecutive duplicates. */
const listsOf = (calls, show = keysOf) =>
  calls.map((call) => show(call).join()).filter((list, at, all) => list !== all[at - 1]);

// -- the order -----------------------------------------------------------------------------------

const LONG = "x".repeat(1023);
const BOUNDS = [
  null, false, true, -1e300, -2, -1.5, -5e-324, 0, 5e-324, 1, 1.5, 2, 10, 2 ** 53 - 1, 1e300,
  "", "\0", "\0a", "\x01", "1", "10", "2", "a", "a\0", "ab", "null", "é", "\uffff", "😀",
];
const FIELDS = [...BOUNDS, undefined, [], [1], {}, { b: 1 }, `${LONG}ab`, `${LONG}aa`, `${LONG}é`, `${LONG}è`, `${LONG}b`];
const NAMES = ["a", "a0", "a/1", "a/2", "b", "b/", "b/1/1", "c", "d", "e", "é", "\uffff", "😀", "~", "0"];

for (let seed = 1; seed <= (process.env.NUNTWIST_SEEDS ?? 25); seed++) {
  test(`a live query predicts the result that the node will return (seed ${seed})`, async () => {
    let state = seed * 7919;
    const below = (count) => (state = (state * 48271) % 2147483647) % count;
    const pick = (all) => all[below(all.length)];
    const [root, page] = [`order/${seed}/`, open()];
    const pattern = `${root}*`;
    // Use few distinct field values, so that there are ties and values that equal a bound.
    const fields = Array.from({ length: 8 }, () => pick(FIELDS));
    const bounds = [pick(BOUNDS), ...fields.filter((one) => BOUNDS.includes(one))];
    const key = () => root + pick(NAMES);
    const hasArrays = seed % 4 === 0;
    const array = () => Array.from({ length: below(5) }, () => pick(fields) ?? null);
    const value = () => hasArrays && below(4) ? pick([array(), { a: array(), length: pick(fields) }]) : pick([pick(fields) ?? null, { a: pick(fields) }, { a: { b: pick(fields) }, length: pick(fields) }]);
    const stored = new Map(Array.from({ length: 10 }, () => [key(), value()]));
    await page.transaction([...stored].map(([key, value]) => ({ key, value })));

    const watches = [];
    for (let count = 0; count < 24; count++) {
      const order_by = pick([undefined, undefined, ".", "a", "a", "a.b", "length", "a.constructor"]);
      const bound = () => (order_by ? pick(bounds) : key());
      const range = pick([{}, {}, { from: bound() }, { to: bound() }, { from: bound(), to: bound() }, { equal: bound() }]);
      const size = pick([1, 2, 4, 100]), isLast = !below(3), reverse = !below(2);
      const paths = hasArrays ? [pick(["[]", "a[]"])] : Array.from({ length: pick([0, 0, 1, 1, 2]) }, () => pick([".", "a", "a", "a.b", "length"]));
      const where = Object.fromEntries(paths.map((path) => [path, pick([null, pick(bounds)])]));
      const order = { where, ...(order_by ? { order_by } : { shallow: !paths.length && !below(2) }), reverse: reverse !== isLast };
      const { next } = below(3) ? {} : await page.query(pattern, { ...order, limit: 1 + below(4) });
      const asked = { ...order, ...range, ...(next && { after: next }) };
      const query = { ...asked, reverse, ...(isLast ? { last: size } : { limit: size }) };
      watches.push({ asked, query, size, isLast, calls: await record(page, pattern, query) });
    }
    // With this watch the client knows every old value, so it can predict each merge.
    await record(page, pattern, {});

    socket.held = [];
    const write = () =>
      pick([() => page.set(key(), value()), () => page.remove(key()), () => page.merge(key(), { a: pick(fields) ?? null })])();
    const writes = Array.from({ length: 1 + below(5) }, () => write().catch(() => {}));
    await sleep(0);
    for (const watch of watches) watch.predicted = watch.calls.at(-1);
    socket.release();
    await Promise.all(writes);

    for (const { asked, query, size, isLast, calls, predicted } of watches) {
      const inOrder = ({ state }) => (isLast ? [...state].reverse() : [...state]);
      const [first, shown, confirmed] = [calls[0], predicted, calls.at(-1)].map(inOrder);
      const all = [...(await page.query(pattern, asked)).entries], about = JSON.stringify(query);
      assert.deepEqual(confirmed, [...(await page.query(pattern, { ...asked, limit: size })).entries], about);
      const wasFull = first.length + calls[0].prefixes.size === size;
      if (!wasFull && !(asked.shallow && size < 100)) assert.deepEqual(shown, all.slice(0, size), about);
      // If the result has reached the query's limit, the client does not know the keys beyond it.
      // So check only that the keys shown are in the same order as on the node.
      assert.deepEqual(shown, all.filter(([key]) => predicted.state.has(key)), about);
      // The predicted result must equal the confirmed one up to the last key that was in the first
      // result and has no pending write.
      const known = confirmed.findLastIndex(([key]) => calls[0].state.has(key) && !calls.some((one) => one.pending.has(key)));
      if (!asked.shallow) assert.deepEqual(shown.slice(0, known + 1), confirmed.slice(0, known + 1), about);
      calls.forEach(({ state, changed }, at) => {
        const before = calls[at - 1]?.state ?? new Map();
        for (const key of [...before.keys(), ...state.keys()]) {
          assert.ok(changed.has(key) || (before.has(key) === state.has(key) && before.get(key) === state.get(key)), about);
        }
      });
    }
  });
}

test("the client sorts every type of value as the node does, also after a cursor", async () => {
  const page = open(), query = { order_by: "a" };
  const operations = [...FIELDS, ...FIELDS].map((a, at) => ({ key: `types/${at}`, value: { a } }));
  await page.transaction(operations);
  const { entries } = await page.query("types/*", query), keys = [...entries.keys()], watches = [];
  for (const reverse of [false, true]) {
    const all = reverse ? keys.toReversed() : keys;
    for (let limit = 1; limit < all.length; limit += 5) {
      const { next } = await page.query("types/*", { ...query, reverse, limit });
      watches.push([{ ...query, reverse, after: next }, all.slice(limit)]);
    }
  }
  await page.removeMatching("types/*");
  const calls = await Promise.all(watches.map(([query]) => record(page, "types/*", query)));
  socket.held = [];
  const write = page.transaction(operations);
  await sleep(0);
  assert.deepEqual(calls.map((one) => keysOf(one.at(-1))), watches.map(([, expected]) => expected));
  socket.release();
  await write;
  assert.ok(calls.every((one) => one.slice(2).every(({ changed }) => !changed.size)));
});

test("a key does not vanish while the node confirms its writes one by one", async () => {
  const page = open();
  await page.transaction([1, 2].map((n) => ({ key: `todo/${n}`, value: { done: false } })));
  const calls = await record(page, "todo/*", { order_by: "done", equal: false });
  const counts = await record(page, "todo/*", { order_by: "done", equal: false, count: true });
  socket.held = [];
  const writes = [["todo/1", { done: true }], ["todo/1", { done: false }], ["todo/2", { done: true }], ["todo/2", { text: "x" }]]
    .map(([key, patch]) => page.merge(key, patch));
  await sleep(0);
  assert.deepEqual(counts.map(({ state }) => state), [2]);
  for (const write of writes) await (socket.step(), write);
  assert.deepEqual(listsOf(calls), ["todo/1,todo/2", "todo/1"]);
});

test("pending writes enter and leave a filter, in whatever order its fields are given", async (t) => {
  const page = open(), task = (status, id, due) => ({ status, assignee: { id }, due });
  await page.transaction([task("open", 7, 1), task("open", 7, 2), task("done", 7, 3)].map((value, n) => ({ key: `task/${n}`, value })));
  const send = t.mock.method(socket, "send"), where = { status: "open", "assignee.id": 7 };
  const calls = await record(page, "task/*", { where, order_by: "due" });
  const same = await record(page, "task/*", { order_by: "due", where: { "assignee.id": 7, status: "open" } });
  assert.equal(send.mock.callCount(), 1);
  const counts = await record(page, "task/*", { where, count: true });
  socket.held = [];
  const writes = [
    page.merge("task/0", { status: "done" }), page.set("task/3", task("open", 7, 0)),
    page.set("task/4", task("open", "7", 0)), page.set("task/5", task("open", 7, 9)),
  ];
  await sleep(0);
  for (const one of [calls, same]) assert.deepEqual(keysOf(one.at(-1)), ["task/3", "task/1", "task/5"]);
  socket.release();
  await Promise.all(writes);
  assert.deepEqual(keysOf(calls.at(-1)), ["task/3", "task/1", "task/5"]);
  assert.deepEqual([counts[0].state, counts.at(-1).state, await page.count("task/*", { where })], [2, 3, 3]);
});

test("a filter that JSON cannot represent is refused, and an empty filter is omitted", async (t) => {
  const page = open();
  await page.set("filter/1", { at: new Date(0) });
  const send = t.mock.method(socket, "send");
  const values = [undefined, NaN, [], {}, () => {}, Symbol(), 1n, new Date(NaN)];
  for (const where of [undefined, null, false, "a", [], new Map([["a", 1]]), ...values.map((a) => ({ b: 1, a }))]) {
    for (const method of ["query", "count", "watch"]) {
      await assert.rejects(async () => page[method]("filter/*", { where }, () => {}), { kind: "invalid", message: /^"where" / });
    }
  }
  await record(page, "filter/*", { where: {} });
  assert.deepEqual(send.mock.calls.map(({ arguments: [text] }) => JSON.parse(text).params.patterns), [["filter/*"]]);
  assert.equal(await page.count("filter/*", { where: { at: new Date(0) } }), 1);
});

test("pending writes do not change the end of a full window until the node confirms them", async () => {
  const page = open();
  await page.transaction([1, 2, 5].map((value) => ({ key: `end/${value}`, value })));
  const calls = await record(page, "end/*", { order_by: ".", limit: 2 });
  socket.held = [];
  const writes = [page.set("end/2", 3), page.remove("end/1"), page.set("end/9", 9)];
  await sleep(0);
  socket.release();
  await Promise.all(writes);
  assert.deepEqual(listsOf(calls), ["end/1,end/2", "end/2", "end/2,end/5"]);
});

test("a pending increment creates a key in a window only if the window has all keys of its pattern", async () => {
  for (const [query, expected] of [[{ limit: 2 }, [2, 5]], [{ limit: 1 }, [5]], [{ from: 1 }, [5]]]) {
    const page = open();
    await page.transaction([{ key: "tally/a", value: 5 }, { op: "remove", key: "tally/b" }]);
    const calls = await record(page, "tally/*", { order_by: ".", ...query });
    socket.held = [];
    const write = page.increment("tally/b", 2);
    await sleep(0);
    assert.deepEqual([...calls.at(-1).state.values()], expected);
    socket.release();
    await write;
  }
});

// -- the fields that the node writes -------------------------------------------------------------

const texts = ({ state }) => [...state.values()].map(({ text }) => text);

test("messages appear at once, and keep their order while the node confirms them", async () => {
  const other = open({ database: "chat" });
  await other.add("messages/a/", { text: "old" });
  const page = open({ database: "chat" });
  const calls = await record(page, "messages/a/*", { order_by: "at", last: 3 });
  socket.held = [];
  const start = Date.now();
  const writes = ["1", "2", "3"].map((text) => page.add("messages/a/", { text, author: "forged", likes: 9 }));
  await sleep(0);
  const { state, pending } = calls.at(-1), [{ at, ...rest }] = state.values();
  assert.deepEqual([rest, pending], [{ text: "1", author: page.user, likes: 0 }, new Set(state.keys())]);
  assert.ok(Number.isInteger(at) && Math.abs(at - start) < 20_000);
  for (const [place, write] of writes.entries()) {
    // Let the node's timestamp become later than the timestamps that the client predicted.
    await sleep(5);
    await (socket.step(), write);
    await sleep(0);
    assert.equal(calls.at(-1).pending.size, 2 - place);
  }
  assert.deepEqual(listsOf(calls, texts), ["old", "1,2,3"]);
  assert.deepEqual(calls.at(-1).state, (await other.query("messages/a/*", { order_by: "at", from: at - 20_000 })
    .then(({ entries }) => new Map([...entries].slice(-3)))));
});

test("a pending write to an existing key keeps the fields that the node wrote, in every kind of watch", async () => {
  const other = open({ database: "chat" });
  await other.transaction([{ key: "messages/b/1", value: { text: "old" } }, { key: "likes/b/1/x", value: true }]);
  const old = await other.get("messages/b/1"), page = open({ database: "chat" });
  assert.equal(old.likes, 1);
  for (const [pattern, query] of [["messages/b/1", {}], ["messages/*", {}], ["messages/b/*", { last: 5 }]]) {
    const values = [];
    const end = page.watch(pattern, query, (state) => values.push(state.get?.("messages/b/1") ?? state));
    await until(() => values.length);
    await page.set("messages/b/1", { text: "new" });
    await page.merge("messages/b/1", { text: "old", at: null, likes: 7 });
    assert.deepEqual(values, [old, { ...old, text: "new" }, old]);
    end();
  }
});

test("a back end may name the owner, and keys of other templates get no fields", async () => {
  const page = open({ database: "chat", token: "chat-token" });
  const calls = await record(page, "*", { last: 100 });
  const values = { "messages/c/1": { author: "ann" }, "messages/c/2": {}, "messages/c": {}, "messages/c/1/1": {} };
  const done = page.transaction(Object.entries(values).map(([key, value]) => ({ key, value })));
  await done;
  const shown = ({ state }) => Object.keys(values).map((key) => ({ ...state.get(key), at: typeof state.get(key).at }));
  assert.deepEqual(shown(calls[1]), shown(calls.at(-1)));
  assert.deepEqual(shown(calls[1]).map(({ author }) => author), ["ann", null, undefined, undefined]);
});

test("nested fields are predicted, and so is a timestamp that a back end supplies", async () => {
  const page = open({ database: "chat" });
  const calls = await record(page, "posts/*", { order_by: "meta.at", last: 5 });
  await page.set("posts/1", { author: { name: "A", uid: "forged" }, meta: { at: 1 } });
  const { author, meta } = calls[1].state.get("posts/1");
  assert.deepEqual([author, meta.likes, meta.at > 1], [{ name: "A", uid: page.user }, 0, true]);
  const backEnd = open({ database: "chat", token: "chat-token" });
  const seen = await record(backEnd, "posts/*", { order_by: "meta.at", last: 5 });
  await backEnd.set("posts/2", { meta: { at: 7 } });
  assert.deepEqual([...seen[1].state.keys()], ["posts/2", "posts/1"]);
  assert.deepEqual(seen[1].state.get("posts/2"), await backEnd.get("posts/2"));
});

test("an add from before the first login is shown while it is pending", async () => {
  const page = open();
  Object.assign(socket, { held: [], passes: /"method":"(login|watch)"/ });
  const key = page.add("first/", 1), [{ state, pending }] = await record(page, "first/*", { last: 5 });
  socket.release();
  assert.deepEqual([[...state], [...pending]], [[[await key, 1]], [await key]]);
  assert.equal(page.pending, 0);
});

test("newKey returns keys that sort with those of add, even before the login", async () => {
  const page = open(), keys = [page.newKey("new/"), page.newKey("new/")];
  await page.transaction(keys.map((key) => ({ key, value: 1 })));
  keys.push(await page.add("new/", 1), page.newKey("new/"), await page.add("new/", 1));
  assert.deepEqual(keys, [...new Set(keys)].sort());
  assert.ok(keys.every((key) => key.length === keys[2].length));
  assert.equal(await page.count("new/*"), 4);
  assert.throws(() => page.newKey(), { kind: "invalid" });
});

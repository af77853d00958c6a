// A forbidden watch starts again on `granted`, and once after the writes that it may have overtaken.
import assert from "node:assert/strict";
import { test } from "node:test";
import { keepWatching } from "../../../nuntwist/web/bindings/watching.js";
import { Pending } from "../../../nuntwist/web/pending.js";
import { ScriptedNode, settle } from "./scripted_node.mjs";

const ignore = () => {};
const FORBIDDEN_RUN = { digest: "D", error: { message: "no member", data: { kind: "forbidden" } } };

/** Return an online node. `events` has what the watches of `watch` have shown and reported. */
async function room(t) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const node = await ScriptedNode.online(t);
  const { db } = node;
  const events = [];
  const onError = (error) => events.push(error.kind);
  return {
    node,
    db,
    events,
    onError,
    watch: () => db.watch("messages/*", (messages) => events.push(messages.size), onError),
    methods: () => node.requests.map(({ method }) => method),
    /** Make a write, and return a function with which the node responds to it. */
    write(key) {
      db.set(key, true).catch(ignore);
      const { id } = node.requests.pop();
      return (response = { result: { version: "1" } }) => node.send({ id, ...response });
    },
  };
}

test("a forbidden watch gets its data after the pending writes, also without `granted`", async (t) => {
  const { node, events, watch, methods, write } = await room(t);
  const earlier = [write("members/ann"), write("other")];
  watch();
  await node.refuse("forbidden");
  write("later");
  await earlier[0]();
  assert.deepEqual(methods(), ["unwatch"]);
  await node.respond({});
  await earlier[1]({ error: { message: "no", data: { kind: "conflict" } } });
  await node.load({ "messages/1": "hello" });
  t.mock.timers.tick(5000);
  assert.deepEqual(events, [1]);
});

test("it is not retried again after those writes, although further writes are pending", async (t) => {
  const { node, events, watch, methods, write } = await room(t);
  const join = write("members/ann");
  watch();
  watch();
  await node.refuse("forbidden");
  const later = write("later");
  await node.respond({});
  await join();
  await node.refuse("forbidden");
  assert.deepEqual(events, ["forbidden", "forbidden"]);
  await later();
  t.mock.timers.tick(5000);
  assert.deepEqual([methods(), events.length], [["unwatch"], 2]);
});

test("on `granted` it need not wait for all writes, and is not retried after them", async (t) => {
  const { node, events, watch, methods, write } = await room(t);
  const [first, join, slow] = ["first", "members/ann", "slow"].map(write);
  watch();
  await node.refuse("forbidden");
  await node.respond({});
  await first();
  t.mock.timers.tick(2000);
  assert.deepEqual(methods(), []);
  await join();
  await node.grant();
  await node.load({ "messages/1": "hello" });
  await slow();
  t.mock.timers.tick(5000);
  assert.deepEqual([events, methods()], [[1], []]);
});

test("`granted` restarts each refused watch, and reports no refusal twice", async (t) => {
  const { node, db, events, onError, watch, methods } = await room(t);
  watch();
  db.watch("secret/*", ignore, onError);
  db.watch("wrong/*", ignore, onError);
  for (const kind of ["forbidden", "forbidden", "invalid"]) await node.refuse(kind);
  node.requests = [];
  await node.grant();
  assert.deepEqual(methods(), ["watch", "watch"]);
  await node.load({ "messages/1": "hello" });
  await node.refuse("forbidden");
  assert.deepEqual(events, ["forbidden", "forbidden", "invalid", 1]);
});

test("`granted` is not lost if it arrives together with the login and the refusal", async (t) => {
  const { node, events, watch } = await room(t);
  watch();
  await node.reconnect(t);
  node.respond({ user: null, time: 0 });
  node.refuse("forbidden");
  await node.grant();
  await node.respond({});
  await node.load({ "messages/1": "hello" });
  assert.equal(events.at(-1), 1);
});

test("after its report, it is retried only when all earlier writes have settled", async (t) => {
  const { node, events, watch, methods, write } = await room(t);
  const [first, last] = ["first", "last"].map(write);
  watch();
  await node.refuse("forbidden");
  await node.respond({});
  t.mock.timers.tick(5000);
  await first();
  t.mock.timers.tick(2000);
  assert.deepEqual([methods(), events], [[], ["forbidden"]]);
  await last();
  assert.deepEqual(methods(), ["watch"]);
});

test("the refusal is reported after five seconds, and the watch is still retried", async (t) => {
  const { node, events, watch, write } = await room(t);
  const join = write("members/ann");
  watch();
  await node.refuse("forbidden");
  await node.respond({});
  t.mock.timers.tick(4999);
  assert.deepEqual(events, []);
  t.mock.timers.tick(1);
  assert.deepEqual(events, ["forbidden"]);
  await join();
  await node.load({ "messages/1": "hello" });
  assert.deepEqual(events, ["forbidden", 1]);
});

for (const [kind, hasWrite] of [["forbidden", false], ["invalid", true]]) {
  test(`${kind} is reported at once ${hasWrite ? "despite" : "without"} an earlier write`, async (t) => {
    const { node, events, watch, write } = await room(t);
    if (hasWrite) write("earlier");
    watch();
    await node.refuse(kind);
    assert.deepEqual(events, [kind]);
  });
}

test("a watch that shares the request of an older one also waits for its writes", async (t) => {
  const { node, events, watch, write } = await room(t);
  watch();
  const join = write("members/ann");
  watch();
  await node.refuse("forbidden");
  await node.respond({});
  await join();
  await node.load({ "messages/1": "hello" });
  assert.deepEqual(events, [1, 1]);
});

test("a listener and a query function are retried too", async (t) => {
  const { node, db, events, onError, write } = await room(t);
  const join = write("members/ann");
  db.listen("typing", (key, value) => events.push(value), onError);
  db.watchCall("unread", {}, (count) => events.push(count), onError);
  await node.refuse("forbidden");
  await node.refuse("forbidden");
  node.requests = [];
  await join();
  await node.load();
  await node.chunk({}, [{ id: "W", digest: "D", value: 7 }]);
  await node.respond({ position: "1-9-0", reset: true, window: "W" });
  await node.send({ method: "message", params: { key: "typing", value: "ben", from: "" } });
  t.mock.timers.tick(5000);
  assert.deepEqual(events, [7, "ben"]);
});

for (const [name, second, expected] of [
  ["gets its result", { digest: "E", value: 7 }, 7],
  ["fails if it raises that again", FORBIDDEN_RUN, "forbidden"],
]) {
  test(`a query function that itself raises forbidden waits for the writes, and ${name}`, async (t) => {
    const { node, db, events, onError, methods, write } = await room(t);
    const join = write("members/ann");
    db.watchCall("unread", {}, (count) => events.push(count), onError);
    await node.chunk({}, [{ id: "W", ...FORBIDDEN_RUN }]);
    await node.respond({ position: "1-9-0", reset: true, window: "W" });
    await node.change({}, [{ id: "W", ...second }]);
    assert.ok(!events.includes("forbidden"));
    await join();
    assert.deepEqual(events, [expected]);
    t.mock.timers.tick(5000);
    assert.deepEqual([events, methods()], [[expected], []]);
  });
}

test("such a function reports its error after five seconds, and stays subscribed", async (t) => {
  const { node, db, events, write } = await room(t);
  write("stuck");
  db.watchCall("unread", {}, (count) => events.push(count), (_, isSubscribed) => events.push(isSubscribed));
  await node.chunk({}, [{ id: "W", ...FORBIDDEN_RUN }]);
  await node.respond({ position: "1-9-0", reset: true, window: "W" });
  t.mock.timers.tick(5000);
  await node.change({}, [{ id: "W", digest: "E", value: 7 }]);
  assert.deepEqual(events, [true, 7]);
});

test("a watch that had loaded reports its refusal at once, and is still retried", async (t) => {
  const { node, db, events, watch } = await room(t);
  let votes;
  watch();
  await node.load({ "messages/1": "hello" });
  db.watch("votes*", { limit: 1 }, (values) => (votes = values.get("votes")));
  await node.load({ votes: 1 });
  await node.reconnect(t);
  db.set("members/ann", true).catch(ignore);
  await node.respond({ user: null, time: 0 });
  const join = node.requests.findIndex(({ method }) => method === "set");
  const [{ id }] = node.requests.splice(join, 1);
  await node.refuse("forbidden");
  await node.load({ votes: 2 });
  assert.deepEqual([events, votes, db.status], [[1, 0, "forbidden"], 2, "online"]);
  await node.respond({});
  await node.send({ id, result: { version: "1" } });
  await node.load({ "messages/1": "hello", "messages/2": "again" });
  assert.deepEqual(events, [1, 0, "forbidden", 2]);
});

test("a paged list that had loaded fails at once, and recovers", async (t) => {
  const { node, db, events, onError } = await room(t);
  const run = async () => {
    await node.chunk({}, [{ id: "W", digest: "D", value: { items: ["hello"], ids: ["1"], end: "" } }]);
    await node.respond({ position: "1-9-0", reset: true, window: "W" });
  };
  const runAll = async () => {
    while (node.requests.length) await (node.requests[0].method === "watch" ? run() : node.respond({}));
  };
  let list;
  db.watchPages("history", {}, {}, (latest) => (list = latest), onError);
  await runAll();
  assert.deepEqual([list.items, list.status], [["hello"], "exhausted"]);
  db.set("members/ann", true);
  await node.reconnect(t);
  await node.respond({ user: null, time: 0 });
  const { id } = node.requests.shift();
  await node.refuse("forbidden");
  assert.deepEqual([list.items, list.status], [[], "failed"]);
  await node.send({ id, result: { version: "1" } });
  await runAll();
  assert.deepEqual([list.items, list.status, events], [["hello"], "exhausted", ["forbidden"]]);
});

for (const [name, end] of [
  ["is stopped", ({ stop }) => stop()],
  ["belongs to a closed database", ({ db }) => db.close()],
  ["restarts for another user", ({ db }) => db.signIn("other")],
]) {
  test(`a watch that ${name} is neither reported nor retried`, async (t) => {
    const { node, db, events, watch, methods, write } = await room(t);
    const join = write("members/ann");
    const stop = watch();
    await node.refuse("forbidden");
    await node.respond({});
    end({ db, stop });
    if (db.status === "online") await join();
    await settle();
    t.mock.timers.tick(5000);
    assert.deepEqual([events, methods()], [[], []]);
  });
}

test("a binding watches again on `granted`, and not after each write", async (t) => {
  const { node, db, events, onError, methods, write } = await room(t);
  keepWatching(db, "messages/*", {}, { onResult: (messages) => events.push(messages.size), onError });
  await node.refuse("forbidden");
  await node.respond({});
  await write("other")();
  assert.deepEqual(methods(), []);
  await node.grant();
  await node.load({ "messages/1": "hello" });
  assert.deepEqual(events, ["forbidden", 1]);
});

test("a forbidden read waits for paused writes for five seconds at most", async (t) => {
  const { node, db, events, onError, write } = await room(t);
  const data = { kind: "rate_limited", retry: true, retry_after_ms: 30_000 };
  await write("members/ann")({ error: { message: "wait", data } });
  db.get("messages/1").catch(onError);
  await node.refuse("forbidden");
  t.mock.timers.tick(4999);
  await settle();
  assert.deepEqual(events, []);
  t.mock.timers.tick(1);
  await settle();
  assert.deepEqual(events, ["forbidden"]);
});

test("the watches behind the same writes share one promise, however many begin", async () => {
  const pending = new Pending(undefined, ignore);
  const [first, second] = [[], []];
  pending.add(first);
  const settled = pending.whenSettled();
  assert.equal(pending.whenSettled(), settled);
  pending.add(second);
  assert.notEqual(pending.whenSettled(), settled);
  pending.drop(first);
  await settled;
});

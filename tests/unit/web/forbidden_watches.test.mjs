// A watch that overtakes the write which grants its right is tried again after that write.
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

test("a forbidden watch gets its data after the earlier writes, and ignores later ones", async (t) => {
  const { node, events, watch, methods, write } = await room(t);
  const earlier = [write("members/ann"), write("other")];
  watch();
  write("later");
  await node.refuse("forbidden");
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
  const later = write("later");
  await node.refuse("forbidden");
  await node.respond({});
  await join();
  await node.refuse("forbidden");
  assert.deepEqual(events, ["forbidden", "forbidden"]);
  await later();
  t.mock.timers.tick(5000);
  assert.deepEqual([methods(), events.length], [["unwatch"], 2]);
});

test("it is retried each second while writes settle, and so need not wait for all", async (t) => {
  const { node, events, watch, methods, write } = await room(t);
  const [first, join] = ["first", "members/ann", "slow"].map(write);
  watch();
  await node.refuse("forbidden");
  await node.respond({});
  t.mock.timers.tick(1000);
  assert.deepEqual(methods(), []);
  await first();
  t.mock.timers.tick(1000);
  await node.refuse("forbidden");
  await node.respond({});
  await join();
  t.mock.timers.tick(1000);
  await node.load({ "messages/1": "hello" });
  t.mock.timers.tick(5000);
  assert.deepEqual(events, [1]);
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
    write("later");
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
  test(`a query function that itself raises forbidden is retried, and ${name}`, async (t) => {
    const { node, db, events, onError, write } = await room(t);
    const run = async (result) => {
      await node.chunk({}, [{ id: "W", ...result }]);
      await node.respond({ position: "1-9-0", reset: true, window: "W" });
    };
    const join = write("members/ann");
    db.watchCall("unread", {}, (count) => events.push(count), onError);
    write("later");
    await run(FORBIDDEN_RUN);
    await node.respond({});
    assert.deepEqual(events, []);
    await join();
    await run(second);
    t.mock.timers.tick(5000);
    assert.deepEqual(events, [expected]);
  });
}

test("after a reconnect, its data is cleared, and nothing else waits for it", async (t) => {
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
  // The watches that have followed the login are repeated behind the write.
  await node.refuse("forbidden");
  await node.load({ votes: 2 });
  await node.refuse("forbidden");
  assert.deepEqual([events, votes, db.status], [[1, 0], 2, "online"]);
  await node.respond({});
  await node.send({ id, result: { version: "1" } });
  await node.load({ "messages/1": "hello", "messages/2": "again" });
  assert.deepEqual(events, [1, 0, 2]);
});

test("a paged list is hidden while it waits", async (t) => {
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
  assert.deepEqual([list.items, list.status], [[], "loading"]);
  await node.send({ id, result: { version: "1" } });
  await runAll();
  assert.deepEqual([list.items, list.status, events], [["hello"], "exhausted", []]);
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

test("a binding reports a refusal although writes keep finishing, and tries again", async (t) => {
  const { node, db, events, onError, write } = await room(t);
  keepWatching(db, "messages/*", {}, { onResult: (messages) => events.push(messages.size), onError });
  await node.load();
  await node.reconnect(t);
  await node.respond({ user: null, time: 0 });
  await node.refuse("forbidden");
  await node.respond({});
  assert.deepEqual(events.splice(0), [0, 0, "forbidden"]);
  const first = write("other");
  write("stuck");
  const join = write("members/ann");
  await settle();
  await first();
  await node.refuse("forbidden");
  await node.respond({});
  await join();
  t.mock.timers.tick(5000);
  assert.deepEqual(events, ["forbidden"]);
  // The client's own retry is still in flight when the binding starts a new watch.
  await node.refuse("forbidden");
  await node.respond({});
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

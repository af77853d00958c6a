// A lost right ends only the subscriptions that need it. tests/unit/client/conversations.txt has
// the cases that also apply to Python.
import assert from "node:assert/strict";
import { test } from "node:test";
import { ScriptedNode, settle } from "./scripted_node.mjs";

/** Return an online node. `watch` returns the list of what a new watch shows and reports. */
async function online(t) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const node = await ScriptedNode.online(t);
  function watch(pattern, options = {}) {
    const seen = [];
    const show = (rows) => seen.push(Object.fromEntries(rows));
    node.db.watch(pattern, options, show, ({ kind }) => seen.push(kind));
    return seen;
  }
  return { node, db: node.db, watch };
}

test("all watches of the subscription get the error at once, despite pending writes", async (t) => {
  const { node, db, watch } = await online(t);
  const watches = [watch("a/*"), watch("a/*")];
  await node.load({ "a/1": 1 });
  const heard = [];
  db.listen("a/*", (key) => heard.push(key), ({ kind }) => heard.push(kind));
  db.set("other", 1).catch(() => {});
  await node.revoke("a/*");
  for (const seen of watches) assert.deepEqual(seen, [{ "a/1": 1 }, {}, "forbidden"]);
  assert.deepEqual([heard, db.status, node.sockets.length], [["forbidden"], "online", 1]);
});

test("an overlapping watch keeps its keys", async (t) => {
  const { node, watch } = await online(t);
  watch("a/*");
  await node.load({ "a/1": 1, "a/mine/1": 2 });
  const mine = watch("a/mine/*");
  await node.load({ "a/mine/1": 2 });
  await node.revoke("a/*");
  await node.change({ "a/mine/2": 3 });
  assert.deepEqual(mine, [{ "a/mine/1": 2 }, { "a/mine/1": 2, "a/mine/2": 3 }]);
});

test("a query function loses its result, and gets it again with the right", async (t) => {
  const { node, db } = await online(t);
  const seen = [];
  db.watchCall("unread", {}, (count) => seen.push(count), (_, isSubscribed) => seen.push(isSubscribed));
  const run = async () => {
    await node.chunk({}, [{ id: "W", digest: "D", value: 7 }]);
    await node.respond({ position: "1-9-0", reset: true, window: "W" });
  };
  await run();
  await node.revoke("W");
  await node.respond({});
  await node.grant();
  await run();
  assert.deepEqual(seen, [7, undefined, false, 7]);
});

test("a right that returns within one batch brings back no key that was removed meanwhile", async (t) => {
  const { node, watch } = await online(t);
  const seen = watch("a/*");
  await node.load();
  await node.chunk({ "a/removed": 1 });
  await node.revoke("a/*");
  await node.grant();
  await node.respond({});
  // The node ends the batch before it loads keys that the batch may have.
  await node.change({});
  await node.load({ "a/1": 1 });
  assert.deepEqual(seen, [{}, {}, "forbidden", { "a/1": 1 }]);
});

test("a live query is revoked while it waits for other watches to resume", async (t) => {
  const { node, db, watch } = await online(t);
  const first = watch("a/*", { limit: 1 });
  await node.load({ "a/1": 1 });
  const second = watch("b/*", { limit: 1 });
  await node.load({ "b/1": 1 });
  await node.reconnect(t);
  await node.respond({ user: null, time: 0 });
  await node.chunk({ "a/1": 2 }, [{ id: "new id", keys: ["a/1"] }]);
  await node.respond({ position: "1-9-0", reset: true, window: "new id" });
  await node.revoke("new id");
  await node.load({ "b/1": 2 });
  await settle();
  assert.deepEqual(first, [{ "a/1": 1 }, {}, "forbidden"]);
  assert.deepEqual([second.at(-1), db.status], [{ "b/1": 2 }, "online"]);
});

test("a listener is not held back with a watch of the same key", async (t) => {
  const { node, db } = await online(t);
  db.watch("abandoned/*", () => {})();
  db.watch("typing", () => {});
  await settle();
  const isRequested = () => node.requests.some(({ params }) => params.patterns?.[0] === "typing");
  assert.equal(isRequested(), false);
  db.listen("typing", () => {});
  await settle();
  assert.equal(isRequested(), true);
});

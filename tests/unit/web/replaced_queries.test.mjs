// A live query that replaces one with another limit shows pending writes before it has loaded.
import assert from "node:assert/strict";
import { test } from "node:test";
import { ScriptedNode, settle } from "./scripted_node.mjs";

const ignore = (write) => void write.catch(() => {});

/** Return a node whose client has a full result of two keys, and then has lost its connection. */
async function offline(t) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const node = await ScriptedNode.online(t);
  const seen = [];
  const show = (rows, _changed, _prefixes, { fromCache }) => seen.push(`${[...rows.values()]}${fromCache ? "?" : ""}`);
  const watch = (query) => node.db.watch("n/*", query, show, ({ kind }) => seen.push(kind));
  const stop = watch({ limit: 2 });
  await node.load({ "n/2": 2, "n/4": 4 });
  await node.reconnect(t);
  seen.length = 0;
  return { node, db: node.db, seen, watch, stop };
}

for (const stopsFirst of [true, false]) {
  test(`the old watch ends ${stopsFirst ? "before" : "after"} the new one begins`, async (t) => {
    const { node, db, seen, watch, stop } = await offline(t);
    await node.respond({ user: null, time: 0 });
    if (stopsFirst) stop();
    watch({ limit: 9 });
    stop();
    await settle();
    assert.deepEqual(seen, []);
    for (const write of [() => db.set("n/3", 3), () => db.increment("n/4", 10), () => db.remove("n/2")]) {
      ignore(write());
      await settle();
    }
    assert.deepEqual(seen, ["2,3,4?", "2,3,14?", "3,14?"]);
  });
}

test("the node's result replaces the inherited one", async (t) => {
  const { node, db, seen, watch, stop } = await offline(t);
  const saved = db.set("n/1", 1);
  await settle();
  node.sockets.at(-1).onclose();
  stop();
  watch({ limit: 9 });
  await settle();
  t.mock.timers.tick(60_000);
  await node.open();
  await node.respond({ user: null, time: 0 });
  await node.respond({ version: "1" });
  await node.load({ "n/1": 1, "n/4": 40, "n/5": 5 });
  await saved;
  assert.deepEqual([...new Set(seen)], ["1,2", "1,2,4?", "1,40,5"]);
});

test("keys beyond the old limit stay unknown, also after a second replacement", async (t) => {
  const { db, seen, watch, stop } = await offline(t);
  stop();
  const stopSecond = watch({ limit: 5 });
  await settle();
  stopSecond();
  watch({ limit: 9 });
  await settle();
  ignore(db.set("n/9", 9));
  ignore(db.increment("n/3"));
  await settle();
  assert.deepEqual(seen, ["2,4?"]);
});

test("a smaller limit is kept", async (t) => {
  const { db, seen, watch, stop } = await offline(t);
  stop();
  watch({ limit: 1 });
  ignore(db.set("n/1", 1));
  await settle();
  assert.deepEqual(seen, ["1?"]);
});

test("another query, and one that begins later, inherit nothing", async (t) => {
  const { db, seen, watch, stop } = await offline(t);
  stop();
  watch({ limit: 9, reverse: true });
  await settle();
  watch({ limit: 9 });
  ignore(db.set("n/3", 3));
  await settle();
  assert.deepEqual(seen, []);
});

test("another user inherits nothing", async (t) => {
  const { db, seen, watch, stop } = await offline(t);
  stop();
  watch({ limit: 9 });
  ignore(db.signIn("another"));
  ignore(db.set("n/3", 3));
  await settle();
  assert.deepEqual(seen, []);
});

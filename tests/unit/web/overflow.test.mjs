// A live query without a limit ends when the node marks its window as truncated.
import assert from "node:assert/strict";
import { test } from "node:test";
import { ScriptedNode } from "./scripted_node.mjs";

const OVERFLOW = [{ id: "W", keys: ["a/1"], truncated: true }];

/** Begin two equal watches, and return what they show and report. */
async function watching(t) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const node = await ScriptedNode.online(t);
  const seen = [];
  const watch = () => node.db.watch("a/*", { reverse: true }, ({ size }) => seen.push(size), ({ kind }) => seen.push(kind));
  watch();
  watch();
  async function load(windows) {
    await node.chunk({ "a/1": 1 }, windows);
    await node.respond({ position: "1-9-0", reset: true, window: "W" });
  }
  return { node, seen, load };
}

const methodsOf = ({ requests }) => requests.map(({ method }) => method);

test("a first result that is incomplete is not shown", async (t) => {
  const { node, seen, load } = await watching(t);
  await load(OVERFLOW);
  assert.deepEqual([seen, methodsOf(node)], [["too_large", "too_large"], ["unwatch"]]);
});

test("a later overflow ends the watch for good", async (t) => {
  const { node, seen, load } = await watching(t);
  await load([{ id: "W", keys: ["a/1"] }]);
  await node.change({}, [{ id: "W", truncated: true }]);
  await node.reconnect(t);
  await node.respond({ user: null, time: 0 });
  assert.deepEqual(seen, [1, 1, "too_large", "too_large"]);
  assert.ok(node.requests.every(({ params }) => !params.query));
});

test("an overflow during an outage ends only that watch", async (t) => {
  const { node, seen, load } = await watching(t);
  await load([{ id: "W", keys: ["a/1"] }]);
  node.db.watch("b/*", { limit: 1 }, (rows) => seen.push(rows.get("b/1")));
  await node.load({ "b/1": "old" });
  await node.reconnect(t);
  await node.respond({ user: null, time: 0 });
  await load(OVERFLOW);
  await node.load({ "b/1": "new" });
  assert.deepEqual([seen, node.db.status], [[1, 1, "old", "too_large", "too_large", "new"], "online"]);
});

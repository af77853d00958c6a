// A pending write is placed as the node will place it, which compares a time with JavaScript's three
// decimals as with Python's six.
import assert from "node:assert/strict";
import { test } from "node:test";
import { placeOf } from "../../../nuntwist/web/order.js";
import { ScriptedNode, settle } from "./scripted_node.mjs";

const SHORT = "2026-01-01T00:00:00.000Z";
const LONG = "2026-01-01T00:00:00.000000Z";

test("a pending Date sorts among the times of Python", async (t) => {
  const node = await ScriptedNode.online(t);
  let keys;
  node.db.watch("e/*", { order_by: "at" }, (events) => (keys = [...events.keys()]));
  await node.load({ "e/a": { at: LONG }, "e/c": { at: LONG }, "e/0": { at: "2026-01-01T00:00:00.000001Z" } });
  node.db.set("e/b", { at: new Date(SHORT) }).catch(() => {});
  await settle();
  assert.deepEqual(keys, ["e/a", "e/b", "e/c", "e/0"]);
});

test("bounds and filters match the other form", () => {
  for (const [at, time] of [[SHORT, LONG], [LONG, SHORT]]) {
    const bounds = ["from", "to", "equal"].map((name) => ({ order_by: "at", [name]: time }));
    for (const query of [...bounds, { where: { at: time } }, { where: { "all[]": [time] } }]) {
      assert.ok(placeOf({ pattern: "e/*", ...query }, "e/1", { at, all: [at] }), JSON.stringify(query));
    }
  }
});

test("a key that looks like a time is compared as it is", () => {
  assert.equal(placeOf({ pattern: "*", equal: LONG }, SHORT, 1), undefined);
});

test("a cursor with three decimals keeps its place", () => {
  const after = `_c00000000${Buffer.from(`\x05${SHORT}\0\x01e/b`).toString("base64url")}`;
  const follows = (key) => !!placeOf({ pattern: "e/*", order_by: ".", after }, key, SHORT);
  assert.deepEqual(["e/a", "e/b", "e/c"].map(follows), [false, false, true]);
});

// A burst of writes or changes takes linear time. Each test counts the rows and pending keys that a
// callback is handed, while the messages arrive at a steady rate on a mocked clock.
import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";
import { keepWatching } from "../../../nuntwist/web/bindings/watching.js";
import { WRITE_KINDS } from "../../../nuntwist/web/write_kinds.js";
import { ScriptedNode, settle } from "./scripted_node.mjs";

const MESSAGES_PER_MS = 10;
const range = (count) => Array.from({ length: count }, (_, index) => index);
const keyOf = (index) => `rows/${1e5 + index}`;
const ignore = () => {};

beforeEach((t) => t.mock.timers.enable({ apis: ["setTimeout"] }));

/** Call `step` for each index at the rate of the messages. */
async function steadily(t, count, step) {
  for (const index of range(count)) {
    await step(index);
    if (index % MESSAGES_PER_MS === 0) t.mock.timers.tick(1);
  }
}

/** Confirm the writes one by one, each after its change. */
const confirm = (t, node, count, stored = (value) => value) =>
  steadily(t, count, () => {
    const { key, value } = node.requests[0].params;
    node.change({ [key]: stored(value) });
    return node.respond({ version: "1" });
  });

/** Assert that four times the burst causes about four times the work that `run` counts. */
async function assertLinear(run) {
  const small = await run(2000);
  const large = await run(8000);
  assert.ok(large < 5 * small, `${small} and ${large}`);
}

/** Each begins a watch that passes its rows, and the pending keys if it reads them, to `count`. */
const WATCHES = {
  "one parameter": (db, count) => db.watch("rows/*", (rows) => count(rows)),
  "rest parameters": (db, count) => db.watch("rows/*", (...all) => count(all[0], all[3].pending)),
  "four parameters": (db, count) =>
    db.watch("rows/*", (rows, _changed, _prefixes, { pending }) => count(rows, pending)),
  "the watch of the bindings": (db, count) =>
    keepWatching(db, "rows/*", undefined, {
      onResult: (rows, _changed, _prefixes, { pending }) => count(rows, pending),
      onError: ignore,
    }),
};

for (const [name, watch] of Object.entries(WATCHES)) {
  test(`sets that the node alters are linear with ${name}`, (t) =>
    assertLinear(async (size) => {
      const node = await ScriptedNode.online(t);
      let handed = 0;
      let shown;
      const count = (rows, pending) => {
        handed += rows.size + (pending?.size ?? 0);
        shown = { last: rows.get(keyOf(size - 1)), pending: pending?.size ?? 0 };
      };
      watch(node.db, count);
      await node.load();
      const writes = range(size).map((index) => node.db.set(keyOf(index), "mine"));
      await confirm(t, node, size, () => "altered");
      await Promise.all(writes);
      assert.equal(shown.last, "altered");
      if (name === "four parameters") assert.equal(shown.pending, 0);
      return handed;
    }));
}

test("the changes of another client are linear", (t) =>
  assertLinear(async (size) => {
    const node = await ScriptedNode.online(t);
    const sizes = [];
    node.db.watch("rows/*", (rows) => sizes.push(rows.size));
    await node.load(Object.fromEntries(range(size).map((index) => [keyOf(index), "old"])));
    await steadily(t, size, (index) => node.change({ [keyOf(size + index)]: "new" }));
    t.mock.timers.tick(size / 100);
    await settle();
    assert.equal(sizes.at(-1), 2 * size);
    return sizes.reduce((sum, rows) => sum + rows);
  }));

/** Count the calls of a method until the test ends, without recording them. */
function countCalls(t, object, name) {
  const original = object[name];
  const counter = { calls: 0 };
  object[name] = function (...all) {
    counter.calls++;
    return original.apply(this, all);
  };
  t.after(() => (object[name] = original));
  return counter;
}

test("sets of one watched key are predicted a linear number of times", (t) => {
  const predictions = countCalls(t, WRITE_KINDS.get("set"), "apply");
  return assertLinear(async (size) => {
    const node = await ScriptedNode.online(t);
    node.db.watch("one", ignore);
    await node.load();
    predictions.calls = 0;
    for (const index of range(size)) node.db.set("one", index);
    await confirm(t, node, size);
    return predictions.calls;
  });
});

test("sets under a live query are placed a linear number of times", (t) => {
  const places = countCalls(t, DataView.prototype, "setFloat64");
  return assertLinear(async (size) => {
    const node = await ScriptedNode.online(t);
    node.db.watch("rows/*", { order_by: "rank", last: 50 }, ignore);
    await node.load();
    places.calls = 0;
    for (const rank of range(size)) node.db.set(keyOf(rank), { rank });
    await confirm(t, node, size);
    return places.calls;
  });
});

test("a pause delays neither a new write nor the last response", async (t) => {
  const node = await ScriptedNode.online(t);
  let shown;
  node.db.watch("rows/*", (rows) => (shown = rows.get("rows/new")));
  await node.load(Object.fromEntries(range(5000).map((index) => [keyOf(index), "old"])));
  let version;
  node.db.set("rows/new", "mine").then((given) => (version = given));
  await settle();
  assert.equal(shown, "mine");
  await node.change({ "rows/new": "altered" });
  assert.equal(shown, "mine");
  await node.respond({ version: "1" });
  assert.deepEqual([shown, version], ["altered", "1"]);
});

test("a burst settles its promises as it goes, each after the watch has shown it", async (t) => {
  const node = await ScriptedNode.online(t);
  let shown;
  node.db.watch("rows/*", (rows) => (shown = rows));
  await node.load();
  const seen = [];
  for (const key of range(2000).map(keyOf)) {
    node.db.set(key, "mine").then(() => seen.push(shown.get(key)), ignore);
  }
  await confirm(t, node, 1000, () => "altered");
  assert.ok(seen.length > 800, `${seen.length}`);
  assert.deepEqual(new Set(seen), new Set(["altered"]));
});

test("a closed client leaves no timer of a pause", async (t) => {
  t.mock.timers.reset();
  const countTimers = () => process.getActiveResourcesInfo().filter((type) => type === "Timeout").length;
  const before = countTimers();
  const node = await ScriptedNode.online(t);
  for (const key of range(20_000).map(keyOf)) node.db.set(key, "mine").catch(ignore);
  await Promise.resolve();
  node.db.close();
  await Promise.resolve();
  assert.equal(countTimers(), before);
});

// Watches whose rights come and go. test_rights.py runs this file against a node of this release,
// and against one of the previous release.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "../../../nuntwist/web/nuntwist.js";

let lastRoom = 0;

async function until(condition) {
  const deadline = Date.now() + 30_000;
  while (!condition()) {
    assert.ok(Date.now() < deadline, `this never became true: ${condition}`);
    await new Promise((resolve) => setTimeout(resolve, 2));
  }
}

/** Connect a visitor and a back end, and create a room with one message. */
async function scene(t) {
  const sockets = [];
  class Recording extends WebSocket {
    constructor(url) {
      super(url);
      sockets.push(this);
    }
  }
  const settings = { url: process.env.NUNTWIST_URL, database: "rooms" };
  const db = connect({ ...settings, WebSocket: Recording });
  const host = connect({ ...settings, token: "rooms-token" });
  t.after(() => [db, host].forEach((client) => client.close()));
  await db.ready;
  const room = `messages/${++lastRoom}/`;
  await host.set(`${room}1`, "hello");
  /** Return the sizes of the results of a new watch, and the kinds of its errors. */
  function watch(pattern, options = {}) {
    const seen = [];
    const stop = db.watch(pattern, options, ({ size }) => seen.push(size), ({ kind }) => seen.push(kind));
    return { seen, stop };
  }
  return { db, host, sockets, room, member: `members/${lastRoom}/${db.user}`, watch };
}

for (const isOffline of [false, true]) {
  test(`a page joins behind many writes and watches at once, ${isOffline ? "offline" : "online"}`, async (t) => {
    const { db, sockets, room, member, watch } = await scene(t);
    if (isOffline) {
      sockets.at(-1).close();
      await until(() => db.status === "offline");
    }
    for (let id = 0; id < 100; id++) db.set(`notes/${id}`, id);
    db.set(member, true);
    const watches = [watch(`${room}*`), watch(`${room}*`, { limit: 5 })];
    await until(() => watches.every(({ seen }) => seen.length));
    for (const { seen } of watches) assert.deepEqual(seen, [1]);
  });
}

test("a forbidden key and an invalid one do not refuse the other rows of a list", async (t) => {
  const { db } = await scene(t);
  const keys = Array.from({ length: 1000 }, (_, index) => `rows/${index}`);
  Object.assign(keys, { 150: "secret", 750: "rows/*/wrong" });
  const loaded = new Set();
  const errors = {};
  for (const key of keys) db.watch(key, () => loaded.add(key), ({ kind }) => (errors[key] = kind));
  await db.get("rows/0");
  assert.deepEqual([loaded.size, errors], [998, { secret: "forbidden", "rows/*/wrong": "invalid" }]);
});

test("a page that leaves a room gets the error", async (t) => {
  const { db, room, member, watch } = await scene(t);
  await db.set(member, true);
  const { seen } = watch(`${room}*`);
  await until(() => seen.length);
  await db.remove(member);
  await until(() => seen.includes("forbidden"));
  assert.deepEqual(seen, [1, 0, "forbidden"]);
});

test("watches and listeners follow a right that somebody else changes", async (t) => {
  const { db, host, sockets, room, member, watch } = await scene(t);
  const watches = [watch(`${room}*`), watch(`${room}*`, { limit: 5 })];
  const heard = [];
  db.listen(`${room}typing`, (_, value) => heard.push(value), ({ kind }) => heard.push(kind));
  const expected = ["forbidden"];
  async function expect(...events) {
    expected.push(...events);
    await until(() => watches.every(({ seen }) => seen.length >= expected.length));
    for (const { seen } of watches) assert.deepEqual(seen, expected);
    await db.get("notes/0");
  }
  await expect();
  for (let round = 0; round < 3; round++) {
    await host.set(member, true);
    await expect(1);
    await host.publish(`${room}typing`, round);
    await until(() => heard.includes(round));
    await host.remove(member);
    await expect(0, "forbidden");
  }
  assert.deepEqual(heard, ["forbidden", 0, "forbidden", 1, "forbidden", 2, "forbidden"]);
  assert.equal(sockets.length, 1);
});

for (const action of ["a revocation", "an unwatch"]) {
  test(`${action} during a burst neither disconnects nor freezes a page`, async (t) => {
    const { db, host, sockets, room, member, watch } = await scene(t);
    await db.set(member, true);
    const messages = watch(`${room}*`);
    let note;
    db.watch("notes/last", (value) => (note = value));
    await until(() => messages.seen.length);
    const stopTracking = db.on("changes", () => {
      stopTracking();
      if (action === "an unwatch") messages.stop();
      else host.remove(member);
    });
    const row = (id) => ({ op: "set", key: room + id, value: crypto.randomUUID().repeat(30) });
    const rows = (first) => Array.from({ length: 100 }, (_, id) => row(first + id));
    const writes = Array.from({ length: 20 }, (_, part) => host.transaction(rows(100 * part)));
    await Promise.all([...writes, host.set("notes/last", action)]);
    await until(() => note === action);
    if (action === "a revocation") await until(() => messages.seen.at(-1) === "forbidden");
    assert.equal(sockets.length, 1);
  });
}

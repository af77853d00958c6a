// nuntwist/tanstack with TanStack DB, against a real node. test_package.py runs this file in a
// project that has installed the package.

import assert from "node:assert/strict";
import { test } from "node:test";
import { createCollection, createLiveQueryCollection, eq } from "@tanstack/db";
import { connect } from "nuntwist";
import { nuntwistCollectionOptions } from "nuntwist/tanstack";

function open(t, database = "board", token = `${database}-token`) {
  const db = connect({ url: process.env.NUNTWIST_URL, database, token });
  t.after(() => db.close());
  return db;
}

/** Send commands as the administrator. */
async function admin(commands) {
  const body = `${process.env.NUNTWIST_AUTH};${commands}`;
  await (await fetch(process.env.NUNTWIST_URL, { method: "POST", body })).text();
}

async function until(condition) {
  const deadline = Date.now() + 30_000;
  while (!condition()) {
    assert.ok(Date.now() < deadline, `this never became true: ${condition}`);
    await new Promise((resolve) => setTimeout(resolve, 2));
  }
}

/** Create and load a collection. A `gcTime` of 0 avoids a timer that would keep Node.js running. */
async function load(db, pattern, query) {
  const options = nuntwistCollectionOptions({ db, pattern, query });
  const collection = createCollection({ ...options, gcTime: 0 });
  await collection.preload();
  return collection;
}

/** Return the rows of a collection, without the fields that TanStack DB adds. */
const rowsOf = (collection) =>
  collection.toArray.map((row) =>
    Object.fromEntries(Object.entries(row).filter(([name]) => !name.startsWith("$"))),
  );

test("a collection follows the keys of its pattern whose values are objects", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const [db, other] = [open(t), open(t)];
  await other.set("follow/1", { text: "milk", done: true });
  await other.set("follow/2", 5);
  const cards = await load(db, "follow/*");
  assert.deepEqual(rowsOf(cards), [{ id: "1", text: "milk", done: true }]);
  await other.transaction([
    { key: "follow/1", value: { text: "tea" } },
    { key: "follow/3", value: { id: "other" } },
  ]);
  await until(() => cards.has("3"));
  assert.deepEqual(rowsOf(cards), [{ id: "1", text: "tea" }, { id: "3" }]);
  await other.transaction([
    { op: "remove", key: "follow/1" },
    { key: "follow/3", value: [] },
  ]);
  await until(() => cards.size === 0);
  assert.equal(warn.mock.callCount(), 1);
});

test("a live query limits a collection, which can be started again", async (t) => {
  const db = open(t);
  await Promise.all([1, 2, 3].map((id) => db.set(`last/${id}`, {})));
  const last = await load(db, "last/*", { last: 2 });
  await db.set("last/4", {});
  assert.deepEqual(rowsOf(last), [{ id: "3" }, { id: "4" }]);
  await last.cleanup();
  await db.set("last/5", {});
  await last.preload();
  assert.deepEqual(rowsOf(last), [{ id: "4" }, { id: "5" }]);
});

test("writes reach the node, and no row shows an older value in between", async (t) => {
  const [db, other] = [open(t), open(t)];
  const cards = await load(db, "write/*");
  const seen = [];
  cards.subscribeChanges(() => {
    const text = cards.get("1")?.text;
    if (text !== seen.at(-1)) seen.push(text);
  });
  await cards.insert({ id: "1", text: "milk" }).isPersisted.promise;
  assert.deepEqual(await other.get("write/1"), { text: "milk" });
  await cards.update("1", (card) => void (card.text = "tea")).isPersisted.promise;
  await cards.insert({ ...cards.get("1"), id: "copy" }).isPersisted.promise;
  assert.deepEqual(await other.get("write/copy"), { text: "tea" });
  await cards.delete(["1", "copy"]).isPersisted.promise;
  assert.equal(await other.count("write/*"), 0);
  assert.deepEqual(seen, ["milk", "tea", undefined]);
});

test("an update keeps what others have changed, and can remove or store null", async (t) => {
  const [db, other] = [open(t), open(t)];
  await db.set("patch/1", { text: "milk", votes: 0, old: 1, place: { x: 1, y: 1, z: 1 } });
  const [mine, theirs] = [await load(db, "patch/*"), await load(other, "patch/*")];
  const both = [
    mine.update("1", (card) => {
      card.text = "tea";
      card.place.x = 2;
      delete card.place.z;
      delete card.old;
    }),
    theirs.update("1", (card) => {
      card.votes = 1;
      card.place.y = 3;
    }),
  ];
  await Promise.all(both.map(({ isPersisted }) => isPersisted.promise));
  const expected = { text: "tea", votes: 1, place: { x: 2, y: 3 } };
  assert.deepEqual(await db.get("patch/1"), expected);
  await until(() => mine.get("1").votes === 1);
  await mine.update("1", (card) => void (card.place.x = null)).isPersisted.promise;
  assert.deepEqual(await db.get("patch/1"), { ...expected, place: { x: null, y: 3 } });
});

test("a join follows both of its collections", async (t) => {
  const [db, other] = [open(t), open(t)];
  await other.set("people/ann", { name: "Ann" });
  await other.set("tasks/1", { text: "milk", owner: "ann" });
  await other.set("tasks/2", { text: "tea", owner: "ben" });
  const [tasks, people] = [await load(db, "tasks/*"), await load(db, "people/*")];
  const joined = createLiveQueryCollection({
    gcTime: 0,
    query: (q) =>
      q
        .from({ task: tasks })
        .innerJoin({ person: people }, ({ task, person }) => eq(task.owner, person.id))
        .select(({ task, person }) => ({ text: task.text, name: person.name })),
  });
  await joined.preload();
  const pairs = () => joined.toArray.map(({ text, name }) => `${name}: ${text}`).sort();
  assert.deepEqual(pairs(), ["Ann: milk"]);
  await other.set("people/ben", { name: "Ben" });
  await other.merge("tasks/1", { owner: "ben" });
  await until(() => pairs().join() === "Ben: milk,Ben: tea");
});

test("a refused write is shown, and then rolled back", async (t) => {
  await admin('use-db limited limited-token;set fixed/1 {"text":"milk"}');
  const cards = await load(open(t, "limited"), "fixed/*");
  const before = [{ id: "1", text: "milk" }];
  for (const write of [
    () => cards.insert({ id: "2", text: "tea" }),
    () => cards.update("1", (card) => void (card.text = "tea")),
    () => cards.delete("1"),
  ]) {
    const { isPersisted } = write();
    assert.notDeepEqual(rowsOf(cards), before);
    await assert.rejects(isPersisted.promise, { name: "NuntwistError", kind: "forbidden" });
    assert.deepEqual(rowsOf(cards), before);
  }
});

test("an insert does not overwrite a key, and an update does not recreate a removed key", async (t) => {
  const db = open(t);
  await db.set("race/1", { text: "milk" });
  await db.set("race/2", { text: "tea" });
  // The collection does not see race/1, so only the node can refuse it.
  const cards = await load(db, "race/*", { last: 1 });
  const inserted = cards.insert([{ id: "0" }, { id: "1" }]);
  await assert.rejects(inserted.isPersisted.promise, { kind: "conflict" });
  await assert.rejects(cards.insert({ id: 7 }).isPersisted.promise, /must be a string/);
  const updated = cards.update("2", (card) => {
    card.text = "coffee";
    db.remove("race/2");
  });
  await assert.rejects(updated.isPersisted.promise, { name: "NuntwistError" });
  assert.deepEqual([...(await db.query("race/*")).entries], [["race/1", { text: "milk" }]]);
});

test("a refused watch is an error, and leaves no rows until the permission is restored", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  await assert.rejects(load(open(t, "limited"), "hidden/*"), { kind: "forbidden" });
  assert.equal(warn.mock.callCount(), 1);
  assert.match(warn.mock.calls[0].arguments[0], /the collection of hidden\/\* failed: ./);
  await admin("create-db taken taken-token");
  const db = open(t, "taken");
  await db.set("cards/1", {});
  const cards = await load(db, "cards/*");
  assert.equal(cards.size, 1);
  await admin("use-db taken taken-token;set-permissions all r other/*");
  await until(() => cards.status === "error");
  assert.equal(cards.size, 0);
  await admin("use-db taken taken-token;set-permissions all r cards/*");
  await until(() => cards.status === "ready" && cards.size === 1);
});

test("a collection needs a pattern, and without a database it stays loading", () => {
  assert.throws(() => nuntwistCollectionOptions({ db: null, pattern: "cards" }), /must end in \*, as in "cards\/\*"/);
  const options = nuntwistCollectionOptions({ db: null, pattern: "cards/*" });
  assert.equal(createCollection({ ...options, startSync: true, gcTime: 0 }).status, "loading");
});

test("a row leaves a collection whose filter it no longer matches", async (t) => {
  const db = open(t);
  await db.transaction([false, false, true].map((done, n) => ({ key: `filter/${n}`, value: { done } })));
  const cards = await load(db, "filter/*", { where: { done: false } });
  await cards.update("0", (card) => void (card.done = true)).isPersisted.promise;
  assert.deepEqual(rowsOf(cards), [{ id: "1", done: false }]);
});

test("an unknown setting, and a query that a collection cannot hold, are refused", () => {
  for (const [name, settings] of [
    ["db", {}],
    ["pattern", { db: null, pattern: undefined }],
    ["limit", { db: null, limit: 1 }],
    ["count", { db: null, query: { count: true } }],
    ["where", { db: null, query: { where: { owner: undefined } } }],
    ["shallow", { db: null, query: { shallow: true } }],
    ["equal", { db: null, query: { order_by: "owner", equal: undefined } }],
  ]) {
    const make = () => nuntwistCollectionOptions({ pattern: "cards/*", ...settings });
    assert.throws(make, { kind: "invalid", message: new RegExp(`^"${name}" `) });
  }
});

test("an update to null keeps a stored id and the changes of others, and stays in order", async (t) => {
  const [db, other] = [open(t), open(t)];
  await db.set("null/1", { id: 42, due: "d", votes: 0, place: { x: 1, y: 1 } });
  await db.set("null/2", { due: "d" });
  const cards = await load(db, "null/*");
  // Another client writes between the read and the write.
  const { transaction } = db;
  const late = async (operations) => {
    await other.merge("null/1", { votes: 1, place: { y: 2 } });
    return transaction(operations);
  };
  t.mock.method(db, "transaction", late, { times: 1 });
  const writes = [
    cards.update(["1", "2"], ([one, two]) => void (one.due = one.place.x = two.due = null)),
    cards.update("2", (card) => void (card.due = "later")),
  ];
  await Promise.all(writes.map(({ isPersisted }) => isPersisted.promise));
  const expected = { id: 42, due: null, votes: 1, place: { x: null, y: 2 } };
  assert.deepEqual([await db.get("null/1"), await db.get("null/2")], [expected, { due: "later" }]);
  const removed = cards.update("2", (card) => {
    card.due = null;
    db.remove("null/2");
  });
  await assert.rejects(removed.isPersisted.promise, { kind: "conflict" });
});

test("an update never rounds a number that it does not change", async (t) => {
  const db = open(t);
  const text = '{"id":42,"ref":1161380288898609914,"refs":[1161380288898609914],"due":"d"}';
  await admin(`use-db board board-token;set exact/1 ${text}`);
  const cards = await load(db, "exact/*");
  for (const change of [(row) => void (row.due = null), (row) => void row.refs.push(1)]) {
    await assert.rejects(cards.update("1", change).isPersisted.promise, { kind: "invalid" });
  }
  await cards.update("1", (row) => void (row.due = "e")).isPersisted.promise;
  const { messages } = await db.request("command", { text: "get exact/1" });
  assert.deepEqual(messages, [`value ${text.replace('"d"', '"e"')}`]);
});

test("a refused collection recovers after a sign-in, an own write, or a retry", async (t) => {
  t.mock.method(console, "error", () => {});
  const host = open(t, "rooms");
  for (const [room, admit] of Object.entries({
    signed: (db) => db.signIn("rooms-token"),
    joined: async (db) => {
      await db.set(`members/other/${db.user}`, true);
      await db.set(`members/joined/${db.user}`, true);
    },
    invited: async (db, messages) => {
      await host.set(`members/invited/${db.user}`, true);
      messages.utils.retry();
    },
  })) {
    await host.set(`messages/${room}/1`, { text: "hello" });
    const db = open(t, "rooms", null);
    const options = nuntwistCollectionOptions({ db, pattern: `messages/${room}/*` });
    const messages = createCollection({ ...options, gcTime: 0 });
    const query = (q) => q.from({ messages });
    const live = createLiveQueryCollection({ query, gcTime: 0 });
    live.subscribeChanges(() => {});
    await until(() => messages.status === "error");
    await admit(db, messages);
    await until(() => messages.status === "ready" && live.status === "ready" && live.size === 1);
  }
});

test("an update that must first read its row counts as pending", async (t) => {
  const db = open(t);
  await db.set("delayed/1", { due: "d" });
  const cards = await load(db, "delayed/*");
  const { isPersisted } = cards.update("1", (card) => void (card.due = null));
  assert.equal(db.pending, 1);
  await isPersisted.promise;
  assert.equal(db.pending, 0);
});

test("a collection fails when its query overflows", async (t) => {
  t.mock.method(console, "warn", () => {});
  const db = open(t);
  await db.transaction(Array.from({ length: 1000 }, (_, at) => ({ key: `full/${at}`, value: { at } })));
  const cards = await load(db, "full/*", { order_by: "at" });
  assert.equal(cards.utils.isTruncated(), false);
  await db.set("full/late", { at: 1000 });
  await until(() => cards.status === "error");
  assert.equal(cards.size, 0);
  const limited = await load(db, "full/*", { order_by: "at", reverse: true, limit: 1000 });
  assert.deepEqual([limited.size, limited.has("late")], [1000, true]);
});

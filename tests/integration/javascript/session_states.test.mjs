// Every public call works in every state of a session, and leaves that state intact. The calls are
// those of `Database`, so a new one fails until it has a case here. test_session_states.py runs this
// file, and tests/unit/client/test_session_states.py does the same for the Python client.

import "../../support/internal_errors.mjs";
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { connect, Database } from "../../../nuntwist/web/nuntwist.js";

const SETTINGS = { url: process.env.NUNTWIST_URL, database: "d", token: "d-token" };
const STORED = { card: { a: 1 }, count: 1, list: [] };
const ANY = Symbol("any result");

/** Another session, which prepares and inspects the keys. */
const other = connect(SETTINGS);
after(() => other.close());
await other.upload("photos/1", new Blob(["data"]));

async function until(condition) {
  const deadline = Date.now() + 30_000;
  while (!(await condition())) {
    assert.ok(Date.now() < deadline, `this never became true: ${condition}`);
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
}

/** Return the first value that a subscription passes to its callback, and end it. */
async function first(subscribe) {
  const { promise, resolve, reject } = Promise.withResolvers();
  const stop = subscribe(resolve, reject);
  return promise.finally(stop);
}

/** Each case has a use of a call, its result, and the keys that it changes. `k` is the prefix of the
 * case's keys. The first word of each name is a method of `Database`. */
const CASES = {
  add: [async (db) => db.get(await db.add("log/", 5)), 5],
  call: [(db, k) => db.call("pay", { key: `${k}count` }), 2, { count: 2 }],
  "call of a plugin": [(db, k) => db.call("append", `${k}list`, 5), 1, { list: [5] }],
  "call that claims": [(db, k) => db.call("claim", { key: `${k}new` }), null, { new: 1 }],
  close: [(db) => db.close(), undefined],
  count: [(db, k) => db.count(`${k}*`), 3],
  expiresAt: [(db, k) => db.expiresAt(`${k}count`), undefined],
  fetch: [async (db) => (await db.fetch("/hello")).json(), "hello"],
  fileUrl: [async (db) => (await fetch(await db.fileUrl("photos/1"))).text(), "data"],
  get: [(db, k) => db.get(`${k}count`), 1],
  increment: [(db, k) => db.increment(`${k}count`), 2, { count: 2 }],
  "increment of an ephemeral key": [(db, k) => db.increment(`${k}new`, 1, { ephemeral: true }), 1, { new: 1 }],
  listen: [(db, k) => db.listen(`${k}*`, () => {})(), undefined],
  merge: [(db, k) => db.merge(`${k}card`, { b: 2 }), ANY, { card: { a: 1, b: 2 } }],
  newKey: [(db) => db.newKey("log/").length, 21],
  now: [(db) => db.now() > 0, true],
  on: [(db) => db.on("status", () => {})(), undefined],
  publish: [(db, k) => db.publish(`${k}news`, 1), undefined],
  "publish with throttle": [(db, k) => db.publish(`${k}news`, 1, { throttle: true }), undefined],
  query: [async (db, k) => [...(await db.query(`${k}*`)).entries.values()], Object.values(STORED)],
  readCall: [(db, k) => db.readCall("look", { key: `${k}count` }), 1],
  remove: [(db, k) => db.remove(`${k}count`), undefined, { count: undefined }],
  removeMatching: [async (db, k) => (await db.removeMatching(`${k}c*`)).removed, 2, { card: undefined, count: undefined }],
  request: [async (db, k) => (await db.request("get", { key: `${k}count` })).value, 1],
  set: [(db, k) => db.set(`${k}new`, 1, { if_exists: false }), ANY, { new: 1 }],
  "set of an ephemeral key": [(db, k) => db.set(`${k}new`, 1, { ephemeral: true }), ANY, { new: 1 }],
  "set with throttle": [(db, k) => db.set(`${k}new`, 1, { throttle: true }), ANY, { new: 1 }],
  signIn: [(db, k) => db.signIn("d-token").then(() => db.get(`${k}count`)), 1],
  signOut: [(db) => db.signOut().then(() => until(() => db.user?.startsWith("anon:"))), undefined],
  transaction: [
    async (db, k) => {
      const check = { op: "check", key: `${k}card`, if_exists: true };
      return (await db.transaction([check, { op: "increment", key: `${k}count` }])).values;
    },
    [2],
    { count: 2 },
  ],
  update: [(db, k) => db.update(`${k}count`, (count) => count + 1), 2, { count: 2 }],
  upload: [
    async (db) => {
      const key = db.newKey("photos/");
      await db.upload(key, new Blob(["new"]));
      return (await other.get(key)).file.size;
    },
    3,
  ],
  watch: [async (db, k) => (await first((...callbacks) => db.watch(`${k}*`, ...callbacks))).size, 3],
  "watch of a query": [async (db, k) => (await first((...callbacks) => db.watch(`${k}*`, { limit: 1 }, ...callbacks))).size, 1],
  watchCall: [(db, k) => first((...callbacks) => db.watchCall("look", { key: `${k}count` }, ...callbacks)), 1],
  watchPages: [
    async (db, k) => {
      let items;
      const stop = db.watchPages("pages", { pattern: `${k}*` }, {}, (list) => (items = list.items));
      await until(() => items?.length === 3);
      stop();
    },
    undefined,
  ],
};
/** These end the session, and its state with it. */
const ENDINGS = ["close", "signIn", "signOut"];
/** The calls that do not wait for a connection, or are never sent twice, with the kind of error. */
const FAILURES = {
  offline: { fetch: "unavailable", upload: "unavailable" },
  "with a lost response": { publish: "outcome_unknown", request: "outcome_unknown" },
};

const keepsKey = (take) => async (db, k, key) => {
  await take(db, key);
  const taken = await other.request("get", { key });
  return async () => assert.deepEqual(await other.request("get", { key }), taken);
};

const followsKey = (watch) => async (db, k) => {
  let seen = ANY;
  watch(db, k, (value) => (seen = value));
  await until(() => seen !== ANY);
  return async () => {
    const value = await other.increment(`${k}0`);
    await until(() => seen === value);
  };
};

/** Make writes without waiting for them. The session may end before their responses. */
const leavesPending = (write, expected) => (db, k, key) => {
  const written = Promise.all([write(db, key, 1), write(db, key, 2)]);
  written.catch(() => {});
  return async () => {
    await written;
    assert.equal(await other.get(key), expected);
  };
};

/** Each function puts a session into a state, and returns a check that the state is intact. Those
 * with pending writes are last, so that the call follows in the same task. */
const STATES = {
  "an ephemeral key": keepsKey((db, key) => db.set(key, 1, { ephemeral: true })),
  "a lock": keepsKey((db, key) => db.set(key, 1, { ephemeral: true, if_exists: false })),
  "the key of a function": keepsKey((db, key) => db.call("claim", { key })),
  "a watch": followsKey((db, k, see) => db.watch(`${k}*`, (keys) => see(keys.get(`${k}0`)))),
  "a live query": followsKey((db, k, see) => db.watch(`${k}*`, { limit: 2 }, (keys) => see(keys.get(`${k}0`)))),
  "a query function": followsKey((db, k, see) => db.watchCall("look", { key: `${k}0` }, (value) => see(value))),
  "a listener": async (db, k) => {
    let heard;
    db.listen(`${k}*`, (key, value) => (heard = value));
    const hears = (value) => until(() => other.publish(`${k}news`, value).then(() => heard === value));
    await hears("before");
    return () => hears("after");
  },
  "a pending write": leavesPending((db, key, by) => db.increment(key, by), 3),
  "a throttled write": leavesPending((db, key, value) => db.set(key, value, { throttle: true }), 2),
};

/** Connect, and return the client with the functions that disturb its connection. */
async function open() {
  let socket;
  let losesResponse = false;
  class Unreliable extends WebSocket {
    send(text) {
      socket = this;
      super.send(text);
      if (!losesResponse) return;
      losesResponse = false;
      this.onmessage = () => this.onclose();
    }
  }
  const db = connect({ ...SETTINGS, WebSocket: Unreliable });
  await until(() => db.status === "online");
  const networks = {
    online: () => {},
    offline: () => socket.onclose(),
    "with a lost response": () => (losesResponse = true),
  };
  return { db, networks };
}

let lastTrial = 0;

async function run(name, states, network) {
  const [call, expected, changes] = CASES[name];
  const k = `trial${++lastTrial}/`;
  await other.transaction(Object.entries(STORED).map(([key, value]) => ({ key: k + key, value })));
  const { db, networks } = await open();
  try {
    const checks = [];
    for (const [place, state] of states.entries()) checks.push(await STATES[state](db, k, `own/${k}${place}`));
    networks[network]();
    try {
      const result = await call(db, k);
      if (expected !== ANY) assert.deepEqual(result, expected);
    } catch (error) {
      if (!error.kind || error.kind !== FAILURES[network]?.[name]) throw error;
    }
    const { entries } = await other.query(`${k}*`);
    const stored = Object.entries({ ...STORED, ...changes }).filter(([, value]) => value !== undefined);
    assert.deepEqual(entries, new Map(stored.map(([key, value]) => [k + key, value])));
    if (ENDINGS.includes(name)) return;
    await db.get(`${k}count`);
    for (const check of checks) await check();
    assert.equal(db.pending, 0);
  } finally {
    db.close();
  }
}

test("each public method has a case", () => {
  const methods = Object.getOwnPropertyNames(Database.prototype).filter((name) => name !== "constructor");
  assert.deepEqual(new Set(Object.keys(CASES).map((name) => name.split(" ")[0])), new Set(methods));
});

const trials = [
  ...Object.keys(STATES).map((state) => [state, [state], "online"]),
  ...["online", "offline", "with a lost response"].map((network) => ["all states", Object.keys(STATES), network]),
];
for (const [title, states, network] of trials) {
  test(`each call runs once and keeps ${title}, ${network}`, { concurrency: true }, (t) =>
    Promise.all(Object.keys(CASES).map((name) => t.test(name, () => run(name, states, network)))),
  );
}

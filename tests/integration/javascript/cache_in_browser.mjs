// Test cases for the cache. test_cache.py runs each case in its own browser context, and provides
// the functions `admin(...commands)` and `sign(user)`. Several clients in one page simulate tabs.
import { connect } from "/nuntwist.js";

const WAIT_MS = 30_000;
const cases = new Map();
const test = (name, body) => cases.set(name, body);
const sleep = (ms) => new Promise((done) => setTimeout(done, ms));
let awaited = "a promise";

export const run = (name) => Promise.race([
  cases.get(name)(),
  sleep(WAIT_MS).then(() => { throw new Error(`waited in vain for ${awaited}`); }),
]);

const until = async (holds) => {
  for (awaited = holds; !(await holds()); ) await sleep(5);
  awaited = `a promise after ${holds}`;
};
const textOf = (value) => JSON.stringify(value, (_, one) => (one instanceof Map ? [...one] : one));
const equal = (actual, expected) => {
  const [one, other] = [actual, expected].map(textOf);
  if (one !== other) throw new Error(`${one} is not ${other}`);
};

/** The simulated network of the clients that `open` creates. `isDown` makes their new connections
 * fail, `keys` lists the keys that the node has sent to them, and `requests` what they have sent. */
const net = { isDown: false, keys: [], sockets: [], requests: [] };
globalThis.WebSocket = class extends WebSocket {
  constructor(address) {
    const isWriter = address.includes("localhost");
    super(net.isDown && !isWriter ? "ws://127.0.0.1:1/" : address);
    if (isWriter) return;
    net.sockets.push(this);
    this.addEventListener("message", (event) => {
      net.keys.push(...(JSON.parse(event.data).params?.changes ?? []).map(({ key }) => key));
    });
  }

  send(text) {
    if (net.sockets.includes(this)) net.requests.push(JSON.parse(text));
    super.send(text);
  }
};
const goOnline = () => {
  Object.assign(net, { isDown: false, keys: [] });
  dispatchEvent(new Event("online"));
};

/** Observes writes to IndexedDB. `written` lists the keys that the cache has stored, and `heads` the
 * watches. A test can replace `isFull` to make a write fail with a quota error. */
const disk = { written: [], heads: [], isFull: () => false };
const { put } = IDBObjectStore.prototype;
IDBObjectStore.prototype.put = function (value, key) {
  if (this.name === "rows" && Array.isArray(key)) {
    if (disk.isFull(key[1])) throw new DOMException("the disk is full", "QuotaExceededError");
    disk.written.push(key[1]);
  }
  if (this.name === "heads") disk.heads.push(JSON.parse(value.id)[1]);
  return put.call(this, value, key);
};
const warnings = [];
console.warn = (text) => warnings.push(text);

const BOARD = { database: "board", token: "board-token" };
const open = (settings) => connect({ ...BOARD, persist: true, ...settings });
const writerOf = (settings) => connect({ ...BOARD, url: `//localhost:${location.port}`, ...settings });
const writer = writerOf();
const setAll = (values) =>
  writer.transaction(Object.entries(values).map(([key, value]) => ({ key, value })));

/** Start a watch, and return an object that records its latest result and all its calls. */
const follow = (db, pattern, options = {}) => {
  const seen = { calls: [], errors: [] };
  const callback = (state, _, prefixes, { pending, fromCache }) => {
    Object.assign(seen, { state, prefixes, pending, fromCache, isLive: !fromCache });
    seen.calls.push([state, fromCache]);
  };
  seen.stop = db.watch(pattern, options, callback, (error) => seen.errors.push(error.kind));
  return seen;
};

const resultOf = (request) => new Promise((done) => (request.onsuccess = () => done(request.result)));
/** Read the cache from IndexedDB, and return the keys and values that it holds for each watch. */
const stored = async () => {
  const found = (await indexedDB.databases()).find(({ name }) => name.startsWith("nuntwist cache"));
  if (!found) return {};
  const request = indexedDB.open(found.name);
  // This event means that the database was deleted after it was listed. Abort, so that opening it
  // does not create it again.
  request.onupgradeneeded = () => request.transaction.abort();
  const database = await new Promise((done) => (request.onsuccess = request.onerror = () => done(request.result)));
  if (!database) return {};
  const transaction = database.transaction(["heads", "rows"]), watches = {};
  for (const { id } of await resultOf(transaction.objectStore("heads").getAll())) {
    const range = IDBKeyRange.bound([id, ""], [id, []], true);
    const rows = await resultOf(transaction.objectStore("rows").getAll(range));
    watches[JSON.parse(id)[1]] = Object.fromEntries(rows.map(({ key, value }) => [key, value]));
  }
  database.close();
  return watches;
};
const untilStored = (name, values) => until(async () => textOf((await stored())[name]) === textOf(values));

/** Open a client, let it store the results of some watches, and close it. */
const visit = async (watches, settings) => {
  const db = open(settings), all = watches.map((one) => follow(db, ...[one].flat()));
  await until(() => all.every(({ isLive, errors }) => (equal(errors, []), isLive)));
  // The client starts to store a watch's result before it calls the callback. IndexedDB runs
  // transactions in order, so this read waits until the result is stored.
  await stored();
  db.close();
  return all;
};

test("keys, patterns, live queries and counts come from the cache", async () => {
  await setAll({ "all/a": { n: 2 }, "all/b": { n: 1 }, "all/c/1": { n: 3 }, "all/c/2": { n: 0 } });
  const watches = [
    "all/a", "all/missing", "all/*", "none/*",
    ["all/*", { order_by: "n", last: 2 }], ["all/*", { count: true }], ["all/*", { shallow: true }],
    ["all/*", { where: { n: 1 } }], ["all/*", { where: { n: 2 } }],
  ];
  const before = await visit(watches);
  net.isDown = true;
  const db = open(), unknown = follow(db, "never/*");
  const after = watches.map((one) => follow(db, ...[one].flat()));
  await until(() => after.every(({ fromCache }) => fromCache));
  const results = (all) => all.map(({ state, prefixes }) => [state, prefixes]);
  equal(results(after), results(before));
  equal(unknown.calls, []);
  let plainCalls = 0;
  db.watch("all/*", () => plainCalls++);
  await until(() => plainCalls);
  goOnline();
  await until(() => after.every(({ isLive }) => isLive) && unknown.isLive);
  equal(results(after), results(before));
  equal([after.map(({ calls }) => calls.length), plainCalls], [watches.map(() => 2), 1]);
});

test("a cached watch resumes from its position, even if it starts after the login", async () => {
  await setAll({ "resume/a": 1, "resume/b": 1, "resume/c": 1 });
  await visit(["resume/*"]);
  await writer.transaction([{ key: "resume/d", value: 1 }, { op: "remove", key: "resume/a" }]);
  const db = open();
  await until(() => db.status === "online");
  net.keys = [];
  const seen = follow(db, "resume/*");
  await until(() => seen.isLive);
  equal(net.keys.sort(), ["resume/a", "resume/d"]);
  equal(seen.calls.map(([state]) => [...state.keys()].join("").replaceAll("resume/", "")), ["abc", "bcd"]);
  await untilStored("resume/*", { "resume/b": 1, "resume/c": 1, "resume/d": 1 });
});

test("a cached state whose position belongs to another log is replaced", async () => {
  await setAll({ "reset/a": 1, "reset/b": 1 });
  await visit(["reset/*"]);
  await writer.remove("reset/b");
  const [{ name }] = (await indexedDB.databases()).filter((one) => one.name.includes("cache"));
  const transaction = (await resultOf(indexedDB.open(name))).transaction(["heads", "rows"], "readwrite");
  const [heads, rows] = ["heads", "rows"].map((one) => transaction.objectStore(one));
  const [head] = await resultOf(heads.getAll()), key = [head.id, "reset/a"];
  // Edit the cache so that it seems to come from another node's log: a later log index, and a
  // different value with the same version.
  const row = await resultOf(rows.get(key));
  heads.put({ ...head, position: "9-999999-0", hash: head.hash + 1 });
  await resultOf(rows.put({ ...row, value: "foreign", hash: row.hash + 1 }, key));
  const seen = follow(open(), "reset/*");
  await until(() => seen.isLive);
  equal(seen.calls, [[[["reset/a", "foreign"], ["reset/b", 1]], true], [[["reset/a", 1]], false]]);
  await untilStored("reset/*", { "reset/a": 1 });
});

test("overlapping cached watches show the newer values, and each resumes from its own position", async () => {
  await setAll({ "both/x/1": "old", "both/x/2": "old", "both/y": "old" });
  await visit(["both/*", ["both/*", { limit: 5 }]]);
  await writer.transaction([{ key: "both/x/1", value: "new" }, { op: "remove", key: "both/x/2" }]);
  await visit(["both/x/*"]);
  for (const patterns of [["both/*", "both/x/*"], ["both/x/*", "both/*"]]) {
    net.isDown = true;
    const db = open(), all = patterns.map((one) => follow(db, one));
    const query = follow(db, "both/*", { limit: 5 });
    await until(() => [...all, query].every(({ fromCache }) => fromCache));
    equal(query.state, [["both/x/1", "new"], ["both/y", "old"]]);
    equal(all[patterns.indexOf("both/*")].state, [["both/x/1", "new"], ["both/y", "old"]]);
    db.close();
  }
  // The values of a watch that the node has confirmed must take precedence over those of any cached
  // watch.
  const db = open(), narrow = follow(db, "both/x/*");
  await until(() => narrow.fromCache);
  goOnline();
  await until(() => narrow.isLive);
  const wide = follow(db, "both/*");
  await until(() => wide.isLive);
  equal(wide.calls.map(([state]) => state), Array(2).fill([["both/x/1", "new"], ["both/y", "old"]]));
});

test("a stale cached watch that has ended leaves no values in a watch that resumes", async () => {
  await setAll({ "stale/x/1": "old", "stale/x/2": "old" });
  // Set the clock ahead, so that the stale watch appears to be the newer one.
  const { now } = Date;
  Date.now = () => now() + 60_000;
  await visit(["stale/*"]);
  Date.now = now;
  await writer.transaction([{ key: "stale/x/1", value: "new" }, { op: "remove", key: "stale/x/2" }]);
  await visit(["stale/x/*"]);
  net.isDown = true;
  const db = open(), wide = follow(db, "stale/*"), narrow = follow(db, "stale/x/*");
  await until(() => wide.fromCache && narrow.fromCache);
  wide.stop();
  goOnline();
  await until(() => narrow.isLive);
  equal([narrow.state, net.keys], [[["stale/x/1", "new"]], []]);
});

test("pending writes are applied to the first result from the cache", async () => {
  await setAll({ "top/n": 5, "top/gone": 1 });
  await visit(["top/*"]);
  net.isDown = true;
  const first = open();
  for (const write of [first.increment("top/n"), first.remove("top/gone"), first.set("top/new", 1)]) {
    write.catch(() => {});
  }
  const own = follow(first, "top/*");
  await until(() => own.fromCache);
  equal(own.calls, [[[["top/n", 6], ["top/new", 1]], true]]);
  equal((await stored())["top/*"], { "top/gone": 1, "top/n": 5 });
});

test("update refuses a cached value that contains a rounded number", async () => {
  await admin("use-db board board-token", 'set exact {"id":1161380288898609914,"n":1}');
  await visit(["exact"]);
  const db = open(), seen = follow(db, "exact");
  await until(() => seen.isLive);
  equal(await db.update("exact", (one) => ({ ...one, n: 2 })).catch(({ kind }) => kind), "invalid");
});

test("a pending write predicts the node's owner and time fields from the cache", async () => {
  const settings = { database: "chat", token: undefined }, query = { order_by: "at", last: 5 };
  await visit([["messages/*", query]], settings);
  net.isDown = true;
  const db = open(settings), seen = follow(db, "messages/*", query);
  db.set("messages/1", { text: "hello" });
  await until(() => seen.fromCache);
  const { owner, at } = seen.state.get("messages/1");
  equal([owner, typeof at, [...seen.pending]], [db.user, "number", ["messages/1"]]);
});

test("a change writes one row, also with two tabs", async () => {
  const values = Object.fromEntries(Array.from({ length: 450 }, (_, n) => [`big/${1000 + n}`, 0]));
  await setAll(values);
  const tabs = [open(), open()], all = tabs.map((db) => follow(db, "big/*"));
  await until(() => all.every(({ isLive }) => isLive));
  await untilStored("big/*", values);
  equal(disk.written.length, 451);
  for (const key of ["big/1001", "big/1002", "big/1003"]) {
    disk.written = [];
    await writer.set(key, (values[key] = 1));
    await untilStored("big/*", values);
    equal(disk.written, [key]);
  }
  net.isDown = true;
  const seen = follow(open(), "big/*");
  await until(() => seen.fromCache);
  equal(seen.state, Object.entries(values));
});

test("a tab that lags behind never stores a mixture of two states", async () => {
  await setAll({ "mix/a": 0, "mix/b": 0 });
  const slow = follow(open(), "mix/*");
  await until(() => slow.isLive);
  const [socket] = net.sockets, { onmessage } = socket, late = [];
  socket.onmessage = (event) => late.push(event);
  await writer.set("mix/a", 1);
  await until(() => late.length);
  await setAll({ "mix/a": 2, "mix/b": 2, "mix/c": 2 });
  await visit(["mix/*"]);
  const states = [{ "mix/a": 2, "mix/b": 2, "mix/c": 2 }, { "mix/a": 1, "mix/b": 0 }].map(textOf);
  onmessage(late.shift());
  await until(async () => {
    const text = textOf((await stored())["mix/*"]);
    if (!states.includes(text)) throw new Error(`${text} is a mixture`);
    return text === states[1];
  });
  const seen = follow(open(), "mix/*");
  await until(() => seen.isLive);
  equal(textOf(Object.fromEntries(seen.state)), states[0]);
});

test("each user has a separate cache, and so has each token without a user", async () => {
  const [ann, ben] = [await sign("ann"), await sign("ben")];
  const database = "signed";
  await writerOf({ database, token: ann }).set("who/1", 1);
  await visit(["who/*"], { database, token: "signed-token" });
  const known = open({ database, getToken: () => "signed-token" });
  await known.ready;
  const fresh = follow(known, "who/*");
  await until(() => fresh.isLive);
  equal([known.user, fresh.calls.length], [null, 1]);

  let token = ann;
  // Do not use `visit` here. A change of user first calls the watch with an empty result, and
  // `visit` would mistake that call for the node's response.
  const first = open({ database, getToken: () => token });
  const loaded = follow(first, "who/*");
  await until(() => first.user === "ann" && loaded.isLive && loaded.state.size);
  await stored();
  first.close();
  net.isDown = true;
  token = ben;
  const db = open({ database, getToken: () => token }), seen = follow(db, "who/*");
  await until(() => seen.fromCache);
  equal(db.user, "ann");
  goOnline();
  await until(() => db.user === "ben" && seen.isLive && seen.state.size);
  equal(seen.calls.map(([state, fromCache]) => [state.size, fromCache]), [[1, true], [0, false], [1, false]]);
});

test("signOut deletes the cache, and another tab does not store it again", async () => {
  await setAll({ "out/a": 1 });
  const other = open(), seen = follow(other, "out/*");
  await untilStored("out/*", { "out/a": 1 });
  const db = open({ persist: false });
  db.signOut().catch(() => {});
  await untilStored("out/*", undefined);
  await writer.set("out/a", 2);
  const late = follow(other, "out/a");
  await until(() => seen.state.get("out/a") === 2 && late.isLive);
  equal([await stored(), warnings], [{}, []]);
});

test("a refused watch is deleted from the cache, and a refused login deletes the whole cache", async () => {
  const settings = { database: "limited", token: "limited-token" };
  const permit = (rights) => admin("use-db limited limited-token", `set-permissions all ${rights}`);
  await writerOf(settings).transaction([{ key: "a/1", value: 1 }, { key: "b/1", value: 1 }]);
  await visit(["a/1", "b/1"], settings);
  await permit("rl a/*");
  const db = open(settings), seen = follow(db, "b/1");
  await until(() => seen.errors.length);
  equal([seen.state, await stored()], [undefined, { "a/1": { "a/1": 1 } }]);
  db.close();
  await admin("use-db limited limited-token", "set $$token changed");
  open(settings);
  await untilStored("a/1", undefined);
});

test("a cached live query that has overflowed ends, and is deleted from the cache", async () => {
  const query = { reverse: true };
  await setAll(Object.fromEntries(Array.from({ length: 1000 }, (_, n) => [`full/${n}`, n])));
  await visit([["full/*", query]]);
  await writer.set("full/late", 0);
  const seen = follow(open(), "full/*", query);
  await until(() => seen.errors.length);
  equal([seen.errors, seen.calls.map(([, fromCache]) => fromCache)], [["too_large"], [true]]);
  await until(async () => !Object.keys(await stored()).length);
});

test("a revoked watch is deleted from the cache, and stored again when its right returns", async () => {
  const db = open({ database: "chat", token: undefined });
  await db.ready;
  await Promise.all([db.set(`members/${db.user}`, true), db.set("room/1", 1)]);
  const seen = follow(db, "room/*");
  await untilStored("room/*", { "room/1": 1 });
  await db.remove(`members/${db.user}`);
  await untilStored("room/*", undefined);
  equal([seen.state, seen.errors], [[], ["forbidden"]]);
  await db.set(`members/${db.user}`, true);
  await untilStored("room/*", { "room/1": 1 });
  equal([seen.state, net.sockets.length], [[["room/1", 1]], 1]);
});

// test_cache.py lowers the size limit to 100,000 bytes for cases whose title begins with "limit".
test("limit: the least recently used watch is evicted", async () => {
  const text = "x".repeat(28_000), names = async () => Object.keys(await stored());
  await setAll({ "lru/a": text, "lru/b": text, "lru/c": text, "lru/d": text });
  for (const name of ["lru/a", "lru/b", "lru/c"]) await visit([name]);
  net.isDown = true;
  const db = open(), seen = follow(db, "lru/a");
  await until(() => seen.fromCache);
  db.close();
  net.isDown = false;
  await visit(["lru/d"]);
  equal([await names(), warnings], [["lru/a", "lru/c", "lru/d"], []]);
  await visit(["lru/*"]);
  await until(() => warnings.length);
  equal(await names(), ["lru/a", "lru/c", "lru/d"]);
});

/** Move the clock past the interval at which a page checks its quiet watches. */
const idle = () => {
  const { now } = Date;
  Date.now = () => now() + 31_000;
};

/** Change a watched key, and wait until all that this has made due is stored. */
const saveChange = async (key, value) => {
  await writer.set(key, value);
  await untilStored(key, { [key]: value });
};

test("the cached watches of a list share their requests, and most of them resume", async () => {
  const keys = Array.from({ length: 100 }, (_, index) => `list/${index}`);
  await setAll(Object.fromEntries(keys.map((key) => [key, 0])));
  const db = open();
  await until(() => db.status === "online");
  const load = async (db) => {
    Object.assign(net, { keys: [], requests: [] });
    const all = keys.map((key) => follow(db, key));
    await until(() => all.every(({ isLive }) => isLive));
    const count = net.requests.filter(({ method }) => method === "watch").length;
    if (count > 11) throw new Error(`${count} requests`);
    return all;
  };
  const first = await load(db);
  // Each of these keys is stored at a log position of its own.
  for (const key of keys.slice(0, 20)) await writer.set(key, 1);
  await untilStored("list/19", { "list/19": 1 });
  for (const { stop } of first) stop();
  await db.get("none");
  await writer.transaction([{ op: "remove", key: "list/15" }, { op: "remove", key: "list/90" }]);
  const second = await load(db);
  const expected = keys.map((_, index) => ([15, 90].includes(index) ? null : Number(index < 20)));
  equal(second.map(({ state }) => state), expected);
  equal(net.keys.filter((key) => keys.indexOf(key) >= 20), ["list/90"]);
});

test("the watches of a long list are stored and read in a few transactions", async () => {
  const keys = Array.from({ length: 1000 }, (_, index) => `long/${index}`);
  await setAll(Object.fromEntries(keys.map((key) => [key, key])));
  let transactions = 0;
  const { transaction } = IDBDatabase.prototype;
  IDBDatabase.prototype.transaction = function (...parameters) {
    if (this.name.startsWith("nuntwist cache")) transactions++;
    return transaction.apply(this, parameters);
  };
  const online = open(), live = keys.map((key) => follow(online, key));
  await until(() => live.every(({ isLive }) => isLive));
  online.close();
  await until(() => disk.heads.length === keys.length);
  net.isDown = true;
  const offline = open(), cached = keys.map((key) => follow(offline, key));
  await until(() => cached.every(({ fromCache }) => fromCache));
  equal(cached.map(({ state }) => state), keys);
  if (transactions > 20) throw new Error(`${transactions} transactions`);
});

test("limit: a watch that is too large does not keep those that are saved with it out", async () => {
  await setAll({ "with/large": 0, "with/small/a": 0, "with/small/b": 0 });
  const db = open();
  for (const name of ["with/small/*", "with/large"]) follow(db, name);
  await untilStored("with/large", { "with/large": 0 });
  await untilStored("with/small/*", { "with/small/a": 0, "with/small/b": 0 });
  await writer.transaction([
    { key: "with/small/a", value: 1 },
    { op: "remove", key: "with/small/b" },
    { key: "with/large", value: "x".repeat(200_000) },
  ]);
  await until(async () => textOf(await stored()) === textOf({ "with/small/*": { "with/small/a": 1 } }));
  equal(warnings.length, 1);
});

test("limit: a save that fails while the client closes still stores its other watches", async () => {
  const db = open();
  for (const key of ["closing/small", "closing/large"]) follow(db, key);
  await untilStored("closing/large", {});
  const { get } = IDBObjectStore.prototype;
  IDBObjectStore.prototype.get = function (key) {
    if (this.name === "heads") queueMicrotask(() => db.close());
    return get.call(this, key);
  };
  await setAll({ "closing/small": 1, "closing/large": "x".repeat(200_000) });
  await untilStored("closing/small", { "closing/small": 1 });
});

test("limit: a save that fails does not bring back what a refused login has deleted", async () => {
  const settings = { database: "retried", token: "retried-token" };
  await admin("create-db retried retried-token");
  await writerOf(settings).transaction([{ key: "secret", value: 1 }, { key: "large", value: "x".repeat(200_000) }]);
  // Keep the first save waiting, behind a transaction that lasts until the login has been refused.
  const { transaction } = IDBDatabase.prototype, endings = [];
  IDBDatabase.prototype.transaction = function (stores, mode, options) {
    if (!this.name.startsWith("nuntwist cache") || mode !== "readwrite") return transaction.call(this, stores, mode, options);
    if (!endings.length) {
      const heads = transaction.call(this, stores, mode).objectStore("heads");
      const spin = () => endings.length < 2 && (heads.count().onsuccess = spin);
      spin();
    }
    const begun = transaction.call(this, stores, mode, options);
    endings.push(new Promise((done) => ["complete", "abort"].map((name) => begun.addEventListener(name, done))));
    return begun;
  };
  const db = open(settings);
  for (const key of ["secret", "large"]) follow(db, key);
  await until(() => endings.length);
  await admin("use-db retried retried-token", "set $$token changed");
  net.sockets.at(-1).close();
  await until(() => endings.length > 1);
  await Promise.all(endings);
  equal(await stored(), {});
});

test("a watch that cannot be read does not hide those that are read with it", async () => {
  const keys = ["read/1", "read/2", "read/3"];
  await setAll(Object.fromEntries(keys.map((key) => [key, key])));
  await visit(keys);
  const { getAll } = IDBObjectStore.prototype;
  IDBObjectStore.prototype.getAll = function (range, count) {
    if (range?.lower[0].includes("read/2")) throw new DOMException("damaged", "NotReadableError");
    return getAll.call(this, range, count);
  };
  net.isDown = true;
  const db = open(), all = keys.map((key) => follow(db, key));
  await until(() => all[0].fromCache && all[2].fromCache);
  equal(all.map(({ state }) => state), ["read/1", null, "read/3"]);
});

test("an idle page saves only what has changed, until a position is far behind", async () => {
  await setAll({ "idle/quiet": 0, "idle/busy": 0 });
  const db = open();
  for (const key of ["idle/quiet", "idle/busy"]) follow(db, key);
  await saveChange("idle/busy", 1);
  await untilStored("idle/quiet", { "idle/quiet": 0 });
  disk.heads = [];
  idle();
  await saveChange("idle/busy", 2);
  equal(disk.heads, ["idle/busy"]);
  await Promise.all(Array.from({ length: 11 }, (_, batch) =>
    setAll(Object.fromEntries(Array.from({ length: 1000 }, (_, key) => [`idle/other/${key}`, batch])))));
  idle();
  await saveChange("idle/busy", 3);
  equal(disk.heads.filter((name) => name === "idle/quiet"), ["idle/quiet"]);
});

test("a quiet watch that could not resume after a reconnect is saved at the new position", async () => {
  await setAll({ "anew/quiet": 0 });
  follow(open(), "anew/quiet");
  await untilStored("anew/quiet", { "anew/quiet": 0 });
  const { send } = WebSocket.prototype;
  WebSocket.prototype.send = function (text) {
    send.call(this, text.replace(/"since":"[^"]*"/, '"since":""'));
  };
  disk.heads = [];
  net.sockets.at(-1).close();
  await until(() => disk.heads.includes("anew/quiet"));
});

test("limit: a quiet watch that is open in another tab is not the first to be evicted", async () => {
  const text = "x".repeat(28_000);
  await setAll({ "quiet/a": text, "quiet/b": text, "quiet/c": text, "quiet/d": text });
  const db = open();
  follow(db, "quiet/a");
  follow(db, "quiet/tick");
  await untilStored("quiet/a", { "quiet/a": text });
  for (const name of ["quiet/b", "quiet/c"]) await visit([name]);
  idle();
  await saveChange("quiet/tick", 1);
  await visit(["quiet/d"]);
  equal(Object.keys(await stored()), ["quiet/a", "quiet/c", "quiet/d", "quiet/tick"]);
});

test("a full disk evicts old watches, and never leaves a change partly stored", async () => {
  await setAll({ "full/old": "x".repeat(5000), "full/x/a": 0, "full/x/b": 0 });
  await visit(["full/old"]);
  const seen = follow(open(), "full/x/*");
  await untilStored("full/x/*", { "full/x/a": 0, "full/x/b": 0 });
  let failures = 1;
  disk.isFull = (key) => key === "full/x/b" && failures-- > 0;
  await setAll({ "full/x/a": 1, "full/x/b": 1 });
  await untilStored("full/x/*", { "full/x/a": 1, "full/x/b": 1 });
  equal([Object.keys(await stored()), warnings], [["full/x/*"], []]);
  failures = Infinity;
  await setAll({ "full/x/a": 2, "full/x/b": 2 });
  await until(() => warnings.length);
  await writer.set("full/x/a", 3);
  await until(() => seen.state.get("full/x/a") === 3);
  equal([await stored(), warnings.length], [{}, 1]);
});

test("watches work without the cache when IndexedDB fails or hangs", async () => {
  await setAll({ "broken/a": 1 });
  const real = indexedDB.open.bind(indexedDB);
  for (const broken of [() => { throw new Error("forbidden"); }, () => ({})]) {
    indexedDB.open = (name, ...rest) => (name.includes("cache") ? broken() : real(name, ...rest));
    const seen = follow(open(), "broken/*");
    await until(() => seen.isLive);
    equal(seen.state, [["broken/a", 1]]);
  }
  equal(warnings.length, 1);
});

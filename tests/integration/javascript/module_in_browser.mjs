// Test cases for the JavaScript client in a browser. test_module_in_browser.py runs each case in
// its own page, and provides the functions `admin(...commands)` and `sign(user, seconds)`.
import * as nuntwist from "/nuntwist.js";

const WAIT_MS = 20_000;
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
  awaited = "a promise";
};
const equal = (actual, expected) => {
  const [one, other] = [actual, expected].map((value) => JSON.stringify(value));
  if (one !== other) throw new Error(`${one} is not ${other}`);
};
/** The kind of the error with which a promise fails, or "done". */
const outcome = (promise) => promise.then(() => "done", (error) => error.kind ?? error.name);

const sockets = [], sent = [];
/** A hook that sees each request before it is sent. A test may replace it to respond in place of
 * the node, or to return "drop", which discards the request. */
let intercept = () => {};

globalThis.WebSocket = class extends WebSocket {
  constructor(address) {
    super(address);
    sockets.push(this);
  }
  send(text) {
    const request = JSON.parse(text), response = intercept(request, this);
    sent.push(request);
    if (!response) super.send(text);
    else if (response !== "drop") setTimeout(() => this.receive({ id: request.id, ...response }));
  }
  receive(message) {
    this.onmessage?.({ data: JSON.stringify(message) });
  }
  /** Simulate a lost connection, after which no more messages arrive. */
  cut() {
    this.onmessage = null;
    this.onclose();
  }
};
const unavailable = (retry) =>
  ({ error: { code: 503, message: "not now", data: { kind: "unavailable", retry } } });

const open = (settings) => nuntwist.connect({ database: "board", token: "board-token", ...settings });
const online = async (db) => {
  await until(() => db.status === "online");
  return db;
};
/** Start a watch, and return an object with its latest state and the kinds of its errors. */
const follow = (db, pattern, ...options) => {
  const seen = { calls: 0, state: undefined, errors: [] };
  const callback = (state) => Object.assign(seen, { state, calls: seen.calls + 1 });
  db.watch(pattern, ...options, callback, (error) => seen.errors.push(error.kind));
  return seen;
};
const classic = (command) => admin("use-db board board-token", command);

// -- order ---------------------------------------------------------------------------------------

test("keys are ordered by code point", async () => {
  const writer = open(), keys = ["a", "b", "ｚ", "😀", "😁"].map((name) => "order/" + name);
  await writer.transaction(keys.map((key) => ({ key, value: 1 })));
  const last = follow(open(), "order/*", { last: 3 }), all = follow(writer, "order/*");
  await until(() => last.calls && all.calls);
  equal([...last.state.keys()], keys.slice(2));
  equal([...all.state.keys()], keys);
  // These keys push the earliest keys out of the window.
  const more = ["😂", "😃", "😄", "😅"].map((name) => "order/" + name);
  await writer.transaction(more.map((key) => ({ key, value: 1 })));
  await until(() => last.state.has(more[3]));
  equal([...last.state.keys()], more.slice(1));
  equal(sent.filter(({ method, params }) => method === "get" || params.query).length, 1);
});

test("the keys of add are ordered by the node's clock, even if the device's clock is wrong", async () => {
  const other = open(), { now } = Date, keys = [await other.add("clock/", 0)];
  // Sleep, because keys that two clients add within one millisecond have no defined order.
  const add = async (db) => keys.push(await db.add("clock/", 0)) && sleep(50);
  await sleep(50);
  // Simulate another browser, whose clock is five hours ahead. Its first client learns the offset
  // from the node. Its second client adds a key before it has logged in, so it must find the offset
  // in localStorage.
  localStorage.clear();
  Date.now = () => now() + 5 * 3600_000;
  const db = open();
  await add(db);
  await add(open());
  await add(db);
  Date.now = () => now() + 10 * 3600_000;
  await add(db);
  Date.now = now;
  await add(other);
  await add(db);
  equal(keys, [...keys].sort());
});

// -- tokens --------------------------------------------------------------------------------------

test("getToken is called again after an expired or missing token", async () => {
  const tokens = [await sign("ann", 600), await sign("ann", -600), undefined, await sign("ann", 600)];
  const db = await online(open({ database: "signed", getToken: () => tokens.shift() }));
  const seen = follow(db, "again");
  sockets[0].cut();
  equal(await db.increment("again"), 1);
  await until(() => seen.state === 1);
  equal([tokens, seen.errors], [[], []]);
});

test("a reconnect as another user sends none of the first user's writes or ephemeral keys", async () => {
  let user = "ann";
  const db = open({ database: "signed", getToken: () => sign(user, 600) });
  const seen = follow(db, "swap/*");
  await db.set("swap/here", "Ann", { ephemeral: true });
  user = "ben";
  sockets[0].cut();
  // The client reconnects as Ben, so it must not send this write, which was made as Ann.
  equal(await outcome(db.set("swap/draft", "by Ann")), "outcome_unknown");
  await db.ready;
  equal([db.user, seen.errors], ["ben", []]);
  // Ben can neither end nor renew Ann's session, so her ephemeral key stays until the session's
  // grace period is over.
  const { entries } = await db.query("swap/*");
  equal([...entries.keys()], ["swap/here"]);
  equal(sent.filter(({ params }) => params?.key === "swap/here").length, 1);
});

test("a token renewal as another user sends no write of the first user", async () => {
  let user = "ann", write;
  const db = await online(open({ database: "signed", getToken: () => sign(user, 600) }));
  intercept = ({ method }) => {
    if (method === "login") queueMicrotask(() => { write ??= outcome(db.set("renewal", "by Ann")); });
  };
  const renew = async () => {
    write = undefined;
    sockets[0].receive({ method: "event", params: { event: "token-expiring" } });
    await until(() => write !== undefined);
    return write;
  };
  equal(await renew(), "done");
  user = "ben";
  equal(await renew(), "outcome_unknown");
  await db.ready;
  equal(db.user, "ben");
  equal(sent.filter(({ method }) => method === "set").length, 1);
});

// -- values --------------------------------------------------------------------------------------

test("modifying a value from a watch does not affect other watches or updates", async () => {
  const db = open(), one = follow(db, "own/*"), other = follow(db, "own/1");
  await db.transaction(["own/1", "own/2"].map((key) => ({ key, value: { tags: [] } })));
  await until(() => one.calls && other.calls);
  const card = one.state.get("own/1"), unchanged = one.state.get("own/2");
  card.editing = true;
  card.tags.push("mine");
  equal(other.state, { tags: [] });
  await db.update("own/1", (old) => ({ ...old, votes: 1 }));
  equal([await db.get("own/1"), one.state.get("own/1")], Array(2).fill({ tags: [], votes: 1 }));
  equal(one.state.get("own/2") === unchanged, true);
});

test("published values are copies", async () => {
  const sender = await online(open()), db = open(), heard = [];
  db.listen("point", (key, point) => { point.x = "changed"; });
  db.listen("point", (key, point) => heard.push(point.x));
  await online(db);
  const point = { x: 1 };
  sender.publish("point", point);
  point.x = 2;
  const sent = sender.publish("point", point);
  point.x = 3;
  await sent;
  await until(() => heard.length === 2);
  equal(heard, [1, 2]);
});

test("a database works behind a Proxy", async () => {
  const db = new Proxy(open(), {}), seen = follow(db, "proxy");
  await db.set("proxy", new Proxy({ list: new Proxy([1], {}) }, {}));
  await db.update("proxy", (old) => ({ ...old, more: 2 }));
  equal([await db.get("proxy"), seen.state], Array(2).fill({ list: [1], more: 2 }));
  db.close();
  equal(db.status, "closed");
});

test("values that JSON cannot represent are refused", async () => {
  const db = open(), key = "strict", cycle = {};
  cycle.self = cycle;
  await db.set(key, { balance: 5 });
  const values = [
    NaN, -Infinity, new Map([[1, 2]]), new Set(), Promise.resolve(), () => {}, Symbol(), 1n, cycle,
    [undefined], new Date(NaN), new Error("no"), new Uint8Array(1), new (class Card {})(),
  ];
  for (const balance of values) {
    const value = { balance };
    const writes = [
      db.merge(key, value), db.set(key, [value]), db.add(`${key}/`, value), db.update(key, () => value),
      db.transaction([{ key, value }]), (async () => db.publish(key, value))(),
    ];
    equal(await Promise.all(writes.map(outcome)), writes.map(() => "invalid"));
  }
  equal(await outcome(db.set(key, 1, { ttl_ms: NaN })), "invalid");
  equal(await db.get(key), { balance: 5 });
  await db.set(key, { at: new Date(0), none: undefined, bare: Object.create(null), nothing: null });
  equal(await db.get(key), { at: "1970-01-01T00:00:00.000Z", bare: {}, nothing: null });
});

test("update refuses a stored value with a number that JavaScript would round", async () => {
  const stored = '{"id":1161380288898609914,"votes":0}';
  const vote = (db, key) => outcome(db.update(key, (old) => ({ ...old, votes: old.votes + 1 })));
  await classic(`set digits/id ${stored}`);
  await classic('set digits/price {"price":0.12345678901234567891,"votes":0}');
  await classic('set digits/safe {"a":[9007199254740992,1.50,1E3,0.0],"b":":1161380288898609914"}');
  await open().merge("digits/safe", { votes: 0, sum: 0.1 + 0.2, large: 1e300 });
  for (const options of [undefined, {}, { last: 3 }]) {
    const db = open();
    if (options) follow(db, "digits/*", options);
    await online(db);
    const outcomes = ["id", "price", "safe"].map((name) => vote(db, "digits/" + name));
    equal(await Promise.all(outcomes), ["invalid", "invalid", "done"]);
  }
  // Here the key is written during the update. The client therefore first sees the unsafe number in
  // the conflict response, and must refuse it there too.
  const late = open().update("digits/late", async (old) => {
    if (!old) await classic(`set digits/late ${stored}`);
    return { ...old };
  });
  equal(await outcome(late), "invalid");
  await open().merge("digits/id", { votes: 7 });
  equal((await classic("get digits/id")).includes('{"id":1161380288898609914,"votes":7}'), true);
});

test("an update that returns nothing changes nothing", async () => {
  const db = open(), seen = follow(db, "forgot");
  await db.set("forgot", { votes: 1 });
  await until(() => seen.calls);
  equal(await db.update("forgot", (card) => { card.votes += 1; }).catch(({ kind }) => kind), "invalid");
  equal(await db.update("forgot", () => {}), undefined);
  equal(await db.get("forgot"), { votes: 1 });
  // The function returns nothing for the cached value, so it is called again with the current
  // value.
  db.set("forgot", "free");
  equal(await db.update("forgot", (old) => (old === "free" ? "taken" : undefined)), "taken");
  await db.update("forgot", () => null);
  equal(await db.get("forgot"), null);
  equal(await db.update("forgot", () => nuntwist.REMOVE), undefined);
  equal(await db.get("forgot"), undefined);
});

// -- ephemeral keys ------------------------------------------------------------------------------

/** End the first socket's session unnoticed by its client, and wait until its keys have expired. */
const expire = async (other, keys) => {
  const views = keys.map((key) => follow(other, key));
  await until(() => views.every((view) => view.state !== undefined));
  const { onclose } = sockets[0];
  sockets[0].onclose = null;
  sockets[0].close(1000);
  await until(() => views.every((view) => view.state === undefined));
  sockets[0].onclose = onclose;
};

test("an ephemeral key is restored after a reconnect with its last value", async () => {
  const db = open(), other = open(), keys = ["back/nested", "back/adopted"];
  await db.set(keys[0], { at: { x: 1, y: 2 }, typing: true, list: [1] }, { ephemeral: true });
  await db.merge(keys[0], { at: { x: 5, z: { no: null } }, typing: null, list: [null] });
  await other.set(keys[1], { name: "Ann" });
  await db.merge(keys[1], { here: true }, { ephemeral: true });
  const before = await Promise.all(keys.map((key) => db.get(key)));
  await expire(other, keys);
  sockets[0].cut();
  await online(db);
  equal(await Promise.all(keys.map((key) => db.get(key))), before);
});

test("an ephemeral key is restored although its first renewals fail", async () => {
  const db = open(), other = open(), refusals = [unavailable(true), unavailable()];
  await db.set("patient", "Ann", { ephemeral: true });
  await expire(other, ["patient"]);
  const seen = follow(other, "patient");
  intercept = ({ params }) => params.renew && refusals.shift();
  sockets[0].cut();
  await until(() => seen.state === "Ann");
  equal(refusals, []);
});

// -- errors of watches ---------------------------------------------------------------------------

test("a watch gets an error when it is refused or loses its permission", async () => {
  const allow = (list) => admin("use-db limited limited-token", `set-permissions all rw ${list}`);
  await allow("allowed/*,taken/*");
  const db = open({ database: "limited", token: "limited-token" }), errors = [];
  const [allowed, taken, never] = ["allowed/*", "taken/*", "never"].map((one) => follow(db, one));
  const last = follow(db, "never/*", { last: 1 });
  db.listen("taken/*", () => {}, (error) => errors.push(error.kind));
  await online(db);
  equal([never.errors, last.errors, taken.errors], [["forbidden"], ["forbidden"], []]);
  await allow("allowed/*");
  await until(() => taken.errors.length);
  await db.set("allowed/1", 1);
  equal([taken.errors, errors, never.errors], Array(3).fill(["forbidden"]));
  equal([[...allowed.state], allowed.errors, never.calls], [[["allowed/1", 1]], [], 0]);
  db.close();
  equal(allowed.errors, []);
});

test("a watch gets an error when the login is refused", async () => {
  const db = open({ token: "wrong" }), early = follow(db, "a");
  await until(() => db.status === "refused");
  const late = follow(db, "a");
  await sleep(0);
  equal([early.errors, late.errors], [["unauthorized"], ["unauthorized"]]);
});

// -- nodes that are not current, and numbers of writes -------------------------------------------

test("a client switches away from a node that is not current, and keeps its state", async () => {
  const urls = [location.origin, location.origin.replace("127.0.0.1", "localhost")];
  const db = open({ url: urls }), statuses = [], seen = follow(db, "stale/*");
  await db.set("stale/1", 1);
  await online(db);
  const { calls } = seen;
  db.onstatus = (status) => statuses.push(status);
  // The first watch is sent right behind the refused login.
  const refusals = [["login", true], ["watch", true], ["watch", true], ["watch", undefined]];
  intercept = ({ method }) => method === refusals[0]?.[0] && unavailable(refusals.shift()[1]);
  sent.length = 0;
  sockets[0].receive({ method: "ended", params: { patterns: ["stale/*"], reason: "no primary" } });
  await until(() => statuses.length);
  await online(db);
  equal([refusals, statuses, seen.errors, seen.calls], [[], ["offline", "online"], [], calls]);
  equal(sockets.map(({ url }) => url.includes("localhost")), [false, true, false, true, false]);
  const positions = sent.filter(({ method }) => method === "watch").map(({ params }) => params.since);
  equal([positions.length, new Set(positions).size, positions[0] !== ""], [4, 1, true]);
  await open().set("stale/2", 2);
  await until(() => seen.state.size === 2);
});

/** The client numbers its writes consecutively. Return an array that collects each number that a
 * connection skips, that is, neither sends nor reports as already acknowledged. */
const findGaps = () => {
  const gaps = [];
  intercept = ({ params: { once, answered } }, socket) => {
    (socket.numbers ??= new Set()).add(once);
    for (let number = answered + 1; number < once; number++) {
      if (!socket.numbers.has(number)) gaps.push(number);
    }
  };
  return gaps;
};

test("a write that is never sent leaves no gap in the write numbers", async () => {
  const gaps = findGaps(), db = open(), control = new AbortController(), key = "unsent";
  const writes = [
    db.increment(key), db.increment(key, 10, { signal: control.signal }), db.increment(key),
    db.set(key, "x".repeat(1 << 20)), db.increment(key),
  ].map(outcome);
  control.abort();
  equal(await Promise.all(writes), ["done", "AbortError", "done", "too_large", "done"]);
  equal([gaps, await db.get(key)], [[], 3]);
});

test("a write that was sent and then abandoned leaves no gap in the write numbers", async () => {
  const db = await online(open()), control = new AbortController(), key = "given-up", { now } = Date;
  intercept = () => "drop";
  const writes = [db.increment(key), db.increment(key, 10, { signal: control.signal })];
  writes.push(db.increment(key));
  // Make this write look as if it was sent an hour ago. The node knows that it has not run.
  Date.now = () => now() - 3600_000;
  writes.push(db.increment(key, 100));
  Date.now = now;
  writes.push(db.increment(key));
  const outcomes = Promise.all(writes.map(outcome));
  control.abort();
  const gaps = findGaps();
  sockets[0].cut();
  const last = db.increment(key);
  equal(await outcomes, ["done", "AbortError", "done", "done", "done"]);
  equal([await last, gaps], [104, []]);
});

// nuntwist/yjs against two real nodes. test_yjs.py runs this file in a project that has installed
// the package. The databases `trusted` and `untrusted` have the rules of the guide.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { test } from "node:test";
import { promisify } from "node:util";
import { connect } from "nuntwist";
import { NuntwistProvider } from "nuntwist/yjs";
import * as Y from "yjs";

const { HARBOR, SHIP, NUNTWIST_AUTH, PYTHON, FOLDER } = process.env;

function database(t, name, { url = HARBOR, token } = {}) {
  const db = connect({ url, database: name, token });
  t.after(() => db.close());
  return db;
}

const backEnd = (t, name, url) => database(t, name, { url, token: `${name}-token` });

function edit(t, db, note, options, doc = new Y.Doc()) {
  const provider = new NuntwistProvider(db, `notes/${note}`, doc, { batchMs: 0, ...options });
  const errors = [];
  provider.on("error", (error) => errors.push(error));
  t.after(() => doc.destroy());
  return { db, doc, provider, errors, text: doc.getText("text") };
}

async function until(condition) {
  const deadline = Date.now() + 60_000;
  while (!(await condition())) {
    assert.ok(Date.now() < deadline, `this never became true: ${condition}`);
    await new Promise((resolve) => setTimeout(resolve, 1));
  }
}

async function load(...args) {
  const editor = edit(...args);
  await until(() => editor.provider.synced);
  return editor;
}

/** Let the provider send its batch of edits, and wait for the response. */
async function save({ db, provider }) {
  await new Promise((resolve) => setTimeout(resolve));
  await until(() => !db.pending && provider.synced);
}

async function type(editor, keys) {
  for (const key of keys) {
    editor.text.insert(editor.text.length, key);
    await save(editor);
  }
}

const agree = (...editors) =>
  until(() => editors.every(({ doc }) => Y.equalSnapshots(...[doc, editors[0].doc].map(Y.snapshot))));

const keysOf = (db, note) => db.count(`notes/${note}/updates/*`);

async function admin(url, commands) {
  const body = `${NUNTWIST_AUTH};${commands}`;
  assert.doesNotMatch(await (await fetch(url, { method: "POST", body })).text(), /error/);
}

const env = { ...process.env, TOKEN: "untrusted-token" };
const folderWith = (...rest) => [PYTHON, [FOLDER, HARBOR, "untrusted", ...rest], { env }];

function startFolder(t, pattern) {
  const folder = spawn(...folderWith(pattern));
  folder.stderr.pipe(process.stderr);
  t.after(() => folder.kill());
}

/** Return a seeded random generator of integers below a limit, so that each run is the same. */
const seeded = (seed) => (limit) => (seed = (seed * 48271) % 2147483647) % limit;

test("random edits and concurrent folds converge", async (t) => {
  const editors = [1, 2, 3].map(() => edit(t, backEnd(t, "trusted"), "random"));
  const random = seeded(1);
  for (let round = 0; round < 80; round++) {
    for (const { text, provider } of editors) {
      if (text.length > 2 && !random(4)) text.delete(random(text.length - 2), 2);
      else text.insert(random(text.length + 1), `${round}é`);
      if (!random(30)) provider.disconnect();
      else if (!random(3)) provider.connect();
    }
    await editors[0].db.get("nothing");
  }
  for (const { provider } of editors) provider.connect();
  await agree(...editors);
  await type(editors[0], "!");
  await until(async () => (await keysOf(editors[0].db, "random")) < 16);
  const late = await load(t, database(t, "trusted"), "random");
  assert.equal(`${late.text}`, `${editors[0].text}`);
  assert.deepEqual([...editors, late].flatMap(({ errors }) => errors), []);
});

test("a long paste is split, and is dropped after its deletion, at the default rates", async (t) => {
  const [ann, ben] = [1, 2].map(() => edit(t, database(t, "trusted"), "paste"));
  await until(() => ann.provider.synced);
  await type(ann, ["pasté".repeat(12_000), "!"]);
  await agree(ann, ben);
  assert.equal(ben.text.length, 60_001);
  assert.equal(await keysOf(ann.db, "paste"), 3);
  ann.text.delete(0, 60_000);
  await type(ann, "a".repeat(15));
  await until(async () => {
    const { entries } = await ann.db.query("notes/paste/updates/*");
    return [...entries.values()].join("").length < 1000;
  });
  assert.equal(`${(await load(t, ben.db, "paste")).text}`, `!${"a".repeat(15)}`);
  assert.deepEqual(ann.errors, []);
});

test("edits, split updates and folds all complete under a low rate limit", async (t) => {
  const [ann, ben] = [1, 2].map(() => edit(t, database(t, "slow"), "1", { maxBytes: 256 }));
  await until(() => ann.provider.synced);
  await type(ann, ["x".repeat(2500), ..."abcdefghijklmnopqrstuvwxyz"]);
  await agree(ann, ben);
  assert.deepEqual(ann.errors, []);

  const writer = await load(t, backEnd(t, "slow"), "2", { fold: false });
  await type(writer, "a".repeat(16));
  await type(await load(t, ben.db, "2"), "b");
  await until(async () => (await keysOf(writer.db, "2")) < 16);
});

test("malformed updates are skipped, reported and not folded", async (t) => {
  const db = backEnd(t, "plain");
  const other = new Y.Doc();
  other.getText("text").insert(0, "cut off");
  const cut = Buffer.from(Y.encodeStateAsUpdate(other).slice(0, -1)).toString("base64");
  const bad = { a: "not base64!", b: "////", c: { data: 1 }, d: cut, e: null, "f.0.1": "" };
  // One more malformed Yjs update: it inserts an empty string.
  bad.g = btoa("\x01\x01\x07\x00\x04\x01\x04text\x00\x00");
  for (const [name, value] of Object.entries({ ...bad, "h.0.999999": "AAAA" })) {
    await db.set(`notes/bad/updates/${name}`, value);
  }
  const ann = await load(t, db, "bad");
  await type(ann, "a".repeat(20));
  await until(async () => (await keysOf(db, "bad")) < 20);
  const ben = await load(t, db, "bad");
  assert.equal(`${ben.text}`, "a".repeat(20));
  for (const { errors } of [ann, ben]) {
    const names = errors.map(({ kind, data }) => `${kind} ${data.key.split("/").pop()}`);
    assert.deepEqual(names, Object.keys(bad).map((name) => `invalid ${name}`));
  }
});

test("linked sites that edit and fold while they are cut off lose nothing", async (t) => {
  const use = "use-db plain plain-token";
  const link = () => admin(SHIP, `link-db plain ${HARBOR} ship secret`);
  await admin(HARBOR, `${use};create-user ship secret;set-permissions ship s *`);
  await link();
  const sites = [HARBOR, SHIP].map((url) => backEnd(t, "plain", url));
  const [ann, ben] = await Promise.all(sites.map((db) => load(t, db, "sites")));
  await type(ann, "0123456789");
  await agree(ann, ben);
  await admin(SHIP, `unlink-db plain ${HARBOR}`);
  ben.text.delete(0, 5);
  await Promise.all([type(ann, "a".repeat(40)), type(ben, "b".repeat(40))]);
  for (const db of sites) await until(async () => (await keysOf(db, "sites")) < 16);
  assert.ok(!`${ann.text}`.includes("b"));
  await link();
  await Promise.all([type(ann, "c".repeat(40)), type(ben, "d".repeat(40))]);
  await agree(ann, ben);
  const expected = `56789${[..."abcd"].map((key) => key.repeat(40)).join("")}`;
  for (const db of sites) {
    const { text } = edit(t, db, "sites");
    await until(() => [...`${text}`].sort().join("") === expected);
  }
  await until(() => ann.provider.synced && ben.provider.synced);
});

test("an untrusted editor cannot inject CSS through its colour", async (t) => {
  const db = database(t, "untrusted");
  const show = (user) => db.set("notes/css/awareness/1", { state: { user } }, { ephemeral: true });
  await show({ name: "Ann", color: "#0969da", colorLight: "#0969da33" });
  for (const name of ["color", "colorLight"]) {
    await assert.rejects(show({ [name]: "#000; position: fixed" }), { kind: "invalid" });
  }
});

test("an untrusted editor cannot fold updates, but the Python program folds them", async (t) => {
  const ann = await load(t, database(t, "untrusted"), "1");
  await assert.rejects(ann.db.removeMatching("notes/1/updates/*"), { kind: "forbidden" });
  await type(ann, ["pasté".repeat(12_000), "secret"]);
  ann.text.delete(60_000, 6);
  await type(ann, "!");
  await agree(ann, await load(t, ann.db, "1"));

  // Store an insertion and a deletion that depend on an update that is missing. The Python program
  // must keep both when it merges the updates into one.
  const db = backEnd(t, "untrusted");
  const [other, updates] = [new Y.Doc(), []];
  other.on("update", (update) => updates.push(Buffer.from(update).toString("base64")));
  for (const word of ["missing", "waits "]) other.getText("other").insert(0, word);
  other.getText("other").delete(6, 4);
  for (const index of [1, 2]) await db.add("notes/1/updates/", updates[index]);
  await db.set("notes/1/updates/bad", "////");
  await type(await load(t, db, "1", { fold: false }), "😀".repeat(64).match(/./gu));

  const events = syncEvents(ann);
  startFolder(t, "notes/1/*");
  await until(async () => (await keysOf(db, "1")) <= 4);
  const { entries } = await db.query("notes/1/updates/*");
  assert.ok(![...entries.values()].some((value) => atob(value).includes("secret")));
  await db.add("notes/1/updates/", updates[0]);
  const late = await load(t, db, "1");
  assert.equal(`${late.text}`, `${"pasté".repeat(12_000)}!${"😀".repeat(64)}`);
  assert.equal(`${late.doc.getText("other")}`, "waits ing");
  assert.deepEqual(events, []);
  assert.deepEqual(ann.errors.map(({ data }) => data.key), ["notes/1/updates/bad"]);
});

/** Return a malicious Yjs update with deeply nested arrays. A moderate depth overflows the stack of
 * Yjs, and a greater depth crashes pycrdt, which the Python program uses. */
const nested = (depth) => btoa(`\x01\x01\x07\x00\x08\x01\x01a\x01${"\x75\x01".repeat(depth)}\x7e\x00`);

test("malicious updates do not stop other folds, and the history restores the damaged document", async (t) => {
  const db = backEnd(t, "untrusted");
  const recorded = (count) =>
    until(async () => (await db.count("history/notes/forged2/updates/*")) === count);
  await db.set("notes/forged1/updates/crash", nested(300_000));
  const ann = await load(t, db, "forged2", { fold: false });
  await type(ann, "intact");
  startFolder(t, "notes/forged*");
  await recorded(6);
  const { entries } = await db.query("history/notes/forged2/updates/*");
  const last = Math.max(...[...entries.values()].map(({ at }) => Date.parse(at)));
  await until(() => Date.now() > last + 1);
  const before = new Date(last + 1).toISOString();

  ann.text.delete(0, 6);
  await save(ann);
  await db.set("notes/forged2/updates/0-0", nested(8000));
  await until(async () => (await keysOf(db, "forged2")) === 1);
  assert.equal(`${(await load(t, db, "forged2")).text}`, "");
  await recorded(8);
  const restore = () =>
    promisify(execFile)(...folderWith("notes/forged2", "--before", before, "--restore-to", "notes/2"));
  await restore();
  assert.equal(`${(await load(t, db, "2")).text}`, "intact");
  await assert.rejects(restore(), /must be new/);
});

test("small updates do not make the Python program rewrite a large document", async (t) => {
  const db = backEnd(t, "untrusted");
  const ann = await load(t, db, "large", { fold: false, maxBytes: 500_000 });
  await type(ann, ["x".repeat(200_000), "y"]);
  startFolder(t, "notes/large/*");
  await until(async () => (await keysOf(db, "large")) === 5);
  // Wait until the Python program has copied one further update into the history. By then it has
  // finished any fold (merge of updates) that the earlier updates triggered.
  for (const [keys, count] of [["a".repeat(70), 72], ["b", 73]]) {
    await type(ann, keys);
    await until(async () => (await db.count("history/notes/large/updates/*")) === count);
  }
  assert.equal(await keysOf(db, "large"), 5 + 71);
});

test("an edit before the first load is sent with the content that it depends on", async (t) => {
  const doc = new Y.Doc();
  doc.getText("text").insert(0, "title");
  const ann = edit(t, backEnd(t, "trusted"), "early", {}, doc);
  ann.text.insert(5, " typed");
  ann.provider.destroy();
  await save(await load(t, ann.db, "early"));
  assert.equal(`${(await load(t, ann.db, "early")).text}`, "title typed");
});

test("refused edits are reported, and are sent once the user has permission", async (t) => {
  const ann = edit(t, database(t, "members"), "1");
  ann.text.insert(0, "early ");
  await until(() => ann.errors.length >= 2);
  assert.deepEqual(new Set(ann.errors.map(({ kind }) => kind)), new Set(["forbidden"]));
  assert.deepEqual([ann.provider.status, ann.provider.synced], ["disconnected", false]);
  await ann.db.set(`members/${ann.db.user}`, true);
  await until(() => ann.provider.synced);
  await agree(ann, await load(t, ann.db, "1"));

  // The next user does not inherit the edits.
  ann.text.insert(0, "private ");
  await ann.db.signIn("members-token");
  await until(() => ann.errors.at(-1).kind === "unauthorized");
  assert.equal(`${(await load(t, ann.db, "1")).text}`, "early ");
});

test("an adopted write whose outcome is unknown is sent again", async (t) => {
  const ann = await load(t, database(t, "trusted"), "adopted");
  const closed = new Y.Doc();
  closed.getText("text").insert(0, "adopted");
  const value = Buffer.from(Y.encodeStateAsUpdate(closed)).toString("base64");
  const write = { method: "set", params: { key: "notes/adopted/updates/1", value } };
  const onerror = (ann.db.onerror = t.mock.fn());
  ann.db[Symbol.for("nuntwist.reportWrite")]({ kind: "outcome_unknown", data: {} }, write);
  assert.deepEqual(onerror.mock.calls[0].arguments[1], write);
  await until(() => `${ann.text}` === "adopted");
});

test("earlier content is sent once, and destroy sends the last batch", async (t) => {
  const doc = new Y.Doc();
  doc.getText("text").insert(0, "before");
  const ben = await load(t, database(t, "trusted"), "life");
  const db = database(t, "trusted");
  const events = [];
  const ann = edit(t, db, "life", { batchMs: 60_000 }, doc);
  ann.provider.on("status", ({ status }) => events.push(status));
  ann.provider.on("sync", (synced) => events.push(synced));
  ann.provider.awareness.setLocalState({ caret: Y.createRelativePositionFromTypeIndex(ann.text, 2) });
  await until(() => ann.provider.synced && ben.provider.awareness.getStates().has(doc.clientID));
  assert.equal(ben.provider.awareness.getStates().get(doc.clientID).caret.item.clock, 2);
  ann.text.insert(6, " after");
  ann.provider.destroy();
  assert.deepEqual(events, ["connecting", "connected", true, "disconnected", false]);
  await until(() => `${ben.text}` === "before after");
  await until(() => !ben.provider.awareness.getStates().has(doc.clientID));
  await save(await load(t, db, "life", {}, doc));
  assert.equal(await keysOf(db, "life"), 1);
  assert.throws(() => edit(t, db, "life", { batch: 1 }), { kind: "invalid" });
  assert.throws(() => edit(t, db, "*"), { kind: "invalid" });
});

/** Copy the keys of a note. Returns a function that puts them back, and removes all others. */
async function backUp(t, note) {
  const db = backEnd(t, "trusted");
  const read = async () => (await db.query(`notes/${note}/updates/*`)).entries;
  const saved = await read();
  return async () => {
    const newer = [...(await read()).keys()].filter((key) => !saved.has(key));
    const operations = [
      ...newer.map((key) => ({ op: "remove", key })),
      ...[...saved].map(([key, value]) => ({ key, value })),
    ];
    await db.request("transaction", { operations });
  };
}

/** Return an array that collects the editor's `sync` events from now on. */
function syncEvents({ provider }) {
  const events = [];
  provider.on("sync", (synced) => events.push(synced));
  return events;
}

const LOSSES = {
  insertion: (ann) => type(ann, [" two"]),
  deletion: (ann) => ann.text.delete(0, 1),
  paste: (ann) => type(ann, ["x".repeat(60_000)]),
  fold: (ann) => type(ann, "x".repeat(20)),
  // Disconnect the provider at once, so that its watch has ended before the node acknowledges this
  // edit.
  unwatched(ann) {
    ann.text.insert(3, " two");
    ann.provider.disconnect();
  },
};

async function loseAndResend(t, name) {
  const note = `lost-${name}`;
  const open = () => load(t, backEnd(t, "trusted"), note);
  const ann = await open();
  const ben = await open();
  await type(ann, ["one"]);
  const restore = await backUp(t, note);
  await LOSSES[name](ann);
  await agree(ann, ben);
  const expected = `${ann.text} three`.slice(1);
  await restore();
  ann.provider.connect();
  await until(() => ann.errors.length && ben.errors.length);
  ann.text.insert(ann.text.length, " three");
  ann.text.delete(0, 1);
  ann.provider.disconnect();
  ann.provider.connect();
  await ann.db.get("nothing");
  const late = await open();
  assert.equal(`${late.text}`, "one");
  assert.ok(!ann.provider.synced && !ben.provider.synced);

  ben.provider.resend();
  await agree(ann, ben, late);
  assert.equal(`${late.text}`, expected);
  for (const { provider, errors } of [ann, ben]) {
    assert.ok(provider.synced);
    assert.deepEqual(errors.map(({ kind }) => kind), ["updates_lost"]);
  }
}

test("lost updates are reported to all editors, and are resent only on request", { concurrency: true }, (t) =>
  Promise.all(Object.keys(LOSSES).map((name) => t.test(name, (t) => loseAndResend(t, name)))));

test("neither a fold nor a restore of the folded updates is reported as a loss", async (t) => {
  const ann = await load(t, backEnd(t, "trusted"), "unfolded");
  const ben = await load(t, backEnd(t, "trusted"), "unfolded");
  const events = syncEvents(ann);
  // Both editors set the same map key. Yjs deletes the losing value, although neither update
  // contains that deletion, and this must not be mistaken for a lost update.
  for (const { doc } of [ann, ben]) doc.getMap("map").set("key", doc.clientID);
  await agree(ann, ben);
  const restore = await backUp(t, "unfolded");
  const { entries } = await ann.db.query("notes/unfolded/updates/*");
  await ann.db.add("notes/unfolded/updates/", Buffer.from(Y.encodeStateAsUpdate(ann.doc)).toString("base64"));
  for (const key of entries.keys()) await ann.db.remove(key);
  await restore();
  await type(ben, "x".repeat(40));
  await agree(ann, ben);
  assert.deepEqual(events, []);
});

test("a fold whose removals arrive first is not reported as a loss", async (t) => {
  const ann = await load(t, backEnd(t, "trusted"), "reordered");
  await type(ann, "one");
  const events = syncEvents(ann);
  t.mock.timers.enable({ apis: ["setTimeout"] });
  await ann.db.removeMatching("notes/reordered/updates/*");
  await ann.db.add("notes/reordered/updates/", Buffer.from(Y.encodeStateAsUpdate(ann.doc)).toString("base64"));
  await ann.db.get("nothing");
  t.mock.timers.tick(2000);
  t.mock.timers.reset();
  assert.deepEqual(events, [false, true]);
  assert.deepEqual(ann.errors, []);
});

test("after 10,000 keystrokes, loading a document transfers at most three times its size", async (t) => {
  // Simulate a user who types at the end of the text. Every tenth keystroke is a backspace, and the
  // edits are sent after every 25 keystrokes.
  const ann = await load(t, backEnd(t, "trusted"), "size");
  const random = seeded(2);
  const ratios = [];
  for (let count = 1; count <= 10_000; count++) {
    if (count % 10) ann.text.insert(ann.text.length, "etaoin shrdlu"[random(13)]);
    else ann.text.delete(ann.text.length - 1, 1);
    if (count % 25 === 0) await save(ann);
    // The stored size grows with each update and shrinks when the updates are merged, so measure it
    // several times.
    if (count > 9000 && count % 125 === 0) {
      ratios.push((await bytesToLoad(ann)) / Y.encodeStateAsUpdate(ann.doc).length);
    }
  }
  t.diagnostic(`times the state: ${ratios.map((ratio) => ratio.toFixed(2))}`);
  assert.ok(Math.max(...ratios) <= 3, `${ratios}`);

  /** Count the uncompressed bytes that a new client receives to log in and load the document. */
  async function bytesToLoad({ text }) {
    let bytes = 0;
    const { WebSocket } = globalThis;
    globalThis.WebSocket = class extends WebSocket {
      constructor(...args) {
        super(...args);
        this.addEventListener("message", ({ data }) => (bytes += Buffer.byteLength(data)));
      }
    };
    const late = await load(t, backEnd(t, "trusted"), "size");
    globalThis.WebSocket = WebSocket;
    assert.equal(`${late.text}`, `${text}`);
    assert.ok(bytes > text.length);
    late.doc.destroy();
    late.db.close();
    return bytes;
  }
});

test("a provider recovers when its permission is restored, and sends the refused edits", async (t) => {
  const allow = (keys) => admin(HARBOR, `use-db typo typo-token;set-permissions all rwix ${keys}`);
  await admin(HARBOR, "create-db typo typo-token");
  const editor = await load(t, backEnd(t, "typo"), "typo");
  await type(editor, "a");
  await allow("ntoes/*");
  await until(() => editor.errors.length && editor.db.status === "online");
  const reported = editor.errors.length;
  editor.text.insert(1, "b");
  await until(() => editor.errors.length > reported);
  await allow("notes/*");
  const reader = await load(t, backEnd(t, "typo"), "typo");
  await until(() => editor.provider.synced && reader.text.toString() === "ab");
  assert.deepEqual(new Set(editor.errors.map(({ kind }) => kind)), new Set(["forbidden"]));
});

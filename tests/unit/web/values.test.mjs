// Comparing, merging and decoding JSON values, and how often a large value is processed.
import assert from "node:assert/strict";
import { test } from "node:test";
import { cloneOf, decode, isSameJson, merged, rounded } from "../../../nuntwist/web/values.js";
import { changesOf, ScriptedNode, settle } from "./scripted_node.mjs";

const TEXTS = [
  ...["null", "0", '"0"', "false", "[]", "{}", "[0]", "[0,0]", "[null]", '{"0":0}', '{"length":0}'],
  ...['{"a":null}', '{"a":1}', '{"a":1,"b":2}', '{"b":2,"a":1}', '{"a":{"b":[1]}}', '{"a":{}}'],
  ...['{"a":{"b":[2]}}', '{"a":{"b":null}}', '{"__proto__":{"a":1}}', '{"toString":{"a":null}}'],
];
const PAIRS = TEXTS.flatMap((left) => TEXTS.map((right) => [left, right]));

test("two values are the same if their texts are", () => {
  for (const [left, right] of PAIRS) {
    const isSame = isSameJson(JSON.parse(left), JSON.parse(right));
    assert.equal(isSame, left === right, `${left} ${right}`);
  }
  assert.equal(isSameJson(undefined, null), false);
});

test("a clone has the same text, and shares no object", () => {
  for (const text of TEXTS) assert.equal(JSON.stringify(cloneOf(JSON.parse(text))), text);
  const value = { a: [{ b: 1 }] };
  assert.notEqual(cloneOf(value).a[0], value.a[0]);
});

test("a field that a script has added to the prototype is no part of a value", (t) => {
  Object.prototype.added = {};
  t.after(() => delete Object.prototype.added);
  assert.ok(isSameJson({ a: 1 }, { a: 1 }));
  assert.deepEqual(Object.keys(cloneOf({ a: 1 })), ["a"]);
});

/** The algorithm of RFC 7396, section 2. */
function patched(value, patch) {
  const isObject = (given) => given && typeof given === "object" && !Array.isArray(given);
  if (!isObject(patch)) return patch;
  const fields = new Map(isObject(value) ? Object.entries(value) : []);
  for (const [name, field] of Object.entries(patch)) {
    if (field === null) fields.delete(name);
    else fields.set(name, patched(fields.get(name), field));
  }
  return Object.fromEntries(fields);
}

test("a merge follows RFC 7396, changes no argument, and copies nothing when it is repeated", () => {
  for (const texts of PAIRS) {
    const [value, patch] = texts.map((text) => JSON.parse(text));
    const result = merged(value, patch);
    assert.equal(JSON.stringify(result), JSON.stringify(patched(value, patch)), `${texts}`);
    assert.deepEqual([JSON.stringify(value), JSON.stringify(patch)], texts);
    const stored = cloneOf(result);
    assert.equal(merged(stored, patch), stored, `${texts}`);
  }
});

test("a message is parsed a second time only if it has a rounded number", (t) => {
  const parse = t.mock.method(JSON, "parse");
  const isRounded = (number) => rounded.has(decode(`{"result":{"value":[${number}]}}`).result);
  assert.deepEqual([isRounded("0.30000000000000004"), parse.mock.callCount()], [false, 1]);
  assert.deepEqual([isRounded("9007199254740993"), parse.mock.callCount()], [true, 3]);
});

test("a merge into a watched value never stringifies that value, and is shown once", async (t) => {
  const node = await ScriptedNode.online(t);
  const steps = [];
  node.db.watch("document", ({ step }) => steps.push(step));
  await node.load({ document: { step: 0, items: [{ text: "large" }] } });
  const changes = changesOf({ document: { step: 1, items: [{ text: "large" }] } });
  const data = JSON.stringify({ method: "changes", params: { position: "1-1000-0", changes } });
  const stringify = t.mock.method(JSON, "stringify");
  const write = node.db.merge("document", { step: 1 });
  await settle();
  node.sockets.at(-1).onmessage({ data });
  await node.respond({ version: "1" });
  await write;
  assert.deepEqual(stringify.mock.calls.filter(({ result }) => result.includes("large")), []);
  assert.deepEqual(steps, [0, 1]);
});

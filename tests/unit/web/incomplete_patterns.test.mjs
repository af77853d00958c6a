// A pattern without its final `*`, and a prefix without a separator, are refused even offline.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { ScriptedNode } from "./scripted_node.mjs";

const TABLE = new URL("../../support/inputs/incomplete_patterns.json", import.meta.url);
const ignore = () => {};

/** Assert that a call fails as `invalid`, with a message that contains a text. */
const refuses = (call, text) =>
  assert.rejects(
    async () => call(),
    ({ kind, message }) => kind === "invalid" && message.includes(text),
  );

test("the error shows the same pattern as the node's", async (t) => {
  const { db } = new ScriptedNode(t);
  for (const [typed, meant] of Object.entries(JSON.parse(readFileSync(TABLE, "utf8")))) {
    const advice = `must end in *, as in "${meant}"`;
    await refuses(() => db.query(typed), advice);
    await refuses(() => db.count(typed), advice);
    await refuses(() => db.removeMatching(typed), advice);
    await refuses(() => db.watch(typed, { last: 5 }, ignore), advice);
    await refuses(() => db.watch(typed, { count: true }, ignore), advice);
  }
  assert.equal(db.pending, 0);
});

test("a watch without the options of a query takes one key", (t) => {
  const { db } = new ScriptedNode(t);
  db.watch("posts", ignore);
  db.watch("posts", { where: {}, limit: undefined }, ignore);
});

test("a prefix must not end in a letter or a digit", async (t) => {
  const { db } = new ScriptedNode(t);
  for (const prefix of ["posts", "rooms/1", "café", "cafe\u0301", "记事"]) {
    await refuses(() => db.add(prefix, 1), `write "${prefix}/"`);
    await refuses(() => db.newKey(prefix), `write "${prefix}/"`);
  }
  assert.equal(db.pending, 0);
  for (const prefix of ["", "posts/", "post:", "post-", "post_", "post·"]) {
    assert.ok(db.newKey(prefix).startsWith(prefix));
  }
});

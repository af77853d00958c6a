// A new kind of write needs only a row in the table of kinds.
import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";
import { WRITE_KINDS } from "../../../nuntwist/web/write_kinds.js";
import { ScriptedNode, settle } from "./scripted_node.mjs";

beforeEach((t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  WRITE_KINDS.set("append", {
    argument: "value",
    accumulates: true,
    showsValue: true,
    apply: (before = "", { value }) => before + value,
  });
});

const append = (value, options) => ({ op: "append", key: "text", value, ...options });

test("an accumulating write is shown once, although its notification precedes its response", async (t) => {
  const node = await ScriptedNode.online(t);
  const shown = [];
  node.db.watch("text", (value) => shown.push(value));
  await node.load({ text: "a" });
  for (const [added, stored] of Object.entries({ b: "ab", c: "abc" })) {
    node.db.transaction([append(added)]);
    await settle();
    await node.change({ text: stored });
    await node.respond({ versions: ["1"], values: [stored] });
  }
  assert.deepEqual(shown, ["a", "ab", "abc"]);
});

test("an ephemeral key is restored with the value that the response has shown", async (t) => {
  const node = await ScriptedNode.online(t);
  node.db.transaction([append("b", { ephemeral: true })]);
  await settle();
  await node.respond({ versions: ["1"], values: ["ab"] });
  await node.reconnect(t);
  await node.respond({ user: null, time: 0 });
  assert.equal(node.requests.find(({ params }) => params.renew).params.value, "ab");
});

// An exception in any method of the client's bookkeeping is logged, and loses no response.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Cache } from "../../../nuntwist/web/cache.js";
import { Outbox } from "../../../nuntwist/web/outbox.js";
import { Pending } from "../../../nuntwist/web/pending.js";
import { EphemeralKeys } from "../../../nuntwist/web/presence.js";
import { SubscriptionState } from "../../../nuntwist/web/state.js";
import { PatternView } from "../../../nuntwist/web/views.js";
import { ScriptedNode, settle } from "./scripted_node.mjs";

// With this, the client has a cache, although it can store nothing.
globalThis.indexedDB = {
  open() {
    throw new Error("there is no storage");
  },
};

/** Respond to all requests. A change precedes the response to each write. */
async function respondToAll(node) {
  await settle();
  while (node.requests.length) {
    const [{ method, id }] = node.requests;
    if (method === "login") await node.respond({ user: null, time: 0 });
    else if (method === "watch") await node.load({ "k/1": 0 });
    else await node.change({ "k/1": id }).then(() => node.respond({ value: 7, version: "v" }));
  }
}

/** Make a method throw once `isBroken` is set; `count` says how often it has. */
function plant(t, Part, name) {
  const method = Part.prototype[name];
  const fault = { error: new Error("planted"), isBroken: false, count: 0 };
  t.mock.method(Part.prototype, name, function (...args) {
    if (!fault.isBroken) return method.apply(this, args);
    fault.count++;
    throw fault.error;
  });
  return fault;
}

for (const Part of [Cache, EphemeralKeys, Outbox, PatternView, Pending, SubscriptionState]) {
  for (const [name, { value }] of Object.entries(Object.getOwnPropertyDescriptors(Part.prototype))) {
    if (!value || name === "constructor") continue;
    test(`${Part.name}.${name} may throw`, async (t) => {
      t.mock.timers.enable({ apis: ["setTimeout"] });
      t.mock.method(console, "warn", () => {});
      const log = t.mock.method(console, "error", () => {});
      const fault = plant(t, Part, name);
      const node = new ScriptedNode(t, { persist: true, outbox: false });
      const { db } = node;
      await node.open();
      db.watch("k/*", () => {});
      db.set("k/online", 1, { ephemeral: true });
      await respondToAll(node);

      // Without the outbox's consent, a write must not be sent, because it could run twice.
      const needsSending = name === "maySend";
      for (const reconnects of needsSending ? [false] : [false, true]) {
        const results = [];
        fault.isBroken = !needsSending;
        for (const call of [db.call("pay"), db.increment("k/1"), db.get("k/1")]) {
          call.then((result) => results.push(result));
        }
        fault.isBroken = true;
        if (reconnects) await node.reconnect(t);
        await respondToAll(node);
        assert.deepEqual(results, [7, 7, 7]);
      }
      const logged = log.mock.calls.filter((call) => call.arguments[1] === fault.error);
      assert.equal(logged.length, fault.count);
      if (["record", "commit", "drop", "changed"].includes(name)) assert.ok(fault.count);
      fault.isBroken = false;
    });
  }
}

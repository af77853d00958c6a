// The browser asks before a page is left while, and only while, a write waits that cannot be stored.
import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { beforeEach, test } from "node:test";
import { REMOVE, TRACK_WRITE } from "../../../nuntwist/web/values.js";
import { ScriptedNode, settle } from "./scripted_node.mjs";

let page;
beforeEach(() => {
  page = new EventTarget();
  globalThis.addEventListener = page.addEventListener.bind(page);
  globalThis.removeEventListener = page.removeEventListener.bind(page);
});

function asks() {
  const isCancelled = !page.dispatchEvent(new Event("beforeunload", { cancelable: true }));
  // Even an idle listener keeps a page out of the back/forward cache of some browsers.
  assert.equal(getEventListeners(page, "beforeunload").length > 0, isCancelled);
  return isCancelled;
}
const ignore = (write) => void write.catch(() => {});
const never = () => new Promise(() => {});

const UNSTORABLE = {
  update: (db) => db.update("a", () => 1),
  removeMatching: (db) => db.removeMatching("a/*"),
  "a plugin's command": (db) => db.call("append", "a", 1),
};
for (const [name, write] of Object.entries(UNSTORABLE)) {
  test(`${name} asks until it has failed`, async (t) => {
    const node = await ScriptedNode.online(t);
    assert.equal(asks(), false);
    ignore(write(node.db));
    assert.equal(asks(), true);
    await settle();
    await node.refuse("invalid");
    assert.equal(asks(), false);
  });
}

test("a removal asks until its last transaction is done", async (t) => {
  const node = await ScriptedNode.online(t);
  node.db.removeMatching("a/*");
  await settle();
  await node.respond({ removed: 1000, more: true });
  assert.equal(asks(), true);
  await node.respond({ removed: 1, more: false });
  assert.equal(asks(), false);
});

test("stored and ephemeral writes never ask", async (t) => {
  const node = await ScriptedNode.online(t);
  const { db } = node;
  db.set("owned", 1, { ephemeral: true });
  await settle();
  await node.respond({ version: "1" });
  ignore(db.set("claimed", 1, { ephemeral: true }));
  ignore(db.update("owned", () => 2));
  ignore(db.update("claimed", () => 2));
  ignore(db.update("new", () => 1, { ephemeral: true }));
  ignore(db.set("lasting", 1));
  ignore(db.call("roll", {}));
  ignore(db.publish("typing", true));
  assert.equal(asks(), false);
  ignore(db.set("owned", 3));
  ignore(db.update("owned", () => 4));
  assert.equal(asks(), true);
});

test("a key that an update has removed is no longer ephemeral", async (t) => {
  const node = await ScriptedNode.online(t);
  node.db.set("seat", 1, { ephemeral: true });
  node.db.update("seat", () => REMOVE);
  await settle();
  for (const result of [{ version: "1" }, { value: 1, version: "1" }, {}]) await node.respond(result);
  assert.equal(asks(), false);
  ignore(node.db.update("seat", () => 2));
  assert.equal(asks(), true);
});

for (const end of ["close", "signOut"]) {
  test(`${end} ends the question, even if a write never settles`, async (t) => {
    const { db } = await ScriptedNode.online(t);
    ignore(db.update("a", () => 1));
    db[TRACK_WRITE](never());
    db[end]();
    assert.equal(asks(), false);
    await settle();
    assert.equal(asks(), false);
  });
}

test("each client asks for its own writes", async (t) => {
  const [first, second] = [await ScriptedNode.online(t), await ScriptedNode.online(t)];
  for (const { db } of [first, second]) ignore(db.removeMatching("a/*"));
  first.db.close();
  await settle();
  assert.equal(asks(), true);
  await second.respond({ removed: 0, more: false });
  assert.equal(asks(), false);
});

// The JavaScript client in a host that has only the globals of React Native, against a real node.
// tests/integration/javascript/test_module.py starts the node and runs this file with Node.js.
import assert from "node:assert/strict";
import { randomFillSync } from "node:crypto";
import { afterEach, test } from "node:test";
import { runInNewContext } from "node:vm";

const url = process.env.NUNTWIST_URL;
// React Native runs a script, in which there is no `import.meta`.
const script = (await (await fetch(`${url}nuntwist.js`)).text())
  .replaceAll("import.meta.url", "undefined")
  .replace(/\bexport\b(\{.*?\})?/g, "");
const warnings = [];
const pages = [];

/** An AbortController whose signal lacks `reason` and `throwIfAborted`, as in React Native. */
class OldAbortController {
  signal = new EventTarget();
  abort() {
    this.signal.aborted = true;
    this.signal.dispatchEvent(new Event("abort"));
  }
}
/** A URL class that appends a slash, as in older versions of React Native. */
class SlashURL extends URL {
  get href() {
    return super.href.replace(/\/?$/, "/");
  }
}
const globals = {
  AbortController: OldAbortController,
  URL: SlashURL,
  console: { ...console, warn: (text) => warnings.push(text) },
  TextEncoder,
  atob,
  clearTimeout,
  performance,
  queueMicrotask,
  setTimeout,
};

/** Simulate a new launch of the application, and return its `connect`. */
const launch = (replaced) => {
  const connect = runInNewContext(`${script};connect`, { ...globals, ...replaced });
  return (settings) => {
    pages.push(connect({ url, database: "site", WebSocket, getRandomValues: randomFillSync, ...settings }));
    return pages.at(-1);
  };
};
const userOf = async (page) => {
  await page.ready;
  return page.user;
};

class AsyncStorage {
  #items = new Map();
  async getItem(name) {
    await new Promise(setImmediate);
    return this.#items.get(name) ?? null;
  }
  async setItem(name, text) {
    // The secure stores of phones refuse other names.
    assert.match(name, /^[\w.-]+$/);
    await new Promise(setImmediate);
    this.#items.set(name, text);
  }
}

afterEach(() => pages.splice(0).forEach((page) => page.close()));

test("a missing global or an invalid setting causes an error that names the remedy", () => {
  const refuses = (settings, message, replaced) =>
    assert.throws(() => launch(replaced)(settings), { kind: "invalid", message });
  refuses({ WebSocket: undefined }, /pass "WebSocket"/);
  refuses({ getRandomValues: undefined }, /pass "getRandomValues"/);
  refuses({ getRandomValues: () => new Uint8Array(16).fill(1) }, /must fill its argument/);
  refuses({ storage: new Map() }, /getItem and setItem/);
  refuses({ WebSocket: {} }, /must be of type function/);
  refuses({ url: undefined }, /"url"/);
  for (const name of ["AbortController", "TextEncoder", "URL", "atob", "performance", "queueMicrotask"]) {
    refuses({}, new RegExp(`no ${name}: import a polyfill`), { [name]: undefined });
  }
});

test("writes, watches, messages and signals need no other global", async () => {
  const settings = { database: "board", token: "board-token" };
  const page = launch()(settings);
  const controller = new OldAbortController();
  const { signal } = controller;
  const heard = new Promise((resolve) => page.listen("news", (_key, value) => resolve(value)));
  const key = await page.add("é/", { list: [1] }, { signal });
  await new Promise((resolve) => page.watch("é/*", { last: 5 }, resolve));
  await page.update(key, ({ list }) => ({ list: [...list, 2] }), { signal });
  await page.increment("here", 1, { ephemeral: true });
  const value = await new Promise((resolve) => page.watch(key, resolve));
  assert.equal(JSON.stringify(value), '{"list":[1,2]}');
  const sender = launch()(settings);
  await sender.get(key);
  await sender.publish("news", "hello");
  assert.equal(await heard, "hello");
  const start = () => [page.set("a", 1, { signal }), page.update("b", () => 1, { signal })];
  const early = start();
  controller.abort();
  await Promise.all([...early, ...start()].map((call) => assert.rejects(call, { name: "AbortError" })));
});

test("an asynchronous store keeps one user until that user is forgotten", async () => {
  const storage = new AsyncStorage();
  const connect = launch();
  const [user, twin] = await Promise.all([connect({ storage }), connect({ storage })].map(userOf));
  assert.match(user, /^anon:/);
  assert.equal(twin, user);
  const unreachable = "http://127.0.0.1:1";
  const page = launch()({ storage, url: [url, unreachable] });
  await page.signOut();
  assert.equal(page.user, user);
  await page.signOut({ forget: true });
  assert.notEqual(page.user, user);
  assert.equal(await userOf(launch()({ storage })), page.user);
  assert.equal(await userOf(launch()({ storage, url: unreachable })), page.user);
});

test("a server that shares no address does not get the user", async () => {
  const storage = new AsyncStorage();
  const user = await userOf(launch()({ storage }));
  assert.notEqual(await userOf(launch()({ storage, url: url.replace("127.0.0.1", "localhost") })), user);
});

test("a store that cannot be read is reported once, and keeps its user", async () => {
  const storage = new AsyncStorage();
  const user = await userOf(launch()({ storage }));
  const locked = { getItem: () => Promise.reject(new Error("locked")), setItem: storage.setItem.bind(storage) };
  assert.notEqual(await userOf(launch()({ storage: locked })), user);
  assert.deepEqual(warnings, ['nuntwist: "storage" has failed:']);
  assert.equal(await userOf(launch()({ storage })), user);
});

test("a script that reaches no node is warned once", async () => {
  const logged = [];
  const connect = launch({ process, console: { ...console, warn: (text) => logged.push(text) } });
  await new Promise((resolve) => {
    let attempts = 0;
    class RefusedSocket {
      constructor() {
        if (++attempts === 3) resolve();
        else setTimeout(() => this.onerror());
      }
      close() {}
    }
    connect({ url: "http://ann:secret@localhost:1", WebSocket: RefusedSocket });
  });
  assert.equal(logged.length, 1);
  assert.match(logged[0], /cannot reach ws:..localhost:1.*HTTP port/);
});

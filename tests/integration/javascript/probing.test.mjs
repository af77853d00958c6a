// The HTTP probe that the client sends before it opens a WebSocket, with a fake network and clock.
import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "../../../nuntwist/web/nuntwist.js";

Math.random = () => 0.5;

/** Connect to nodes whose WebSockets all fail. `page.respond` returns the response to a probe. */
function outage(t, respond, { userAgent = "Firefox/140.0", url = "https://a/prefix" } = {}) {
  const page = { respond, dialled: [], probed: [] };
  let now = 0;
  t.mock.timers.enable({ apis: ["setTimeout"] });
  t.mock.method(performance, "now", () => now);
  Object.defineProperty(globalThis, "navigator", { value: { userAgent }, configurable: true });
  globalThis.fetch = async (address) => {
    page.probed.push(address);
    return page.respond();
  };
  globalThis.WebSocket = class {
    constructor(address) {
      page.dialled.push(new URL(address).host);
      queueMicrotask(() => this.onclose());
    }
    close() {}
  };
  /** Advance the clock, and return the hosts to which WebSockets were opened meanwhile. */
  page.wait = async (seconds) => {
    page.dialled = [];
    for (const end = now + seconds * 1000; now < end; now += 250) {
      t.mock.timers.tick(250);
      await new Promise(setImmediate);
    }
    return page.dialled;
  };
  page.db = connect({ url, database: "board" });
  t.after(() => page.db.close());
  return page;
}

const blocked = () => Promise.reject(new TypeError("NetworkError"));

for (const [name, respond] of Object.entries({ node: blocked, proxy: () => ({ status: 502 }) })) {
  test(`few WebSockets are tried while the ${name} fails, and one follows a successful probe`, async (t) => {
    const page = outage(t, respond);
    assert.ok((await page.wait(180)).length <= 8);
    assert.equal(page.probed[0], "https://a/prefix/nuntwist.js");
    page.respond = () => ({ status: 200 });
    assert.deepEqual(await page.wait(8), ["a"]);
  });
}

test("a WebSocket is tried to each node even if all probes are blocked", async (t) => {
  const page = outage(t, blocked, { url: ["http://a", "http://b"] });
  await page.wait(1000);
  assert.deepEqual(new Set(await page.wait(90)), new Set(["a", "b"]));
});

test("a probe that succeeds after close opens nothing", async (t) => {
  let succeed;
  const page = outage(t, () => new Promise((resolve) => (succeed = resolve)));
  await page.wait(1);
  page.db.close();
  succeed({ status: 200 });
  assert.deepEqual(await page.wait(100), []);
});

test("browsers other than Firefox send no probe", async (t) => {
  const page = outage(t, blocked, { userAgent: "Chrome/140.0" });
  assert.ok((await page.wait(180)).length > 20);
  assert.deepEqual(page.probed, []);
});

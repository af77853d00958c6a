// The HTTP probes with which the client chooses a node, with a fake network and clock.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Accounts } from "../../../nuntwist/web/accounts.js";
import { BalancerWatchdog } from "../../../nuntwist/web/health.js";
import { connect } from "../../../nuntwist/web/nuntwist.js";

Math.random = () => 0.5;

/** Connect to nodes whose WebSockets all fail. `page.respond` returns the response to a probe. */
function outage(t, respond, { userAgent = "Firefox/140.0", url = "https://a/prefix", onLine, getToken } = {}) {
  const page = { respond, dialled: [], probed: [] };
  let now = 0;
  t.mock.timers.enable({ apis: ["setTimeout"] });
  t.mock.method(performance, "now", () => now);
  t.mock.method(Date, "now", () => 1e12 + now);
  Object.defineProperty(globalThis, "navigator", { value: { userAgent, onLine }, configurable: true });
  globalThis.fetch = async (address, options) => {
    page.probed.push(address);
    return page.respond(options);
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
  page.db = connect({ url, database: "board", getToken });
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

test("the page learns each new problem once, and that it has ended", async (t) => {
  const page = outage(t, blocked, { userAgent: "Chrome/140.0" });
  const problems = [];
  const statuses = [];
  page.db.onproblem = (problem) => problems.push(problem);
  page.db.onstatus = (status) => statuses.push(status);
  t.mock.method(console, "error", () => {});
  const refusal = (kind) => ({ error: { message: kind, data: { kind, retry_after_ms: 3.6e6 } } });
  const success = { result: { user: null, time: 0 } };
  for (const response of [null, refusal("rate_limited"), refusal("internal"), success]) {
    globalThis.WebSocket = class {
      constructor() {
        // Firefox may report the close frame of a full node without an open event.
        queueMicrotask(() => (response ? this.onopen() : this.onclose({ code: 4013 })));
      }
      send(text) {
        this.onmessage({ data: JSON.stringify({ id: JSON.parse(text).id, ...response }) });
      }
      close() {}
    };
    await page.wait(30);
  }
  assert.deepEqual(problems, ["unreachable", "busy", "rate_limited", "login_refused", undefined]);
  assert.deepEqual(statuses, ["offline", "online"]);
});

test("a page that a full node keeps refusing waits up to a minute, and sends no checks", async (t) => {
  const page = outage(t, blocked, { userAgent: "Chrome/140.0" });
  t.mock.method(Math, "random", () => 0.5);
  let attempts = 0;
  globalThis.WebSocket = class {
    constructor() {
      attempts++;
      setTimeout(() => this.onclose({ code: 4013 }), 10_000);
    }
    close() {}
  };
  await page.wait(50);
  attempts = 0;
  page.probed = [];
  await page.wait(120);
  assert.equal(attempts, 3);
  assert.deepEqual(page.probed, []);
});

/** Begin an upload to the node `a`, which ignores chunks. If frozen, it ignores health checks too. */
async function stalledUpload(t, isFrozen) {
  const page = outage(t, blocked, { userAgent: "Chrome/140.0", url: "http://b, http://a" });
  globalThis.WebSocket = class {
    constructor() {
      queueMicrotask(() => this.onopen());
    }
    send(text) {
      const result = { user: null, time: 0, url: "/file?ticket", chunk_bytes: 9, version: "1" };
      this.onmessage({ data: JSON.stringify({ id: JSON.parse(text).id, result }) });
    }
    close() {}
  };
  globalThis.fetch = async (address, { method, signal }) => {
    page.probed.push(address);
    if (address.startsWith("http://a") && (isFrozen || method === "PUT")) {
      await new Promise((_, reject) => signal.addEventListener("abort", reject));
    }
    return { ok: true, status: 200, json: async () => ({ offset: 1, receipt: "r" }) };
  };
  await page.wait(1);
  page.db.upload("photo", new Blob(["a"])).then(
    (version) => (page.outcome = version),
    (error) => (page.outcome = error.kind),
  );
  return page;
}

test("an upload leaves a frozen node, although no other request waits", async (t) => {
  const page = await stalledUpload(t, true);
  await page.wait(10);
  assert.equal(page.outcome, "1");
  page.probed = [];
  await page.wait(20);
  assert.deepEqual(page.probed, []);
});

test("an upload waits for a slow node, until the database is closed", async (t) => {
  const page = await stalledUpload(t, false);
  await page.wait(30);
  assert.equal(page.outcome, undefined);
  page.db.close();
  await page.wait(1);
  assert.equal(page.outcome, "closed");
});

test("a token that fails together with its node is fetched rarely, but right after the restart", async (t) => {
  const getToken = t.mock.fn(blocked);
  const page = outage(t, blocked, { userAgent: "Chrome/140.0", getToken });
  assert.deepEqual(await page.wait(40), []);
  assert.equal(page.db.problem, "unreachable");
  assert.ok(getToken.mock.callCount() <= 7);
  getToken.mock.mockImplementation(() => "token");
  page.respond = () => ({ status: 200 });
  assert.ok((await page.wait(1)).length);
});

test("a token that fails while the node is up has the long back-off", async (t) => {
  t.mock.method(console, "error", () => {});
  const getToken = t.mock.fn(blocked);
  const page = outage(t, () => ({ status: 200 }), { getToken });
  assert.deepEqual(await page.wait(40), []);
  assert.equal(page.db.problem, "no_token");
  assert.ok(getToken.mock.callCount() <= 12);
});

test("a page without a network is offline at once, although its token hangs", async (t) => {
  const page = outage(t, blocked, { onLine: false, getToken: () => new Promise(() => {}) });
  await page.wait(0.25);
  assert.deepEqual([page.db.status, page.db.problem], ["offline", "unreachable"]);
});

/** Return a page with `accounts`, which has a token that lasts five minutes. */
async function pageWithToken(t) {
  const page = outage(t, blocked, { userAgent: "Chrome/140.0" });
  const browser = {
    location: { hostname: "127.0.0.1" },
    localStorage: { getItem: () => null, setItem() {}, removeItem() {} },
    addEventListener() {},
    BroadcastChannel: class {
      postMessage() {}
    },
  };
  for (const [name, value] of Object.entries(browser)) {
    Object.defineProperty(globalThis, name, { value, configurable: true });
    t.after(() => delete globalThis[name]);
  }
  const accounts = new Accounts({ url: "http://a", database: "board", outbox: false });
  t.after(() => accounts.db.close());
  const grant = { token: "old", user: "ann", expires_in: 300 };
  page.respond = () => ({ ok: true, json: async () => grant });
  await accounts.getToken();
  return { page, accounts };
}

for (const [state, seconds] of [
  [{ status: "online" }, 150],
  [{ status: "offline" }, 270],
  [{ problem: "login_refused" }, 30],
]) {
  test(`accounts reuse a token for ${seconds} s when ${Object.values(state)}`, async (t) => {
    const { page, accounts } = await pageWithToken(t);
    accounts.db.close();
    Object.assign(accounts.db, state);
    await page.wait(seconds);
    await accounts.getToken();
    assert.equal(page.probed.length, 1);
    await page.wait(1);
    await Promise.all([accounts.getToken(), accounts.getToken()]);
    assert.equal(page.probed.length, 2);
  });
}

test("a reconnect uses a valid token of the accounts server while its renewal hangs", async (t) => {
  const { page, accounts } = await pageWithToken(t);
  page.respond = () => new Promise(() => {});
  await page.wait(280);
  const tokens = [];
  accounts.getToken().then((token) => tokens.push(token));
  await page.wait(3);
  assert.deepEqual(tokens, ["old"]);
});

test("a page that is online gets its valid token while the renewal hangs", async (t) => {
  const { page, accounts } = await pageWithToken(t);
  accounts.db.close();
  accounts.db.status = "online";
  page.respond = () => new Promise(() => {});
  await page.wait(160);
  assert.equal(await Promise.race([accounts.getToken(), page.wait(3)]), "old");
});

test("a full node that refuses the request for a token is busy", async (t) => {
  const { page, accounts } = await pageWithToken(t);
  page.respond = () => ({ status: 429, json: blocked });
  await page.wait(340);
  assert.equal(accounts.db.problem, "busy");
});

test("a token is fetched every 15 s if the probes are blocked", async (t) => {
  t.mock.method(console, "error", () => {});
  const getToken = t.mock.fn(blocked);
  const page = outage(t, blocked, { userAgent: "Chrome/140.0", getToken });
  await page.wait(75);
  getToken.mock.mockImplementation(() => "token");
  assert.ok((await page.wait(17)).length);
});

test("a WebSocket that the browser forbids is reported after the token", async (t) => {
  const logged = t.mock.method(console, "error", () => {});
  const page = outage(t, blocked, { getToken: () => "token" });
  globalThis.WebSocket = function () {
    throw new Error("insecure");
  };
  await page.wait(5);
  assert.equal(page.db.problem, "unreachable");
  assert.match(`${logged.mock.calls[0].arguments}`, /insecure/);
});

test("a renewal presents its token, unless that has expired", async (t) => {
  const { page, accounts } = await pageWithToken(t);
  accounts.db.close();
  const respond = t.mock.method(page, "respond");
  for (const seconds of [280, 301]) {
    await page.wait(seconds);
    await accounts.getToken();
  }
  const bodies = respond.mock.calls.map((call) => `${call.arguments[0].body}`);
  assert.deepEqual(bodies, ["token=old", ""]);
});

for (const [problem, outcome] of Object.entries({
  busy: () => ({ status: 503, json: async () => ({ error: "busy", retry_after_ms: 60_000 }) }),
  unreachable: () => Promise.reject(new DOMException("late", "TimeoutError")),
})) {
  test(`a page that waits for a token asks rarely, and sends no probe: ${problem}`, async (t) => {
    const { page, accounts } = await pageWithToken(t);
    page.respond = () => new Promise((resolve) => setTimeout(resolve, 15_000)).then(outcome);
    await page.wait(330);
    page.probed = [];
    await page.wait(165);
    assert.deepEqual(page.probed, ["/accounts/token", "/accounts/token"]);
    assert.equal(accounts.db.problem, problem);
  });
}

test("a load balancer is checked later after a token has waited in its queue", async (t) => {
  const slowToken = () => new Promise((resolve) => setTimeout(resolve, 10_000, "token"));
  const page = outage(t, blocked, { getToken: Object.assign(slowToken, { nuntwistHooks: { isCurrent() {} } }) });
  globalThis.WebSocket = class {
    close() {}
  };
  await page.wait(30);
  assert.deepEqual(page.probed, []);
  await page.wait(5);
  assert.equal(page.probed[0], "https://a/prefix/readyz");
});

test("a load balancer that responds to no check in time gets none for a minute", async (t) => {
  const late = () => new Promise((resolve) => setTimeout(resolve, 5000)).then(blocked);
  const page = outage(t, late, { userAgent: "Chrome/140.0" });
  globalThis.WebSocket = class {
    close() {}
  };
  await page.wait(10);
  page.probed = [];
  await page.wait(55);
  assert.deepEqual(page.probed, []);
  await page.wait(20);
  assert.ok(page.probed.length);
});

test("only the first check of a load balancer has the sticky cookie", (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  globalThis.fetch = t.mock.fn(blocked);
  const watchdog = new BalancerWatchdog("wss://a/v1/ws", t.mock.fn(), t.mock.fn());
  watchdog.start();
  for (let check = 0; check < 3; check++) t.mock.timers.tick(3000);
  watchdog.stop();
  const sent = fetch.mock.calls.map((call) => call.arguments[1].credentials);
  assert.deepEqual(sent.slice(0, 3), ["same-origin", "omit", "omit"]);
});

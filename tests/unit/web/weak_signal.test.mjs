// A page whose browser believes that it is online, while nothing responds. The network, the browser
// and the clock are fakes.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Accounts } from "../../../nuntwist/web/accounts.js";
import { connect } from "../../../nuntwist/web/nuntwist.js";

Math.random = () => 0.5;
const STEP_MS = 50;
const SETTINGS = { url: "https://a", database: "notes" };

/** The Web Locks of a browser, for a single name. */
class Locks {
  steals = 0;
  /** The first request holds the lock. */
  #queue = [];

  request(_name, { signal, steal }, call) {
    const request = { ...Promise.withResolvers(), call };
    const drop = (dropped) => {
      this.#queue.splice(this.#queue.indexOf(dropped), 1);
      dropped.reject(new DOMException("", "AbortError"));
    };
    signal?.addEventListener("abort", () => this.#queue.indexOf(request) > 0 && drop(request));
    if (steal) {
      this.steals++;
      if (this.#queue.length) drop(this.#queue[0]);
      this.#queue.unshift(request);
    } else this.#queue.push(request);
    if (this.#queue[0] === request) this.#grant(request);
    return request.promise;
  }

  async #grant(request) {
    await Promise.resolve().then(request.call).then(request.resolve, request.reject);
    if (this.#queue[0] !== request) return;
    this.#queue.shift();
    if (this.#queue.length) this.#grant(this.#queue[0]);
  }
}

/** A browser with a node behind it. A request that begins while `isSilent` never gets a response. */
class Browser {
  isSilent = false;
  /** The milliseconds that each kind of request takes. */
  delays = { check: 100, token: 100, socket: 100 };
  /** Replaces the response to each request for a token, if set. */
  tokenResponse;
  grant = { user: "guest", guest: true, marks_changes: true };
  counts = { check: 0, token: 0, abortedToken: 0, socket: 0 };
  writes = [];
  routes = [];
  channels = [];
  sockets = [];
  document = { visibilityState: "visible", cookie: "" };
  now = 0;

  constructor(t) {
    this.t = t;
    t.mock.timers.enable({ apis: ["setTimeout", "setInterval"] });
    t.mock.method(performance, "now", () => this.now);
    t.mock.method(Date, "now", () => 1e12 + this.now);
    t.mock.method(console, "warn", () => {});
    this.errors = t.mock.method(console, "error", () => {}).mock;
    const items = new Map();
    const { channels } = this;
    this.events = new EventTarget();
    const globals = {
      isSecureContext: true,
      document: this.document,
      location: { href: "https://a/", pathname: "/" },
      navigator: { userAgent: "Chrome/140.0" },
      localStorage: {
        getItem: (name) => items.get(name) ?? null,
        setItem: (name, text) => items.set(name, text),
        removeItem: (name) => items.delete(name),
      },
      addEventListener: (...listener) => this.events.addEventListener(...listener),
      BroadcastChannel: class {
        constructor(name) {
          this.name = name;
          channels.push(this);
        }
        postMessage(data) {
          if (this.name === "accounts") return;
          for (const other of channels) if (other !== this && other.name === this.name) other.onmessage({ data });
        }
        close() {
          channels.splice(channels.indexOf(this), 1);
        }
      },
      fetch: (address, options) => this.#fetch(address, options),
      WebSocket: this.#socketClass(),
    };
    for (const [name, value] of Object.entries(globals)) {
      Object.defineProperty(globalThis, name, { value, configurable: true });
    }
  }

  async #fetch(address, { signal }) {
    if (address.endsWith("/route")) return this.routes.push(address);
    const kind = address.endsWith("/token") ? "token" : "check";
    if (!address.endsWith("/readyz")) this.counts[kind]++;
    const grant = { ...this.grant, token: this.grant.user, expires_in: 300 };
    await new Promise((resolve, reject) => {
      signal.addEventListener("abort", () => reject(signal.reason));
      if (!this.isSilent) setTimeout(resolve, this.delays[kind]);
    }).catch((error) => {
      if (kind === "token") this.counts.abortedToken++;
      throw error;
    });
    if (kind === "token" && this.tokenResponse) return this.tokenResponse();
    return { ok: true, status: 200, json: async () => grant };
  }

  #socketClass() {
    const { counts, delays, sockets, writes } = this;
    const isSilent = () => this.isSilent;
    return class {
      constructor() {
        counts.socket++;
        sockets.push(this);
        if (!isSilent()) setTimeout(() => this.onopen(), delays.socket);
      }
      send(text) {
        const { id, method, params } = JSON.parse(text);
        if (method === "login") this.user = params.token ?? "anonymous";
        if (method === "set") writes.push(`${this.user}: ${params.value}`);
        if (method === "upload") return void writes.push(`${this.user}: a file`);
        const result = { user: this.user, time: 0, version: "1", position: "1-1-0" };
        queueMicrotask(() => this.onmessage({ data: JSON.stringify({ id, result }) }));
      }
      close() {}
    };
  }

  async wait(seconds) {
    for (const end = this.now + seconds * 1000; this.now < end; ) {
      await new Promise(setImmediate);
      this.now += STEP_MS;
      this.t.mock.timers.tick(STEP_MS);
    }
    await new Promise(setImmediate);
  }

  /** Open a page. Without settings, it uses `Accounts`. */
  open(settings) {
    const accounts = settings ? undefined : new Accounts(SETTINGS);
    const db = accounts?.db ?? connect({ ...SETTINGS, ...settings });
    const page = { accounts, db, isReady: false };
    db.ready.then(() => (page.isReady = true), () => {});
    this.t.after(() => db.close());
    return page;
  }

  /** Visit the site, lose the signal, and open the page again. */
  async revisit(settings, meanwhile = () => {}) {
    const { db } = this.open(settings);
    await this.wait(1);
    assert.equal(db.status, "online");
    db.close();
    for (const kind in this.counts) this.counts[kind] = 0;
    this.isSilent = true;
    meanwhile();
    return this.open(settings);
  }

  signIn(user) {
    this.grant = { ...this.grant, user, guest: false, email: `${user}@a.test` };
    this.document.cookie = `theme=dark; __Host-account-change=${user}1`;
  }
}

const CERTAIN = { "an anonymous user": {}, "a fixed token": { token: "fixed" }, "a guest": undefined };

for (const [name, settings] of Object.entries(CERTAIN)) {
  test(`the page of ${name} is ready after 2 s of silence`, async (t) => {
    const browser = new Browser(t);
    const page = await browser.revisit(settings);
    await browser.wait(1.9);
    assert.equal(page.isReady, false);
    await browser.wait(0.2);
    assert.deepEqual([page.isReady, page.db.status], [true, "connecting"]);
  });

  for (const silence of [4, 11, 19, 23, 37, 100]) {
    test(`the page of ${name} is online within 4 s after a silence of ${silence} s`, async (t) => {
      const browser = new Browser(t);
      const { db } = await browser.revisit(settings);
      await browser.wait(silence);
      browser.isSilent = false;
      await browser.wait(4);
      assert.equal(db.status, "online");
      const { check } = browser.counts;
      await browser.wait(10);
      assert.equal(browser.counts.check, check);
    });
  }
}

test("a signed-in page shows its account while the network is silent", async (t) => {
  const browser = new Browser(t);
  browser.signIn("ann");
  const { accounts, db } = await browser.revisit();
  await browser.wait(2.1);
  assert.deepEqual([accounts.state.status, accounts.email, db.user], ["signed-in", "ann@a.test", "ann"]);
});

test("a first visit is not ready before the login", async (t) => {
  const browser = new Browser(t);
  browser.isSilent = true;
  const pages = [browser.open({}), browser.open()];
  await browser.wait(60);
  assert.deepEqual(pages.map((page) => page.isReady), [false, false]);
});

test("the application's own getToken is ready only when the client is offline", async (t) => {
  const browser = new Browser(t);
  const page = await browser.revisit({ getToken: () => "own" });
  await browser.wait(30);
  assert.equal(page.isReady, false);
  await browser.wait(6);
  assert.equal(page.isReady, true);
});

test("an accounts server that sets no cookie is ready only when the client is offline", async (t) => {
  const browser = new Browser(t);
  delete browser.grant.marks_changes;
  const page = await browser.revisit();
  await browser.wait(19);
  assert.equal(page.isReady, false);
  await browser.wait(2);
  assert.equal(page.isReady, true);
});

const FAILURES = {
  hangs: () => {},
  fails: (browser) => {
    browser.isSilent = false;
    browser.tokenResponse = () => Promise.reject(new TypeError("NetworkError"));
  },
};

for (const [name, fail] of Object.entries(FAILURES)) {
  test(`nothing is written as the guest if the first token after a sign-in ${name}`, async (t) => {
    const browser = new Browser(t);
    const page = await browser.revisit(undefined, () => {
      browser.signIn("ann");
      fail(browser);
    });
    page.db.set("note", "milk");
    await browser.wait(25);
    assert.deepEqual([page.isReady, page.db.user, page.accounts.state.status], [false, undefined, "loading"]);
    browser.isSilent = false;
    browser.tokenResponse = undefined;
    await browser.wait(16);
    assert.deepEqual([page.isReady, browser.writes], [true, ["ann: milk"]]);
  });
}

test("the guest is not assumed again if the page is reloaded between the token and the login", async (t) => {
  const browser = new Browser(t);
  const { db } = await browser.revisit(undefined, () => {
    browser.signIn("ann");
    browser.isSilent = false;
    browser.delays.socket = 60_000;
  });
  await browser.wait(1);
  db.close();
  browser.isSilent = true;
  const page = browser.open();
  await browser.wait(25);
  assert.deepEqual([page.isReady, page.db.user], [false, undefined]);
});

test("a sign-in while a token is requested does not confirm that token's user", async (t) => {
  const browser = new Browser(t);
  const { db } = browser.open();
  await browser.wait(0.05);
  browser.signIn("ann");
  await browser.wait(1);
  assert.equal(db.user, "guest");
  db.close();
  browser.isSilent = true;
  const page = browser.open();
  await browser.wait(25);
  assert.equal(page.isReady, false);
});

test("a former account is not ready, and its writes are not sent as the next one", async (t) => {
  const browser = new Browser(t);
  browser.signIn("ann");
  const page = await browser.revisit(undefined, () => browser.signIn("ben"));
  const outcome = page.db.set("note", "milk").catch((error) => error.kind);
  await browser.wait(25);
  assert.deepEqual([page.isReady, page.db.user], [false, "ann"]);
  browser.isSilent = false;
  await browser.wait(4);
  assert.deepEqual([page.isReady, page.db.user, await outcome, browser.writes], [true, "ben", "unauthorized", []]);
});

test("fetch and upload wait for the connection, although the page is ready", async (t) => {
  const browser = new Browser(t);
  const { db } = await browser.revisit({});
  const failures = [];
  await browser.wait(3);
  db.fetch("/route").catch((error) => failures.push(error.kind));
  db.upload("photo", new Blob(["a"])).catch((error) => failures.push(error.kind));
  await browser.wait(5);
  assert.deepEqual(failures, []);
  browser.isSilent = false;
  await browser.wait(4);
  assert.deepEqual([browser.routes, browser.writes], [["https://a/route"], ["anonymous: a file"]]);
});

test("fetch and upload fail when the attempt that they wait for does", async (t) => {
  const browser = new Browser(t);
  const { db } = await browser.revisit({});
  const calls = [db.fetch("/route"), db.upload("photo", new Blob(["a"]))];
  const outcomes = Promise.all(calls.map((call) => call.catch((error) => error.kind)));
  await browser.wait(36);
  assert.deepEqual(await outcomes, ["unavailable", "unavailable"]);
});

const SLOW = {
  "a round trip of 2 s": { check: 2000, token: 4000, socket: 8000 },
  "a round trip of 2 s and new connections": { check: 4000, token: 8000, socket: 8000 },
  "a token after 18 s": { check: 100, token: 18_000, socket: 100 },
  "a handshake after 30 s": { check: 100, token: 100, socket: 30_000 },
};

for (const [name, delays] of Object.entries(SLOW)) {
  test(`${name} needs one attempt and few checks`, async (t) => {
    const browser = new Browser(t);
    Object.assign(browser.delays, delays);
    const { db } = browser.open();
    await browser.wait(31);
    assert.deepEqual([db.status, browser.counts.token, browser.counts.socket], ["online", 1, 1]);
    assert.ok(browser.counts.check <= (delays.check > 3000 ? 6 : 1));
  });
}

test("a page that the node has turned away sends no checks", async (t) => {
  const browser = new Browser(t);
  browser.tokenResponse = () => ({ status: 503, json: async () => ({ error: "busy", retry_after_ms: 8000 }) });
  const { db } = browser.open();
  await browser.wait(1);
  browser.delays.token = 10_000;
  await browser.wait(60);
  assert.deepEqual([db.problem, browser.counts.check], ["busy", 0]);
});

test("a page asks again after a proxy has lost its request for a token", async (t) => {
  const browser = new Browser(t);
  browser.tokenResponse = () => {
    browser.tokenResponse = undefined;
    return new Response("", { status: 502 });
  };
  const { db } = browser.open();
  await browser.wait(2);
  assert.deepEqual([db.status, browser.counts.token], ["online", 2]);
});

test("a hidden page sends no checks, and is online soon after it is shown", async (t) => {
  const browser = new Browser(t);
  browser.document.visibilityState = "hidden";
  const { db } = await browser.revisit({});
  await browser.wait(10);
  assert.equal(browser.counts.check, 0);
  browser.isSilent = false;
  browser.document.visibilityState = "visible";
  await browser.wait(4);
  assert.equal(db.status, "online");
});

test("the return of the network also repeats the request of a tab that holds the lock", async (t) => {
  const browser = new Browser(t);
  navigator.locks = new Locks();
  browser.isSilent = true;
  // A closed database stands for a hidden tab: it requests a token, and sends no checks.
  const hidden = browser.open();
  hidden.db.close();
  hidden.accounts.getToken();
  const { db } = browser.open();
  await browser.wait(5);
  browser.isSilent = false;
  await browser.wait(4);
  assert.equal(db.status, "online");
});

test("suspended tabs keep the others offline for only 20 s", async (t) => {
  const browser = new Browser(t);
  navigator.locks = new Locks();
  const suspend = () => navigator.locks.request("accounts", {}, () => new Promise(() => {})).catch(() => {});
  suspend();
  suspend();
  const { db } = browser.open();
  await browser.wait(19);
  assert.equal(browser.counts.token, 0);
  await browser.wait(2);
  assert.deepEqual([db.status, browser.counts.token], ["online", 1]);
});

test("tabs that take turns at a slow server do not steal the lock", async (t) => {
  const browser = new Browser(t);
  navigator.locks = new Locks();
  browser.delays.token = 15_000;
  const pages = [browser.open(), browser.open(), browser.open()];
  await browser.wait(50);
  assert.deepEqual(pages.map(({ db }) => db.status), ["online", "online", "online"]);
  assert.equal(navigator.locks.steals, 0);
});

test("a tab whose lock is stolen ends its request, and renews in its turn", async (t) => {
  const browser = new Browser(t);
  navigator.locks = new Locks();
  browser.delays.token = 1000;
  const { db } = browser.open();
  await browser.wait(0.5);
  const thief = Promise.withResolvers();
  navigator.locks.request("accounts", { steal: true }, () => thief.promise);
  await browser.wait(2);
  assert.deepEqual([db.user, browser.counts.token, browser.counts.abortedToken], [undefined, 1, 1]);
  thief.resolve();
  await browser.wait(2);
  assert.deepEqual([db.status, browser.errors.callCount()], ["online", 0]);
});

for (const [first, delay] of Object.entries({ "an old response": 1000, "its timeout": 60_000 })) {
  test(`a tab that resumes with ${first} asks again at once`, async (t) => {
    const browser = new Browser(t);
    browser.delays.token = delay;
    const { accounts, db } = browser.open();
    db.close();
    let token;
    accounts.getToken().then((given) => (token = given));
    await browser.wait(0.5);
    browser.signIn("ann");
    browser.delays.token = 100;
    browser.now += 3_600_000;
    t.mock.timers.tick(Math.min(delay, 20_000));
    await browser.wait(1);
    assert.equal(token, "ann");
  });
}

test("the browser's online event repeats a request for a token that hangs", async (t) => {
  const browser = new Browser(t);
  const { db } = await browser.revisit();
  await browser.wait(1);
  browser.isSilent = false;
  browser.events.dispatchEvent(new Event("online"));
  await browser.wait(0.5);
  assert.deepEqual([db.status, browser.counts.abortedToken], ["online", 1]);
});

test("a closed page, and one with several URLs, sends no checks for the network", async (t) => {
  const browser = new Browser(t);
  browser.isSilent = true;
  browser.open({}).db.close();
  const fetch = t.mock.method(globalThis, "fetch");
  browser.open({ url: ["https://a", "https://b"] });
  await browser.wait(20);
  assert.deepEqual(fetch.mock.calls.filter((call) => call.arguments[0].endsWith("healthz")), []);
});

test("an application that is loaded in place of a page of the accounts server says so", async (t) => {
  const browser = new Browser(t);
  location.pathname = "/accountsettings";
  browser.open();
  assert.equal(browser.errors.callCount(), 0);
  location.pathname = "/accounts/login/";
  browser.open();
  assert.match(browser.errors.calls[0].arguments[0], /\/accounts\/login\/.*service worker/);
});

test("a first visit with slow storage is ready only when db.user is set", async (t) => {
  const browser = new Browser(t);
  // Only the stored writes are slow, which are loaded after the login.
  globalThis.indexedDB = { open: (name) => (name === "nuntwist outbox" ? {} : assert.fail()) };
  globalThis.IDBKeyRange = { bound() {} };
  navigator.locks = { request: async (...given) => given.at(-1)({}) };
  t.after(() => delete globalThis.indexedDB);
  const accounts = new Accounts(SETTINGS);
  t.after(() => accounts.db.close());
  let userWhenReady;
  accounts.db.ready.then(() => (userWhenReady = accounts.db.user));
  await browser.wait(60);
  assert.deepEqual([userWhenReady, accounts.state.status], ["guest", "guest"]);
});

const RELOADS = {
  "a sign-out in another tab": (browser) => browser.channels[0].onmessage({ data: { user: "next", guest: true } }),
  "a return from the back/forward cache": (browser) =>
    browser.events.dispatchEvent(Object.assign(new Event("pageshow"), { persisted: true })),
  "a deletion": (_browser, accounts) => void accounts.delete(),
};
for (const [cause, begin] of Object.entries(RELOADS)) {
  test(`after ${cause}, the session ends although the reload is cancelled`, async (t) => {
    const browser = new Browser(t);
    browser.signIn("ann");
    const { accounts, db } = browser.open();
    const seen = [];
    db.watch("secret", (value) => seen.push(value));
    await browser.wait(1);
    db.update("other", () => new Promise(() => {})).catch(() => {});
    browser.sockets[0].onmessage({
      data: JSON.stringify({ method: "changes", params: { position: "1-2-0", changes: [{ key: "secret", value: 1, version: "2" }] } }),
    });
    await browser.wait(1);
    assert.deepEqual([seen.at(-1), db.pending], [1, 1]);
    const atReload = [];
    location.reload = () => atReload.push([seen.at(-1), db.user, db.status, db.pending, accounts.state.status, accounts.email]);
    begin(browser, accounts);
    await browser.wait(1);
    assert.deepEqual(atReload, [[undefined, undefined, "closed", 0, "loading", null]]);
    assert.deepEqual([browser.counts.token, accounts.state.status], [1, "loading"]);
    browser.grant = { user: "next", guest: true };
    const token = accounts.getToken();
    await browser.wait(1);
    assert.equal(await token, "next");
  });
}

test("a guest who signs up in another tab keeps the session until the reload", async (t) => {
  const browser = new Browser(t);
  const { db } = browser.open();
  await browser.wait(1);
  const atReload = [];
  location.reload = () => atReload.push(db.status);
  browser.channels[0].onmessage({ data: { user: "guest", guest: false } });
  assert.deepEqual(atReload, ["online"]);
});

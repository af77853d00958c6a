// The module for pages: keeps keys of a nuntwist database in a page as they are on the server.
// docs/guide/pages.md explains it. It has no dependencies, and runs in browsers, Node and Deno.

/**
 * @typedef {{if_version?: string, if_exists?: boolean, ttl_ms?: number, ephemeral?: boolean,
 *   keep_ttl?: boolean, signal?: AbortSignal}} Options
 * @typedef {{op?: "set" | "merge" | "increment" | "remove" | "check", key: string, value?: any,
 *   by?: number} & Omit<Options, "signal">} Operation
 * @typedef {{database: string, token?: string, user?: string, url?: string | string[],
 *   getToken?: () => string | Promise<string>}} Settings
 * @typedef {"connecting" | "online" | "offline" | "refused" | "closed"} Status
 */
/** What a watch gives: a Map for a pattern, the value for a key.
 * @template {string} P @typedef {P extends `${string}*` ? Map<string, any> : any} State */
/** @typedef {{isKnown: boolean, last: number, first: string}} Entry */
/** @template {string} P @typedef {(state: State<P>, changed: Set<string>) => void} Tell */

const SILENCE_MS = 35_000; // After this time without a message, the server is asked for one,
const ANSWER_MS = 10_000; // which has to come within this time.
const UNSURE_MS = 30 * 60_000; // How long the server is sure to know which writes were done.
const UNANSWERED = 64; // Writes whose answers the server keeps.
const FRAME_MS = 100; // Pages in the background get no frames.

/** An error of the server; `kind` is its stable name. */
export class NuntwistError extends Error {
  /** @param {{message: string, data?: any}} error */
  constructor({ message, data = {} }) {
    super(message);
    this.name = "NuntwistError";
    /** @type {string} */
    this.kind = data.kind;
    /** After a conflict: the current `version` and `value`. @type {any} */
    this.data = data;
  }
}

const random = () => // crypto.randomUUID is missing on plain http.
  Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");

/** The JSON text of a value. Halves of characters, which no server takes, are replaced.
 * @param {any} value */
const encode = (value) =>
  JSON.stringify(value).replace(/\\(ud[89a-f]..|.)/g, (all, code) => (code[1] ? "\\ufffd" : all));

/** @param {string} pattern @param {string} key */
const matches = (pattern, key) =>
  pattern.endsWith("*")
    ? key.startsWith(pattern.slice(0, -1)) && (pattern[0] === "$" || key[0] !== "$")
    : pattern === key;

/** Call a function of the page; an error in it is reported, and stops nothing here.
 * @param {() => void} call */
const safely = (call) => {
  try {
    call();
  } catch (error) {
    queueMicrotask(() => { throw error; });
  }
};

/** Connect to a database. Calls wait until the connection is there.
 * @param {Settings} settings */
export const connect = (settings) => new Database(settings);

/** A database, as a page sees it. */
export class Database {
  /** The public name of this page. */
  id = random().slice(0, 12);
  /** @type {Status} */
  status = "connecting";
  /** Called with each new status. @type {(status: Status) => void} */
  onstatus = () => {};

  #settings;
  #session = random();
  /** @type {WebSocket | undefined} */
  #socket;
  /** Whether the login was answered. */
  #ready = false;
  /** Why there will be no further connection. @type {Error | undefined} */
  #ended;
  #failures = 0;
  #attempts = 0;
  /** @type {any} */
  #retry;
  /** @type {any} */
  #silence;

  /** Requests on this connection; if it is lost, so are they. @type {Map<string, any>} */
  #asked = new Map();
  /** Requests that are sent again on the next connection, in order. @type {Map<number, any>} */
  #requests = new Map();
  #lastId = 0;
  #lastWrite = 0;
  /** Settle the promises of answered requests. @type {(() => void)[]} */
  #answered = [];

  /** The watched keys. @type {Map<string, {value: any, version: string}>} */
  #known = new Map();
  /** By pattern: whether its state has arrived, how many of its last keys are wanted, and the first
   * of them. @type {Map<string, Entry>} */
  #patterns = new Map();
  /** Up to where the known patterns are known. */
  #position = "";
  /** States on their way. @type {Set<{patterns: string[], keys: Set<string>}>} */
  #arriving = new Set();
  /** @type {Set<{pattern: string, isTold: boolean, changed: Set<string>, tell: Function}>} */
  #watches = new Set();
  /** @type {Set<{pattern: string, tell: Function}>} */
  #listeners = new Set();
  #hasFrame = false;
  /** Whether changes without a position have come: a part of a transaction may be missing. */
  #isPartial = false;

  /** Ephemeral keys of this page. @type {Map<string, {value: any, until: number}>} */
  #ephemeral = new Map();
  /** Those that this connection has yet to renew. @type {Set<string>} */
  #unrenewed = new Set();
  /** The updates of each key, while the last one is not done. A `set` or `remove` drops them.
   * @type {Map<string, {last?: Promise<any>}>} */
  #updates = new Map();
  /** Values to publish, by key. @type {Map<string, {value: any} | undefined>} */
  #published = new Map();
  /** Milliseconds that the clock of the server is ahead. */
  #ahead = 0;
  #lastTime = 0;
  /** Bytes that a message may have. */
  #limit = Infinity;

  /** @param {Settings} settings */
  constructor(settings) {
    this.#settings = settings;
    globalThis.addEventListener?.("online", this.#wake);
    globalThis.document?.addEventListener("visibilitychange", this.#wake);
    this.#open();
  }

  // -- the connection ------------------------------------------------------------------------

  #open() {
    clearTimeout(this.#retry);
    this.#retry = undefined;
    // A bundler puts the module elsewhere; then the node is at the root of the site.
    const isServed = /^(?!.*node_modules).*\/nuntwist\.js$/.test(import.meta.url);
    const nodes = [this.#settings.url ?? (isServed ? "." : "/")].flat();
    const url = new URL(nodes[this.#attempts++ % nodes.length].replace(/\/?$/, "/v1/ws"), import.meta.url);
    const socket = (this.#socket = new WebSocket(url.href.replace(/^http/, "ws")));
    socket.onopen = () => this.#login(socket);
    socket.onmessage = (event) => socket === this.#socket && this.#receive(JSON.parse(event.data));
    socket.onclose = socket.onerror = () => socket === this.#socket && this.#lost();
    this.#heard();
  }

  /** After a sleep, or on another network, a connection may be lost without a sign. */
  #wake = () => {
    if (this.#retry) this.#open();
    else if (this.#ready) this.#check();
  };

  #heard() {
    clearTimeout(this.#silence);
    this.#silence = setTimeout(() => (this.#ready ? this.#check() : this.#lost()), SILENCE_MS);
  }

  #check() {
    clearTimeout(this.#silence);
    this.#silence = setTimeout(() => this.#lost(), ANSWER_MS);
    // The answer has the position, which would grow old while other keys change.
    this.#ask("watch", { patterns: [] }).then(({ position }) => this.#change({ position, changes: [] }), () => {});
  }

  /** @param {WebSocket} socket */
  async #sendToken(socket) {
    const { database, user, getToken } = this.#settings;
    const token = getToken ? await getToken() : this.#settings.token;
    if (socket !== this.#socket) throw new Error("the connection was lost meanwhile");
    const names = { client: this.id, session: this.#session };
    return this.#ask("login", { database, token, user, ...names });
  }

  /** @param {WebSocket} socket */
  async #login(socket) {
    try {
      const answer = await this.#sendToken(socket);
      this.#ahead = answer.time - Date.now();
      this.#limit = answer.message_limit;
    } catch (/** @type {any} */ error) {
      if (socket !== this.#socket) return;
      console.error(`nuntwist: no login to ${this.#settings.database}:`, error);
      const isFinal = error instanceof NuntwistError && !["unavailable", "rate_limited"].includes(error.kind);
      return isFinal ? this.#end("refused", error) : this.#lost();
    }
    this.#ready = true;
    // In this order, what was done offline is in the first state that is shown.
    this.#unrenewed = new Set(this.#ephemeral.keys());
    this.#sendWaiting();
    const patterns = [...this.#patterns.keys()];
    const known = patterns.filter((one) => this.#patterns.get(one)?.isKnown);
    const others = patterns.filter((one) => !known.includes(one));
    await Promise.all([
      known.length && this.#fetch(known, this.#position),
      ...others.map((one) => this.#fetch([one])),
    ]);
    if (socket !== this.#socket) return;
    this.#failures = 0;
    this.#set("online");
  }

  #lost() {
    this.#tell();
    this.#disconnect();
    // Full jitter: thousands of pages come back over some seconds, not all at once.
    const most = Math.min(15_000, 250 * 2 ** this.#failures++);
    this.#retry = setTimeout(() => this.#open(), Math.random() * most);
    this.#set("offline");
  }

  /** @param {number} [code] 1000 tells the server that the page does not come back. */
  #disconnect(code) {
    clearTimeout(this.#silence);
    const socket = this.#socket;
    this.#socket = undefined;
    this.#ready = false;
    // Keys beyond the position may be from a part of the log that a failover cuts off.
    if (this.#isPartial) this.#position = "";
    this.#asked.clear();
    this.#arriving.clear();
    socket?.close(code);
  }

  /** @param {Status} status */
  #set(status) {
    if (status === this.status) return;
    this.status = status;
    safely(() => this.onstatus(status));
  }

  /** @param {Status} status @param {Error} error */
  #end(status, error) {
    this.#ended ??= error;
    globalThis.removeEventListener?.("online", this.#wake);
    globalThis.document?.removeEventListener("visibilitychange", this.#wake);
    clearTimeout(this.#retry);
    this.#disconnect(1000);
    this.#watches.clear();
    this.#tell();
    for (const { reject } of this.#requests.values()) reject(error);
    this.#requests.clear();
    this.#set(status);
  }

  /** Close the connection; the page's ephemeral keys end. */
  close() {
    this.#end("closed", new NuntwistError({ message: "the connection was closed", data: { kind: "closed" } }));
  }

  // -- requests ------------------------------------------------------------------------------

  /** Send a message, unless it is so long that the server would close the connection.
   * @param {object} message */
  #write(message) {
    const text = encode({ jsonrpc: "2.0", ...message });
    if (text.length * 3 > this.#limit && new TextEncoder().encode(text).length > this.#limit) {
      throw new NuntwistError({ message: `the limit is ${this.#limit} bytes`, data: { kind: "too_large" } });
    }
    this.#socket?.send(text);
  }

  /** Ask on this connection. If it is lost, the promise never settles.
   * @param {string} method @param {object} params @returns {Promise<any>} */
  #ask(method, params) {
    return new Promise((resolve, reject) => {
      const id = `${method} ${++this.#lastId}`;
      this.#asked.set(id, { resolve, reject });
      this.#write({ id, method, params });
    });
  }

  /** Ask until there is an answer, over any connection.
   * @param {string} method @param {any} params with its `signal`
   * @returns {Promise<any>} */
  #call(method, { signal, ...params }) {
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      if (this.#ended) throw this.#ended;
      const id = ++this.#lastId;
      // A copy: the page may change the value while it waits.
      const request = { id, method, params: JSON.parse(encode(params)), resolve, reject, sent: 0 };
      if (method !== "get") request.params.once = ++this.#lastWrite;
      signal?.addEventListener("abort", () => {
        if (this.#requests.delete(id)) reject(signal.reason);
        this.#sendWaiting();
      });
      this.#requests.set(id, request);
      this.#sendWaiting();
    });
  }

  /** Send the requests that wait, in order, as far as the server keeps their answers. */
  #sendWaiting() {
    if (this.#ready && this.#unrenewed.size) this.#renew();
    for (const request of this.#requests.values()) {
      if (!this.#ready || (request.socket !== this.#socket && !this.#send(request))) return;
    }
  }

  /** @param {any} request */
  #send(request) {
    const { id, method, params, sent } = request;
    const { once } = params;
    let lowest = once;
    if (once) for (const one of this.#requests.values()) if ((lowest = one.params.once)) break;
    if (once >= lowest + UNANSWERED) return false;
    request.socket = this.#socket;
    try {
      if (once && sent && sent < Date.now() - UNSURE_MS) {
        const message = "it may have been done: the connection was lost for too long";
        throw new NuntwistError({ message, data: { kind: "outcome_unknown" } });
      }
      const repeated = once && { answered: lowest - 1, again: sent > 0 };
      this.#write({ id, method, params: { ...params, ...repeated } });
      request.sent ||= Date.now();
    } catch (error) {
      this.#requests.delete(id);
      request.reject(error);
    }
    return true;
  }

  /** @param {any} message */
  #receive({ id, method, params, result, error }) {
    this.#heard();
    if (method === "changes") return this.#change(params);
    if (method === "message") return this.#hear(params);
    // The rights have changed, the token has expired, or the node has no primary: begin again.
    if (method === "ended" || error?.data.retry) return this.#lost();
    if (method === "event" && params.event === "token-expiring" && this.#socket && this.#settings.getToken) {
      // If this fails, the token expires.
      return void this.#sendToken(this.#socket).catch(() => {});
    }
    const request = this.#asked.get(id) ?? this.#requests.get(id);
    if (!request) return;
    const settle = () => (error ? request.reject(new NuntwistError(error)) : request.resolve(result));
    if (this.#asked.delete(id)) return settle();
    this.#requests.delete(id);
    if (!error) this.#remember(request, result);
    this.#answered.push(settle);
    this.#sendWaiting();
    // The watches are told first; of many answers that come together, once.
    if (this.#requests.size) this.#tellSoon();
    else this.#tell();
  }

  // -- ephemeral keys ------------------------------------------------------------------------

  /** Record what a write has done to the ephemeral keys. @param {any} request @param {any} result */
  #remember({ method, params }, result) {
    const sums = [...(result.values ?? [result.value])];
    for (const { op = "set", key, value, ephemeral, keep_ttl, ttl_ms } of params.operations ?? [{ ...params, op: method }]) {
      if (op === "remove" || (op === "set" && !keep_ttl)) this.#ephemeral.delete(key);
      const own = this.#ephemeral.get(key);
      const next = op === "increment" ? sums.shift() : op === "merge" ? { ...own?.value, ...value } : value;
      if (next === undefined || !(own || ephemeral)) continue;
      this.#ephemeral.set(key, { value: next, until: ttl_ms ? Date.now() + ttl_ms : own?.until ?? 0 });
    }
  }

  /** Restore ephemeral keys after a reconnect, each when the writes to it are answered. */
  #renew() {
    const open = [...this.#requests.values()].flatMap(({ params }) => params.operations ?? params);
    for (const key of this.#unrenewed) {
      if (open.some((one) => one.key === key)) continue;
      this.#unrenewed.delete(key);
      const own = this.#ephemeral.get(key), ttl_ms = own?.until ? own.until - Date.now() : undefined;
      // It is refused if its time is over, or another session has written it.
      if (own) this.#ask("set", { key, value: own.value, ttl_ms, ephemeral: true, renew: true }).catch(() => this.#ephemeral.delete(key));
    }
  }

  // -- reading and writing -------------------------------------------------------------------

  /** The value of a key; undefined if there is none.
   * @param {string} key @param {{signal?: AbortSignal}} [options] @returns {Promise<any>} */
  async get(key, options) {
    return (await this.#call("get", { key, ...options })).value;
  }

  /** Set a key; gives its version.
   * @param {string} key @param {any} value @param {Options} [options] @returns {Promise<string>} */
  async set(key, value, options) {
    this.#updates.delete(key);
    return (await this.#call("set", { key, value, ...options })).version;
  }

  /** Set members of an object, and leave the others; gives its version.
   * @param {string} key @param {{[name: string]: any}} value @param {Options} [options]
   * @returns {Promise<string>} */
  async merge(key, value, options) {
    return (await this.#call("merge", { key, value, ...options })).version;
  }

  /** Add to a whole number; gives the sum.
   * @param {string} key @param {number} [by] @param {Options} [options] @returns {Promise<number>} */
  async increment(key, by = 1, options) {
    return (await this.#call("increment", { key, by, ...options })).value;
  }

  /** Remove a key. @param {string} key @param {Options} [options] */
  async remove(key, options) {
    this.#updates.delete(key);
    await this.#call("remove", { key, ...options });
  }

  /** Do several operations, or none of them; gives the sums of its increments.
   * @param {Operation[]} operations @param {{signal?: AbortSignal}} [options]
   * @returns {Promise<{version: string, values: number[]}>} */
  async transaction(operations, options) {
    for (const { op = "set", key } of operations) if (op === "set" || op === "remove") this.#updates.delete(key);
    return this.#call("transaction", { operations, ...options });
  }

  /** Change a value by a function, again if another page was faster. It gets undefined for a missing
   * key; if it gives undefined, the key is removed. Gives the new value. It fails with `conflict` if this
   * page sets or removes the key before it is done, so that it cannot undo that later write.
   * @param {string} key @param {(value: any) => any} change
   * @param {Pick<Options, "ttl_ms" | "ephemeral" | "signal">} [options] @returns {Promise<any>} */
  update(key, change, options = {}) {
    return new Promise((resolve, reject) => {
      const { signal } = options, queue = this.#updates.get(key) ?? {};
      signal?.throwIfAborted();
      signal?.addEventListener("abort", () => reject(signal.reason));
      this.#updates.set(key, queue);
      const run = () => this.#update(key, change, options, queue).then(resolve, reject);
      // One after the other: of several at the same time, all but one would be refused.
      const last = (queue.last = queue.last?.then(run) ?? run());
      last.then(() => this.#updates.get(key)?.last === last && this.#updates.delete(key));
    });
  }

  /** @param {string} key @param {(value: any) => any} change @param {Options} options @param {object} queue */
  async #update(key, change, { signal, ttl_ms, ephemeral }, queue) {
    let known = this.#known.get(key) ?? (await this.#call("get", { key, signal }));
    for (;;) {
      const { value, version } = known;
      const next = await change(structuredClone(value));
      if (this.#updates.get(key) !== queue) {
        throw new NuntwistError({ message: "this page has set or removed the key meanwhile", data: { kind: "conflict" } });
      }
      const condition = version ? { if_version: version } : { if_exists: false };
      try {
        if (next !== undefined) await this.#call("set", { key, value: next, keep_ttl: true, ttl_ms, ephemeral, signal, ...condition });
        else if (version) await this.#call("remove", { key, signal, ...condition });
        return next;
      } catch (/** @type {any} */ error) {
        if (error.kind !== "conflict") throw error;
        known = error.data.version ? error.data : await this.#call("get", { key, signal });
      }
    }
  }

  /** Add a value under a new key that begins with a prefix; gives the key. These keys sort by time.
   * @param {string} prefix @param {any} value @param {Options} [options] @returns {Promise<string>} */
  async add(prefix, value, options) {
    this.#lastTime = Math.max(Date.now() + this.#ahead, this.#lastTime + 1);
    const key = prefix + this.#lastTime.toString(36).padStart(9, "0") + random().slice(0, 8);
    await this.set(key, value, options);
    return key;
  }

  /** Send a value to the pages that listen to a key now. It is not stored. Of frequent values for
   * one key, the newest is sent every 50 ms. @param {string} key @param {any} value @returns {void} */
  publish(key, value) {
    const isEarly = this.#published.has(key);
    this.#published.set(key, isEarly ? { value } : undefined);
    if (isEarly) return;
    setTimeout(() => {
      const next = this.#published.get(key);
      this.#published.delete(key);
      if (next) this.publish(key, next.value);
    }, 50);
    if (this.#ready) this.#write({ method: "publish", params: { key, value } });
  }

  // -- watching ------------------------------------------------------------------------------

  /** Keep a key, or all keys of a pattern (`cards/*`), as they are on the server. `tell` is called
   * with the value, or with a Map sorted by key, now and after each change. Gives a function that
   * ends the watch.
   * @template {string} P
   * @param {P} pattern
   * @param {{last?: number} | Tell<P>} options `last` gives only so many keys, the last ones
   * @param {Tell<P>} [tell]
   * @returns {() => void} */
  watch(pattern, options, tell) {
    const { last = Infinity } = typeof options === "function" ? {} : options;
    const call = /** @type {Function} */ (typeof options === "function" ? options : tell);
    /** @param {Set<string>} changed */
    const show = (changed) => {
      if (!pattern.endsWith("*")) return call(this.#known.get(pattern)?.value, changed);
      const entry = /** @type {Entry} */ (this.#patterns.get(pattern));
      const keys = [...this.#known.keys()].filter((key) => key >= entry.first && matches(pattern, key)).sort();
      if (entry.first && keys.length < last) {
        // One of the last keys was removed, and there are earlier ones.
        this.#load(pattern, entry.last);
      } else if (keys.length > 2 * entry.last) {
        entry.first = keys[keys.length - entry.last];
        this.#forget([pattern]);
      }
      call(new Map(keys.slice(-last).map((key) => [key, this.#known.get(key)?.value])), changed);
    };
    return this.#add(this.#watches, { pattern, isTold: false, changed: new Set(), tell: show }, last);
  }

  /** Be told what other pages publish to a key or pattern. Gives a function that ends it.
   * @param {string} pattern @param {(key: string, value: any, from: string) => void} tell
   * @returns {() => void} */
  listen(pattern, tell) {
    return this.#add(this.#listeners, { pattern, tell }, 1);
  }

  /** @param {Set<any>} watches @param {{pattern: string} & Object<string, any>} watch
   * @param {number} last */
  #add(watches, watch, last) {
    const { pattern } = watch;
    const entry = this.#patterns.get(pattern);
    watches.add(watch);
    if (!entry || entry.last < last) this.#load(pattern, last);
    else this.#tellSoon();
    return () => {
      if (!watches.delete(watch)) return;
      if ([...this.#watches, ...this.#listeners].some((one) => one.pattern === pattern)) return;
      this.#patterns.delete(pattern);
      this.#forget([pattern]);
      if (this.#ready) this.#ask("unwatch", { patterns: [pattern] }).catch(() => {});
    };
  }

  /** Remove keys of patterns that are not on the server any more, or not watched.
   * @param {string[]} patterns @param {Set<string>} [present] the keys on the server */
  #forget(patterns, present) {
    const watched = [...this.#patterns];
    for (const key of this.#known.keys()) {
      if (!patterns.some((one) => matches(one, key))) continue;
      if (present) {
        if (!present.has(key)) this.#put({ key, removed: true });
      } else if (!watched.some(([one, { first }]) => key >= first && matches(one, key))) {
        this.#known.delete(key);
      }
    }
  }

  /** Get the state of a pattern, at least of its last keys.
   * @param {string} pattern @param {number} last */
  #load(pattern, last) {
    // A new entry: an answer that is on its way does not make this one known.
    this.#patterns.set(pattern, { first: "", ...this.#patterns.get(pattern), last, isKnown: false });
    if (this.#ready) this.#fetch([pattern]);
  }

  /** Get the state of patterns, or what has changed since a position, and then each change.
   * @param {string[]} patterns @param {string} [since] */
  async #fetch(patterns, since = "") {
    const entries = patterns.map((one) => /** @type {Entry} */ (this.#patterns.get(one)));
    const [pattern] = patterns, [{ last }] = entries;
    const state = { patterns, keys: new Set() };
    this.#arriving.add(state);
    try {
      if (!since && patterns.length === 1 && last < Infinity && pattern.endsWith("*")) {
        const found = await this.#ask("get", { pattern, limit: last, reverse: true });
        // If they do not fit into one answer, the whole state is loaded.
        if (!found.more || found.entries.length === last) {
          for (const one of found.entries) this.#put(one);
          const first = (entries[0].first = found.more ? found.entries.at(-1).key : "");
          const earlier = [...this.#known.keys()].filter((key) => key < first);
          this.#forget(patterns, new Set([...earlier, ...found.entries.map((/** @type {any} */ one) => one.key)]));
          since = found.position;
        }
      }
      const { position, reset } = await this.#ask("watch", { patterns: patterns.filter((one) => this.#patterns.has(one)), since });
      if (!this.#patterns.has(pattern)) this.#forget(patterns);
      if (reset) this.#forget(patterns, state.keys);
      for (const entry of entries) {
        entry.isKnown = true;
        if (reset) entry.first = "";
      }
      this.#position = position;
      this.#isPartial = false;
    } catch (error) {
      // The position will go on without them.
      for (const entry of entries) entry.isKnown = false;
      if (patterns.length === 1) console.error(`nuntwist: no watch of ${pattern}:`, error);
      // One of them may not be read any more.
      else await Promise.all(patterns.map((one) => this.#patterns.has(one) && this.#fetch([one])));
      this.#isPartial = false;
    }
    this.#arriving.delete(state);
    this.#tell();
  }

  /** @param {{position?: string, changes: any[]}} params */
  #change({ position, changes }) {
    for (const change of changes) {
      for (const { keys } of this.#arriving) keys.add(change.key);
      if (change.removed || this.#known.get(change.key)?.version !== change.version) this.#put(change);
    }
    this.#isPartial = !position || this.#arriving.size > 0;
    if (position && !this.#isPartial) this.#position = position;
    this.#tellSoon();
  }

  /** @param {any} change */
  #put({ key, value, version, removed }) {
    if (removed) this.#known.delete(key);
    else this.#known.set(key, { value, version });
    for (const { pattern, changed } of this.#watches) if (matches(pattern, key)) changed.add(key);
  }

  #tellSoon() {
    if (this.#hasFrame) return;
    this.#hasFrame = true;
    const tell = () => this.#hasFrame && this.#tell();
    if (!globalThis.requestAnimationFrame) return queueMicrotask(tell);
    requestAnimationFrame(tell);
    setTimeout(tell, FRAME_MS);
  }

  /** Call the watches whose keys have changed, and then settle the promises of this page. */
  #tell() {
    this.#hasFrame = false;
    if (this.#isPartial && this.#watches.size) return;
    const arriving = new Set([...this.#arriving].flatMap(({ patterns }) => patterns));
    for (const watch of this.#watches) {
      const { pattern, changed } = watch;
      const isNews = changed.size || !watch.isTold;
      if (!isNews || !this.#patterns.get(pattern)?.isKnown || arriving.has(pattern)) continue;
      watch.changed = new Set();
      watch.isTold = true;
      safely(() => watch.tell(changed));
    }
    // After a reconnect the change of a write comes with the state.
    if (!arriving.size) for (const settle of this.#answered.splice(0)) settle();
  }

  /** @param {{key: string, value: any, from: string}} params */
  #hear({ key, value, from }) {
    for (const { pattern, tell } of this.#listeners) {
      if (matches(pattern, key)) safely(() => tell(key, value, from));
    }
  }
}

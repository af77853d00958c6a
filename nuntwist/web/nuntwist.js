// The module for pages: keeps keys of a nuntwist database in a page as they are on the server.
// docs/guide/pages.md explains it. It has no dependencies, and runs in browsers, Node and Deno.

/**
 * @typedef {{if_version?: string, if_exists?: boolean, ttl_ms?: number, ephemeral?: boolean,
 *   keep_ttl?: boolean, signal?: AbortSignal}} Options
 * @typedef {{op?: "set" | "merge" | "increment" | "remove" | "check", key: string, value?: any,
 *   by?: number} & Omit<Options, "signal">} Operation
 * @typedef {{database: string, token?: string, user?: string, url?: string | string[],
 *   getToken?: () => string | undefined | Promise<string | undefined>}} Settings
 * @typedef {"connecting" | "online" | "offline" | "refused" | "closed"} Status
 */
/** What a watch gives: a Map for a pattern, the value for a key.
 * @template {string} P @typedef {P extends `${string}*` ? Map<string, any> : any} State */
/** Which keys of a pattern are wanted, and in which order. `last: 50` is short for the 50 last keys,
 * in ascending order.
 * @typedef {{order_by?: string, reverse?: boolean, limit?: number, after?: string, from?: Bound,
 *   to?: Bound, equal?: Bound, shallow?: boolean, last?: number}} Query
 * @typedef {string | number | boolean | null} Bound */
/** What the server is asked to watch: a pattern, or a live query, whose window has an id.
 * @typedef {{pattern: string, query?: object, id?: string, hasState: boolean, isKnown: boolean}} Source */
/** The answer of a live query. `keys` are in order, and those in `prefixes` are levels.
 * @typedef {{keys: string[], members: Set<string>, prefixes: Map<string, number>, count?: number}} Window */
/** @template {string} P
 * @typedef {(state: State<P>, changed: Set<string>, prefixes: Map<string, number>) => void} Tell */
/** @typedef {(error: NuntwistError) => void} OnError */

const SILENCE_MS = 35_000; // After this time without a message, the server is asked for one,
const ANSWER_MS = 10_000; // which has to come within this time.
const UNSURE_MS = 30 * 60_000; // How long the server is sure to know which writes were done.
const UNANSWERED = 64; // Writes whose answers the server keeps.
const FRAME_MS = 100; // Pages in the background get no frames.
const RENEW_MS = 1000; // A renewal of an ephemeral key that failed is repeated after this time.

/** The function of an `update` returns this to remove the key. */
export const REMOVE = Symbol("remove");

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

/** @param {string} kind @param {string} message */
const failure = (kind, message) => new NuntwistError({ message, data: { kind } });

/** Whether an error is about the state of the node, so that the request may succeed later.
 * @param {any} error */
const isTemporary = (error) =>
  ["unavailable", "rate_limited", "outcome_unknown", "internal"].includes(error.kind);

const random = () => // crypto.randomUUID is missing on plain http.
  Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");

/** The JSON text of a value. Halves of characters, which no server takes, are replaced.
 * @param {any} value */
const encode = (value) =>
  JSON.stringify(value).replace(/\\(ud[89a-f]..|.)/g, (all, code) => (code[1] ? "\\ufffd" : all));

/** Whether JSON text holds a value as it is. Its members are not checked.
 * @param {any} value */
const isJson = (value) => {
  if (value === null || Array.isArray(value)) return true;
  if (typeof value !== "object") {
    return typeof value === "string" || typeof value === "boolean" || Number.isFinite(value);
  }
  // An object of another frame has another Object.prototype.
  return !Object.getPrototypeOf(Object.getPrototypeOf(value) ?? value);
};

/** Copy the parameters of a request, so that the page may change its objects while it waits.
 * It throws `invalid` for what JSON.stringify would turn into something else, such as NaN or a Map.
 * @param {object} params @returns {any} */
const copyOf = (params) => {
  /** @this {any} @param {string} name @param {any} value */
  function check(name, value) {
    const given = this[name];
    if (given === undefined && !Array.isArray(this)) return value;
    // An invalid Date gives null.
    if (isJson(value) && (value !== null || given === null)) return value;
    const what = typeof given === "number" ? given : given?.constructor?.name ?? given;
    throw failure("invalid", `"${name}" is not a JSON value: ${what}`);
  }
  try {
    return JSON.parse(JSON.stringify(params, check));
  } catch (/** @type {any} */ error) {
    throw failure("invalid", error.message);
  }
};

/** Entries from the server whose value has a number with more digits than JavaScript keeps.
 * @type {WeakSet<object>} */
const rounded = new WeakSet();
const LONG_NUMBER = /[:,[]\s*-?(?:[\d.]{16}|[\d.]+e)/i;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|\d[\d.e+-]*/gi;

/** The significant digits of a number. @param {string} text */
const digitsOf = (text) => text.replace(/e.*|\./gi, "").match(/[1-9](?:\d*[1-9])?/)?.[0];

/** Parse a message of the server, and add its entries with rounded numbers to `rounded`.
 * @param {string} text */
const decode = (text) => {
  const message = JSON.parse(text);
  if (!LONG_NUMBER.test(text)) return message;
  /** @param {any} message @returns {object[]} */
  const entriesOf = ({ params, result, error }) =>
    params?.changes ?? result?.entries ?? [result ?? error?.data];
  // Not every JSON.parse shows the digits. So compare with a text that lacks the rounded numbers.
  const exact = entriesOf(JSON.parse(text.replace(STRING_OR_NUMBER, (token) =>
    token[0] === '"' || digitsOf(token) === digitsOf(String(Number(token))) ? token : "1e999")));
  entriesOf(message).forEach((entry, place) => {
    if (JSON.stringify(entry) !== JSON.stringify(exact[place])) rounded.add(entry);
  });
  return message;
};

/** Merge a patch into a value as the server does (RFC 7396).
 * @param {any} value @param {any} patch @returns {any} */
const merged = (value, patch) => {
  /** @param {any} one */
  const isObject = (one) => one && typeof one === "object" && !Array.isArray(one);
  if (!isObject(patch)) return patch;
  const members = new Map(isObject(value) ? Object.entries(value) : []);
  for (const [name, member] of Object.entries(patch)) {
    if (member === null) members.delete(name);
    else members.set(name, merged(members.get(name), member));
  }
  return Object.fromEntries(members);
};

/** Compare keys by code point, as the server does. The operator `<` compares units of UTF-16.
 * @param {string} one @param {string} other */
const compare = (one, other) => {
  let place = 0;
  while (place < one.length && one.charCodeAt(place) === other.charCodeAt(place)) place++;
  return (one.codePointAt(place) ?? -1) - (other.codePointAt(place) ?? -1);
};

/** The operations of a request; a request that is no transaction has one.
 * @param {{method: string, params: any}} request @returns {any[]} */
const operationsOf = ({ method, params }) => params.operations ?? [{ ...params, op: method }];

/** @param {string} pattern @param {string} key */
const matches = (pattern, key) =>
  pattern.endsWith("*")
    ? key.startsWith(pattern.slice(0, -1)) && (pattern[0] === "$" || key[0] !== "$")
    : pattern === key;

/** The parameters of a query for the server; undefined if the options ask for all keys. Equal queries
 * give the same JSON text, so that they share a window.
 * @param {string} pattern @param {Query & {count?: boolean}} options */
const queryOf = (pattern, { last, ...given }) => {
  if (last !== undefined) given = { ...given, limit: last, reverse: !given.reverse };
  /** @param {string} name @param {any} value */
  const isDefault = (name, value) => (value ?? false) === false || (name === "after" && value === "");
  const members = Object.entries(given)
    .filter(([name, value]) => (/^(from|to|equal)$/.test(name) ? value !== undefined : !isDefault(name, value)));
  if (!members.length) return undefined;
  const limit = given.count ? {} : { limit: given.limit ?? 1000 };
  return copyOf({ pattern, ...limit, ...Object.fromEntries(members.sort()) });
};

/** Bring the Map of a pattern up to date, as a new Map. It is sorted again only if a key has come
 * that is not its last one.
 * @param {Map<string, any>} before @param {Iterable<string>} changed
 * @param {(key: string) => any} valueOf undefined for a missing key */
const updated = (before, changed, valueOf) => {
  const map = new Map(before);
  let last = [...before.keys()].at(-1) ?? "", isSorted = true;
  for (const key of changed) {
    const value = valueOf(key);
    if (value === undefined) {
      map.delete(key);
      continue;
    }
    if (!map.has(key)) [isSorted, last] = [isSorted && compare(last, key) < 0, key];
    map.set(key, value);
  }
  return isSorted ? map : new Map([...map].sort(([one], [other]) => compare(one, other)));
};

/** The levels of a shallow query, each with its number of keys.
 * @param {{prefix: string, count: number}[]} [prefixes] */
const levelsOf = (prefixes = []) => new Map(prefixes.map(({ prefix, count }) => [prefix, count]));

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
  #session = random();
  /** The public name of this page. */
  id = publicName(this.#session);
  /** @type {Status} */
  status = "connecting";
  /** Called with each new status. @type {(status: Status) => void} */
  onstatus = () => {};

  #settings;
  /** @type {WebSocket | undefined} */
  #socket;
  /** Whether the login was answered. */
  #ready = false;
  /** Whether a login is on its way. Writes wait for its answer, which may name another user. */
  #isLoggingIn = false;
  /** The user of the first login; null for a token without one.
   * @type {string | null | undefined} */
  #user;
  /** Whether the browser has stopped the page, as in the back/forward cache. */
  #isFrozen = false;
  /** Removes the listeners for events of the browser. */
  #events = new AbortController();
  /** Why there will be no further connection. @type {NuntwistError | undefined} */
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
  /** By the pattern, or by the JSON text of the query. @type {Map<string, Source>} */
  #sources = new Map();
  /** By id. @type {Map<string, Window>} */
  #windows = new Map();
  /** Known keys that perhaps no watch needs. @type {Set<string>} */
  #spare = new Set();
  /** Up to where the known sources are known. */
  #position = "";
  /** States on their way. @type {Set<{names: string[], keys: Set<string>, isResumed: boolean}>} */
  #arriving = new Set();
  /** @type {Set<{name: string, isTold: boolean, changed: Set<string>, tell: Function,
   *   onError?: OnError}>} */
  #watches = new Set();
  /** @type {Set<{name: string, tell: Function, onError?: OnError}>} */
  #listeners = new Set();
  #hasFrame = false;
  /** Whether changes without a position have come: a part of a transaction may be missing. */
  #isPartial = false;

  /** Ephemeral keys of this page. A value that the page does not know is undefined.
   * @type {Map<string, {value: any, until: number}>} */
  #ephemeral = new Map();
  /** Those that this connection has yet to renew. @type {Set<string>} */
  #unrenewed = new Set();
  /** The updates of each key, while the last one is not done. A `set` or `remove` drops them.
   * @type {Map<string, {last?: Promise<any>}>} */
  #updates = new Map();
  /** Values to publish, by key. @type {Map<string, {value: any} | undefined>} */
  #published = new Map();
  /** The time of the server minus `performance.now()`, which does not follow the user's clock. */
  #ahead = 0;
  #lastTime = 0;
  /** Bytes that a message may have. */
  #limit = Infinity;

  /** @param {Settings} settings */
  constructor(settings) {
    this.#settings = settings;
    // Vue and others put objects behind a Proxy, through which private fields cannot be reached.
    const methods = /** @type {any} */ (this);
    for (const name of Object.getOwnPropertyNames(Database.prototype)) {
      if (name !== "constructor") methods[name] = methods[name].bind(this);
    }
    /** @param {string} type @param {() => void} call */
    const on = (type, call) =>
      globalThis.addEventListener?.(type, call, { capture: true, signal: this.#events.signal });
    for (const type of ["online", "visibilitychange"]) on(type, () => this.#wake());
    // `freeze` comes after `pagehide`, so what the page writes as it leaves is still sent.
    const hasFreeze = "onfreeze" in (globalThis.document ?? {});
    on(hasFreeze ? "freeze" : "pagehide", () => this.#freeze());
    on(hasFreeze ? "resume" : "pageshow", () => this.#resume());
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
    // Node gives several messages in one task. What awaits an answer must run before the next one.
    let inbox = Promise.resolve();
    socket.onmessage = ({ data }) => {
      inbox = inbox.then(() => safely(() => socket === this.#socket && this.#receive(decode(data))));
    };
    socket.onclose = socket.onerror = () => socket === this.#socket && this.#lost();
    this.#heard();
  }

  /** After a sleep, or on another network, a connection may be lost without a sign. */
  #wake() {
    if (this.#retry) this.#open();
    else if (this.#ready) this.#check();
  }

  /** The browser keeps the connection of a stopped page open, and so its ephemeral keys. */
  #freeze() {
    this.#isFrozen = true;
    this.#disconnect(1000);
    this.#set("offline");
  }

  #resume() {
    if (!this.#isFrozen) return;
    this.#isFrozen = false;
    this.#open();
  }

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

  /** Log in with a token. If it is of another user than the first one, the database ends.
   * @param {WebSocket} socket */
  async #sendToken(socket) {
    const { database, user, getToken } = this.#settings;
    const token = getToken ? await getToken() : this.#settings.token;
    if (socket !== this.#socket) throw new Error("the connection was lost meanwhile");
    if (getToken && !token) throw new Error("getToken gave no token");
    const names = { session: this.#session };
    this.#isLoggingIn = true;
    try {
      const answer = await this.#ask("login", { database, token, user, ...names });
      if (this.#user !== undefined && answer.user !== this.#user) {
        const error = failure("unauthorized", "the token is of another user: call connect again");
        console.error(`nuntwist: no login to ${database}:`, error);
        return this.#end("refused", error);
      }
      this.#user = answer.user;
      this.#ahead = answer.time - performance.now();
      this.#limit = answer.message_limit;
    } finally {
      this.#isLoggingIn = false;
    }
  }

  /** @param {WebSocket} socket */
  async #login(socket) {
    try {
      await this.#sendToken(socket);
    } catch (/** @type {any} */ error) {
      if (socket !== this.#socket) return;
      console.error(`nuntwist: no login to ${this.#settings.database}:`, error);
      const isRefusal = error instanceof NuntwistError && !isTemporary(error);
      // The next token of getToken may be right, but no token helps if there is no such database.
      const isFinal = isRefusal && (!this.#settings.getToken || error.kind === "not_found");
      return isFinal ? this.#end("refused", error) : this.#lost();
    }
    if (socket !== this.#socket) return;
    this.#ready = true;
    // In this order, what was done offline is in the first state that is shown.
    this.#unrenewed = new Set(this.#ephemeral.keys());
    this.#sendWaiting();
    const sources = [...this.#sources];
    const known = sources.filter(([, one]) => one.isKnown && !one.query).map(([name]) => name);
    const others = sources.filter(([name]) => !known.includes(name));
    const position = this.#position;
    await Promise.all([
      known.length && this.#fetch(known, position),
      ...others.map(([name, { query }]) => this.#fetch([name], query && position)),
      // A node that is cut off refuses watches, so a page without any asks for an empty one.
      sources.length || this.#ask("watch", { patterns: [] }).catch(() => {}),
    ]);
    if (socket !== this.#socket) return;
    this.#failures = 0;
    this.#set("online");
  }

  #lost() {
    this.#tell();
    // A watch may have closed the database.
    if (this.#ended) return;
    this.#disconnect();
    // Full jitter: thousands of pages come back over some seconds, not all at once.
    const most = Math.min(15_000, 250 * 2 ** this.#failures++);
    this.#retry = setTimeout(() => this.#open(), Math.random() * most);
    this.#set("offline");
  }

  /** @param {number} [code] 1000 tells the server to end the ephemeral keys at once. */
  #disconnect(code) {
    clearTimeout(this.#silence);
    clearTimeout(this.#retry);
    const socket = this.#socket;
    this.#socket = this.#retry = undefined;
    this.#ready = this.#isLoggingIn = false;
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

  /** @param {Status} status @param {NuntwistError} error */
  #end(status, error) {
    this.#ended ??= error;
    this.#events.abort();
    this.#disconnect(1000);
    const watches = [...this.#watches, ...this.#listeners];
    for (const held of [this.#watches, this.#listeners, this.#sources, this.#windows, this.#known]) {
      held.clear();
    }
    this.#tell();
    for (const { reject } of this.#requests.values()) reject(error);
    this.#requests.clear();
    this.#set(status);
    if (status === "refused") for (const { onError } of watches) safely(() => onError?.(error));
  }

  /** Close the connection; the page's ephemeral keys end. */
  close() {
    this.#end("closed", failure("closed", "the connection was closed"));
  }

  // -- requests ------------------------------------------------------------------------------

  /** Send a message, unless it is so long that the server would close the connection.
   * @param {object} message */
  #write(message) {
    const text = encode({ jsonrpc: "2.0", ...message });
    if (text.length * 3 > this.#limit && new TextEncoder().encode(text).length > this.#limit) {
      throw failure("too_large", `the limit is ${this.#limit} bytes`);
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
   * @param {{isUpdate?: boolean, makeKey?: () => string}} [how] `makeKey` gives the key when the
   *   request is first sent
   * @returns {Promise<any>} */
  #call(method, { signal, ...params }, { isUpdate, makeKey } = {}) {
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      if (this.#ended) throw this.#ended;
      const id = ++this.#lastId;
      const request = { id, method, params: copyOf(params), makeKey, resolve, reject, sent: 0 };
      for (const { op = "set", key } of isUpdate ? [] : operationsOf(request)) {
        if (op === "set" || op === "remove") this.#updates.delete(key);
      }
      signal?.addEventListener("abort", () => {
        if (this.#requests.delete(id)) reject(signal.reason);
        this.#sendWaiting();
      });
      this.#requests.set(id, request);
      this.#sendWaiting();
    });
  }

  /** Send the requests that wait, in order, as far as the server takes them.
   *
   * A write gets its number when it is first sent. The server runs it only if each earlier number
   * is done or covered by `answered`. A write that was sent and then given up leaves a gap, so the
   * writes behind it wait until those before it are answered. */
  #sendWaiting() {
    if (!this.#ready || this.#isLoggingIn) return;
    if (this.#unrenewed.size) this.#renew();
    // These are the numbers of the first and the last unanswered write before the request.
    let first = 0, last = 0;
    for (const request of this.#requests.values()) {
      const once = request.method === "get" ? 0 : request.once ?? this.#lastWrite + 1;
      if (request.socket !== this.#socket) {
        if (once && first && (once > last + 1 || once >= first + UNANSWERED)) return;
        if (!this.#send(request, once, (first || once) - 1)) continue;
      }
      if (!once) continue;
      // A gap between writes that this connection has sent does not close.
      if (!first || once === last + 1) last = once;
      first ||= once;
    }
  }

  /** Send a request, or else reject it; gives whether it was sent.
   * @param {any} request @param {number} once its number; 0 for a read
   * @param {number} answered the number up to which no write waits for an answer */
  #send(request, once, answered) {
    const { id, method, params, sent } = request;
    try {
      if (once && sent && sent < Date.now() - UNSURE_MS) {
        const message = "it may have been done: the connection was lost for too long";
        throw failure("outcome_unknown", message);
      }
      if (request.makeKey) params.key ??= request.makeKey();
      const numbered = once && { once, answered, again: sent > 0 };
      this.#write({ id, method, params: { ...params, ...numbered } });
    } catch (error) {
      this.#requests.delete(id);
      request.reject(error);
      return false;
    }
    Object.assign(request, { once, socket: this.#socket, sent: sent || Date.now() });
    this.#lastWrite = Math.max(this.#lastWrite, once);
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
      // If this fails, the token expires, and the next connection asks for another one.
      return void this.#sendToken(this.#socket).catch(() => {}).then(() => this.#sendWaiting());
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

  /** Record what a request has done to the ephemeral keys.
   * @param {any} request @param {any} result */
  #remember(request, result) {
    if (request.method === "remove" && request.params.pattern) {
      const own = [...this.#ephemeral.keys()].filter((key) => matches(request.params.pattern, key));
      return own.forEach((key) => result.more || this.#ephemeral.delete(key));
    }
    const sums = [...(result.values ?? [result.value])];
    for (const { op = "set", key, value, ephemeral, keep_ttl, ttl_ms } of operationsOf(request)) {
      if (op === "remove" || (op === "set" && !keep_ttl)) this.#ephemeral.delete(key);
      const own = this.#ephemeral.get(key);
      // The sum is null for a page that may not read the key.
      let next = op === "increment" ? sums.shift() ?? undefined : value;
      if (op === "get" && own && own.value === undefined && !rounded.has(result)) {
        own.value = structuredClone(result.value);
      }
      if (!["set", "merge", "increment"].includes(op) || !(own || ephemeral)) continue;
      if (op === "merge") next = own?.value === undefined ? undefined : merged(own.value, value);
      const until = ttl_ms ? Date.now() + ttl_ms : own?.until ?? 0;
      this.#ephemeral.set(key, { value: next, until });
      // A merge has made a key ephemeral whose other members the page does not know.
      if (op === "merge" && !own) this.get(key).catch(() => {});
    }
  }

  /** Restore ephemeral keys after a reconnect, each when the writes to it are answered. */
  #renew() {
    const open = [...this.#requests.values()].flatMap(operationsOf);
    for (const key of this.#unrenewed) {
      if (open.some((one) => one.key === key)) continue;
      this.#unrenewed.delete(key);
      const own = this.#ephemeral.get(key);
      if (!own) continue;
      const ttl_ms = own.until ? own.until - Date.now() : undefined;
      const params = { key, value: own.value, ttl_ms, ephemeral: true, renew: true };
      this.#ask("set", params).catch((error) => {
        if (isTemporary(error)) {
          setTimeout(() => {
            this.#unrenewed.add(key);
            this.#sendWaiting();
          }, RENEW_MS);
        } else if (this.#ephemeral.get(key) === own) {
          // Its time is over, or another session has written it.
          this.#ephemeral.delete(key);
        }
      });
    }
  }

  // -- reading and writing -------------------------------------------------------------------

  /** The value of a key; undefined if there is none.
   * @param {string} key @param {{signal?: AbortSignal}} [options] @returns {Promise<any>} */
  async get(key, options) {
    return (await this.#call("get", { key, ...options })).value;
  }

  /** Ask a query once. `entries` are in its order. If there are more, `next` is the `after` for them.
   * @param {string} pattern @param {Omit<Query, "last"> & {signal?: AbortSignal}} [options]
   * @returns {Promise<{entries: Map<string, any>, prefixes: Map<string, number>, next?: string}>} */
  async query(pattern, options) {
    if ("count" in (options ?? {})) throw failure("invalid", "`count` is a method of its own");
    const params = { pattern, ...options, after: options?.after ?? undefined };
    const { entries, prefixes, next } = await this.#call("get", params);
    const pairs = entries.map((/** @type {any} */ { key, value }) => [key, value]);
    return { entries: new Map(pairs), prefixes: levelsOf(prefixes), next };
  }

  /** The number of keys that match a query.
   * @param {string} pattern
   * @param {Pick<Query, "order_by" | "from" | "to" | "equal"> & {signal?: AbortSignal}} [options]
   * @returns {Promise<number>} */
  async count(pattern, options) {
    return (await this.#call("get", { pattern, ...options, count: true })).count;
  }

  /** Set a key; gives its version.
   * @param {string} key @param {any} value @param {Options} [options] @returns {Promise<string>} */
  async set(key, value, options) {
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
    await this.#call("remove", { key, ...options });
  }

  /** Remove up to 1,000 keys of a pattern, as one transaction. Call it again while there are `more`.
   * @param {string} pattern @param {{signal?: AbortSignal}} [options]
   * @returns {Promise<{removed: number | null, more: boolean}>} */
  async removeMatching(pattern, options) {
    const { removed, more } = await this.#call("remove", { pattern, ...options });
    return { removed, more };
  }

  /** Do several operations, or none of them; gives the sums of its increments.
   * @param {Operation[]} operations @param {{signal?: AbortSignal}} [options]
   * @returns {Promise<{version: string, values: number[]}>} */
  async transaction(operations, options) {
    return this.#call("transaction", { operations, ...options });
  }

  /** Run the command of a plugin, once and in order with the writes; gives its result.
   * @param {string} name @param {string} key @param {any} [value]
   * @param {{signal?: AbortSignal}} [options] @returns {Promise<any>} */
  async call(name, key, value, options) {
    return (await this.#call(name, { key, ...(value !== undefined && { value }), ...options })).value;
  }

  /** Change a value by a function, again if another page was faster. The function gets a copy of
   * the value, or undefined for a missing key. It returns the new value, or `REMOVE` to remove the
   * key, or undefined to change nothing. Gives the new value; undefined if none was written.
   *
   * It fails with `conflict` if this page sets or removes the key before it is done, so that it
   * cannot undo that later write. It fails with `invalid` if the stored value has a number that
   * JavaScript would round.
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
    const read = () => this.#call("get", { key, signal });
    const cached = this.#known.get(key);
    let known = cached && !rounded.has(cached) ? cached : await read();
    for (;;) {
      const { value, version } = known;
      const next = await change(structuredClone(value));
      if (this.#updates.get(key) !== queue) {
        throw failure("conflict", "this page has set or removed the key meanwhile");
      }
      if (next === undefined) {
        // No condition is sent that would show the cached value to be old, so ask the server.
        if (known !== cached || (known = await read()).version === version) return;
        continue;
      }
      if (next !== REMOVE && rounded.has(known)) {
        throw failure("invalid", `JavaScript would round a number in ${key}: use merge or set`);
      }
      const params = { key, signal, ...(version ? { if_version: version } : { if_exists: false }) };
      try {
        if (next === REMOVE) {
          if (version) await this.#call("remove", params, { isUpdate: true });
          return;
        }
        const write = { ...params, value: next, keep_ttl: true, ttl_ms, ephemeral };
        await this.#call("set", write, { isUpdate: true });
        return next;
      } catch (/** @type {any} */ error) {
        if (error.kind !== "conflict") throw error;
        known = error.data.version ? error.data : await read();
      }
    }
  }

  /** Add a value under a new key that begins with a prefix; gives the key. These keys sort by the
   * time, on the clock of the server, at which they were sent.
   * @param {string} prefix @param {any} value @param {Options} [options] @returns {Promise<string>} */
  async add(prefix, value, options) {
    let key = "";
    // The time of the server is known only after a login.
    const makeKey = () => {
      this.#lastTime = Math.max(Math.floor(performance.now() + this.#ahead), this.#lastTime + 1);
      return (key = prefix + this.#lastTime.toString(36).padStart(9, "0") + random().slice(0, 8));
    };
    await this.#call("set", { value, ...options }, { makeKey });
    return key;
  }

  /** Send a value to the pages that listen to a key now. It is not stored. Of frequent values for
   * one key, the newest is sent every 50 ms. It throws `invalid` for what is no JSON value.
   * @param {string} key @param {any} value @returns {void} */
  publish(key, value) {
    const params = copyOf({ key, value });
    const isEarly = this.#published.has(key);
    this.#published.set(key, isEarly || (this.#ready && this.#isLoggingIn) ? params : undefined);
    if (isEarly) return;
    setTimeout(() => {
      const next = this.#published.get(key);
      this.#published.delete(key);
      if (next) this.publish(key, next.value);
    }, 50);
    if (this.#ready && !this.#isLoggingIn) this.#write({ method: "publish", params });
  }

  // -- watching ------------------------------------------------------------------------------

  /** Keep a key, or all keys of a pattern (`cards/*`), as they are on the server. `tell` is called
   * with the value, or with a Map sorted by key, now and after each change. The values are copies
   * for this watch; that of a key stays the same object until the key changes. If the server
   * refuses the watch, now or later, it ends and `onError` is called. With a query, the Map has its
   * answer in its order, 1,000 keys at most; with `count: true`, `tell` gets the number of keys.
   * Gives a function that ends the watch.
   * @template {string} P
   * @overload
   * @param {P} pattern @param {Tell<P>} tell @param {OnError} [onError]
   * @returns {() => void}
   * @overload
   * @param {P} pattern @param {Query & {count: true}} query @param {(count: number) => void} tell
   * @param {OnError} [onError]
   * @returns {() => void}
   * @overload
   * @param {P} pattern @param {Query} query @param {Tell<P>} tell
   * @param {OnError} [onError]
   * @returns {() => void} */
  watch(/** @type {string} */ pattern, /** @type {any[]} */ ...rest) {
    const options = typeof rest[0] === "function" ? {} : rest.shift();
    const [tell, onError] = rest, query = queryOf(pattern, options), isBackwards = options.last > 0;
    // The name of a query has spaces, so it is no pattern and matches no key.
    const name = query ? JSON.stringify(query, null, " ") : pattern;
    // A change replaces the entry of its key, so only values that have changed are copied.
    const copies = new WeakMap();
    /** @param {string} key */
    const valueOf = (key) => {
      const known = this.#known.get(key);
      if (known && !copies.has(known)) copies.set(known, structuredClone(known.value));
      return known && copies.get(known);
    };
    /** @type {Map<string, any> | undefined} */
    let all;
    /** @param {Set<string>} changed */
    const show = (changed) => {
      const window = this.#windowOf(name);
      if (window?.count !== undefined) return tell(window.count);
      if (!pattern.endsWith("*")) return tell(valueOf(pattern), changed, new Map());
      if (!window) {
        const keys = all ? changed : [...this.#known.keys()].filter((key) => matches(pattern, key));
        all = updated(all ?? new Map(), keys, valueOf);
        return tell(new Map(all), changed, new Map());
      }
      const state = new Map(), prefixes = new Map();
      for (const key of isBackwards ? [...window.keys].reverse() : window.keys) {
        if (window.prefixes.has(key)) prefixes.set(key, window.prefixes.get(key));
        else state.set(key, valueOf(key));
      }
      tell(state, changed, prefixes);
    };
    const watch = { name, isTold: false, changed: new Set(), tell: show, onError };
    return this.#add(this.#watches, watch, { pattern, query, hasState: true, isKnown: false });
  }

  /** Be told what other pages publish to a key or pattern. If the server refuses that, now or
   * later, it ends and `onError` is called. Gives a function that ends it.
   * @param {string} pattern @param {(key: string, value: any, from: string) => void} tell
   * @param {OnError} [onError] @returns {() => void} */
  listen(pattern, tell, onError) {
    const listener = { name: pattern, tell, onError };
    return this.#add(this.#listeners, listener, { pattern, hasState: false, isKnown: false });
  }

  /** @param {Set<any>} watches @param {{name: string} & Object<string, any>} watch
   * @param {Source} source */
  #add(watches, watch, source) {
    const { name } = watch, before = this.#sources.get(name);
    watches.add(watch);
    if (this.#ended) {
      queueMicrotask(() => watches.delete(watch) && watch.onError?.(this.#ended));
    } else if (!before || before.hasState < source.hasState) {
      // It is a new object, so an answer that is on its way does not make it known.
      this.#sources.set(name, source);
      if (this.#ready) this.#fetch([name]);
    } else {
      this.#tellSoon();
    }
    return () => {
      if (!watches.delete(watch)) return;
      if ([...this.#watches, ...this.#listeners].some((one) => one.name === name)) return;
      this.#unwatch(name);
    };
  }

  /** @param {string} name */
  #unwatch(name) {
    const { query } = this.#sources.get(name) ?? {};
    this.#sources.delete(name);
    // Until the answer comes, the server goes on, and a state may be on its way.
    const forget = () => this.#forget(query ? [] : [name]);
    if (this.#ready) this.#ask("unwatch", query ? { query } : { patterns: [name] }).then(forget, forget);
    else forget();
  }

  /** End the watches of a source that the server has refused, and call their `onError`.
   * @param {string} name @param {NuntwistError} error */
  #refuse(name, error) {
    const refused = [...this.#watches, ...this.#listeners].filter((one) => one.name === name);
    for (const watch of refused) {
      this.#watches.delete(/** @type {any} */ (watch));
      this.#listeners.delete(watch);
    }
    const { pattern } = this.#sources.get(name) ?? {};
    this.#unwatch(name);
    for (const { onError } of refused) {
      if (onError) safely(() => onError(error));
      else console.error(`nuntwist: no watch of ${pattern}:`, error);
    }
  }

  /** @param {string} name of a source */
  #windowOf(name) {
    return this.#windows.get(this.#sources.get(name)?.id ?? "");
  }

  /** @param {string[]} patterns */
  #knownOf(patterns) {
    return patterns.length ? [...this.#known.keys()].filter((key) => patterns.some((one) => matches(one, key))) : [];
  }

  /** Drop the windows that are not watched, and the keys of some patterns that no watch needs.
   * @param {string[]} patterns */
  #forget(patterns) {
    const ids = new Set([...this.#sources.values()].map(({ id }) => id));
    for (const [id, { keys }] of this.#windows) {
      if (ids.has(id)) continue;
      this.#windows.delete(id);
      for (const key of keys) this.#spare.add(key);
    }
    for (const key of this.#knownOf(patterns)) this.#spare.add(key);
    if (!this.#isPartial) this.#dropSpare();
  }

  /** A key may come before the window that has it, so this waits until the state is whole. */
  #dropSpare() {
    const patterns = [...this.#sources.values()].filter((one) => one.hasState && !one.query);
    const windows = [...this.#windows.values()];
    for (const key of this.#spare) {
      if (patterns.some(({ pattern }) => matches(pattern, key))) continue;
      if (!windows.some(({ members }) => members.has(key))) this.#known.delete(key);
    }
    this.#spare.clear();
  }

  /** Get the state of sources, or what has changed since a position, and then each change.
   * @param {string[]} names several patterns, or one live query @param {string} [since] */
  async #fetch(names, since = "") {
    const sources = names.map((one) => /** @type {Source} */ (this.#sources.get(one)));
    const [{ pattern, query, hasState, isKnown }] = sources;
    const state = { names, keys: new Set(), isResumed: isKnown };
    this.#arriving.add(state);
    try {
      if (!hasState && !isKnown && pattern.endsWith("*")) {
        // A listener does not need the keys of its pattern, so it begins at the present position.
        since = (await this.#ask("watch", { patterns: [] })).position;
      }
      const patterns = query ? [] : names.filter((one) => this.#sources.has(one));
      const { position, reset, window } = await this.#ask("watch", { ...(query ? { query } : { patterns }), since });
      for (const key of reset ? this.#knownOf(patterns) : []) {
        if (!state.keys.has(key)) this.#put({ key, removed: true });
      }
      for (const source of sources) Object.assign(source, { isKnown: true, id: window });
      this.#position = position;
      this.#isPartial = false;
      this.#dropSpare();
    } catch (/** @type {any} */ error) {
      // Another node may be able to answer; the picture and the position stay for it. A limit of
      // orders is not the end of the connection, though.
      if (isTemporary(error) && error.kind !== "rate_limited") {
        return void (this.#arriving.has(state) && this.#lost());
      }
      // The position will go on without them.
      for (const source of sources) source.isKnown = false;
      if (names.length > 1) {
        // One of them may not be read any more.
        await Promise.all(names.map((one) => this.#sources.has(one) && this.#fetch([one])));
      } else if (this.#sources.get(names[0]) === sources[0]) {
        this.#refuse(names[0], error);
      }
      this.#isPartial = false;
    }
    this.#arriving.delete(state);
    this.#tell();
  }

  /** @param {{position?: string, changes: any[], windows?: any[]}} params */
  #change({ position, changes, windows = [] }) {
    for (const change of changes) {
      for (const { keys } of this.#arriving) keys.add(change.key);
      if (change.removed || this.#known.get(change.key)?.version !== change.version) this.#put(change);
    }
    for (const one of windows) this.#move(one);
    this.#isPartial = !position || this.#arriving.size > 0;
    if (position && !this.#isPartial) {
      this.#position = position;
      this.#dropSpare();
    }
    this.#tellSoon();
  }

  /** @param {any} change */
  #put(change) {
    const { key, removed } = change;
    if (removed) this.#known.delete(key);
    else this.#known.set(key, change);
    this.#spare.add(key);
    for (const { name, changed } of this.#watches) {
      if (this.#windowOf(name)?.members.has(key) ?? matches(name, key)) changed.add(key);
    }
  }

  /** Apply a whole window, or what has left it and was placed in it.
   * @param {{id: string, keys?: string[], count?: number, left?: string[], placed?: [number, string][],
   *   prefixes?: {prefix: string, count: number}[]}} message */
  #move({ id, keys, count, left = [], placed = [], prefixes }) {
    /** @type {Window} */
    const window = this.#windows.get(id) ?? { keys: [], members: new Set(), prefixes: new Map() };
    const { members } = window, moved = new Set([...left, ...placed.map(([, key]) => key)]);
    this.#windows.set(id, window);
    if (keys) {
      const now = new Set(keys);
      left = window.keys.filter((key) => !now.has(key));
      for (const key of [...left, ...keys.filter((one) => !members.has(one))]) moved.add(key);
    }
    window.keys = keys ?? window.keys.filter((key) => !moved.has(key));
    for (const [place, key] of placed) window.keys.splice(place, 0, key);
    for (const key of moved) members.add(key);
    for (const key of left) {
      members.delete(key);
      window.prefixes.delete(key);
      this.#spare.add(key);
    }
    for (const [prefix, number] of levelsOf(prefixes)) {
      if (window.prefixes.get(prefix) !== number) moved.add(prefix);
      window.prefixes.set(prefix, number);
    }
    for (const watch of this.#watches) {
      if (this.#windowOf(watch.name) !== window) continue;
      for (const key of moved) watch.changed.add(key);
      watch.isTold &&= window.count === count;
    }
    window.count = count;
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
    // After a reconnect all watches go on together, so that a transaction is seen whole.
    if ([...this.#arriving].some(({ isResumed }) => isResumed)) return;
    const arriving = new Set([...this.#arriving].flatMap(({ names }) => names));
    for (const watch of this.#watches) {
      const { name, changed } = watch;
      const isNews = changed.size || !watch.isTold;
      if (!isNews || !this.#sources.get(name)?.isKnown || arriving.has(name)) continue;
      watch.changed = new Set();
      watch.isTold = true;
      safely(() => watch.tell(changed));
    }
    // After a reconnect the change of a write comes with the state.
    if (!arriving.size) for (const settle of this.#answered.splice(0)) settle();
  }

  /** @param {{key: string, value: any, from: string}} params */
  #hear({ key, value, from }) {
    for (const { name, tell } of this.#listeners) {
      if (matches(name, key)) safely(() => tell(key, structuredClone(value), from));
    }
  }
}

/** The public name that a node gives to a session: the first half of the SHA-256 (FIPS 180-4) of
 * its secret name. `crypto.subtle` is asynchronous, and missing on plain http.
 * @param {string} secret Up to 55 ASCII characters, which make one block. */
function publicName(secret) {
  const primes = /** @type {number[]} */ ([]);
  for (let n = 2; primes.length < 64; n++) if (primes.every((prime) => n % prime)) primes.push(n);
  const fraction = (/** @type {number} */ root) => ((root % 1) * 2 ** 32) | 0;
  const rotate = (/** @type {number} */ word, /** @type {number} */ by) => (word >>> by) | (word << -by);
  const words = new Int32Array(64);
  [...secret, "\x80"].forEach((one, at) => (words[at >> 2] |= one.charCodeAt(0) << (24 - 8 * (at % 4))));
  words[15] = 8 * secret.length;
  for (let at = 16; at < 64; at++) {
    const [x, y] = [words[at - 15], words[at - 2]];
    words[at] = words[at - 16] + words[at - 7] +
      (rotate(x, 7) ^ rotate(x, 18) ^ (x >>> 3)) + (rotate(y, 17) ^ rotate(y, 19) ^ (y >>> 10));
  }
  const start = primes.slice(0, 8).map((prime) => fraction(Math.sqrt(prime)));
  const end = primes.reduce(([a, b, c, d, e, f, g, h], prime, at) => {
    const first = h + (rotate(e, 6) ^ rotate(e, 11) ^ rotate(e, 25)) + ((e & f) ^ (~e & g)) +
      fraction(Math.cbrt(prime)) + words[at];
    const second = (rotate(a, 2) ^ rotate(a, 13) ^ rotate(a, 22)) + ((a & b) ^ (a & c) ^ (b & c));
    return [(first + second) | 0, a, b, c, (d + first) | 0, e, f, g];
  }, start);
  return end.slice(0, 4).map((word, at) => ((word + start[at]) >>> 0).toString(16).padStart(8, "0")).join("");
}

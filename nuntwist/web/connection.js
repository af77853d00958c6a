// The connection to a node: which URL is next, the back-off, the login, silence, and the status.

import { failure, isTemporary, NuntwistError, safely } from "./errors.js";
import { decode, encode, publicName, random } from "./values.js";

/** @import { Settings, Status } from "./nuntwist.js" */
/** What a connection tells its owner.
 * @typedef {object} ConnectionEvents
 * @property {() => Promise<void>} onLogin A new socket has logged in. The status becomes `online`
 *   when the promise is fulfilled.
 * @property {(user: string | null, roles: string[]) => void} onUser A login was answered.
 * @property {() => void} onOtherUser A login has named another user, so the session must end.
 * @property {() => void} onRenewal A new token was sent on the same socket, so writes may go on.
 * @property {(message: any) => void} onMessage A message has come that answers no `ask`.
 * @property {(id: number) => void} onNotDone The node has not run a request, and asks for a retry.
 * @property {(position: string) => void} onPosition A silent node has told its position.
 * @property {() => void} onLosing The socket is about to be given up for another one.
 * @property {() => void} onDisconnect The socket is gone.
 * @property {(error: NuntwistError, isRefused: boolean) => void} onEnd No socket will follow.
 * @property {(status: Status) => void} onStatus The status has changed. */

/** A socket has to open within this time in the first round over the URLs. Each round adds it. */
const OPEN_MS = 5_000;
/** After this time without a message, the node is asked for one. */
const SILENCE_MS = 35_000;
/** The node has to answer that within this time. */
const ANSWER_MS = 10_000;
/** The longest wait before the first new attempt. It doubles with each failure. */
const FIRST_RETRY_MS = 250;
const LAST_RETRY_MS = 15_000;

/** The token of the browser's anonymous user. Without `localStorage`, it lasts as long as this
 * object. */
export class AnonymousToken {
  /** The token that this page has got last. @type {string | undefined} */
  own;
  #name;

  /** @param {string} database It tells the databases of an origin apart. */
  constructor(database) {
    this.#name = `nuntwist user ${database}`;
  }

  /** The token with which to log in. Another tab may have stored it. */
  read() {
    try {
      return localStorage.getItem(this.#name) ?? this.own;
    } catch {
      return this.own;
    }
  }

  /** @param {string} token */
  keep(token) {
    this.own = token;
    try {
      localStorage.setItem(this.#name, token);
    } catch {
      // There is no storage, as in Node.js, or the browser forbids it.
    }
  }
}

/** One session with a database, over one socket after another. */
export class Connection {
  /** The secret name of the session. */
  #session = random();
  /** The public name of the session. */
  id = publicName(this.#session);
  /** The user of the first login. It is null for a token without one, and undefined before.
   * @type {string | null | undefined} */
  user;
  /** @type {WebSocket | undefined} */
  socket;
  /** Whether the login of this socket was answered. */
  isReady = false;
  /** Why there will be no further socket. @type {NuntwistError | undefined} */
  ended;

  #settings;
  #events;
  #anonymous;
  /** @type {Status} */
  #status = "connecting";
  /** Whether a login is on its way. Writes wait for its answer, which may name another user. */
  #isLoggingIn = false;
  /** Whether the browser has stopped the page, as in the back/forward cache. */
  #isFrozen = false;
  /** Removes the listeners for events of the browser. */
  #listening = new AbortController();
  #failures = 0;
  #attempts = 0;
  /** @type {any} */
  #retry;
  /** @type {any} */
  #silence;
  /** The requests of `ask`, by id. @type {Map<string, any>} */
  #asked = new Map();
  #lastId = 0;
  /** The time of the node minus `performance.now()`, and minus `Date.now()`. */
  #ahead = [0, 0];
  /** Bytes that a message may have. */
  #limit = Infinity;

  /** @param {Settings & {url: string[]}} settings @param {AnonymousToken} anonymous
   * @param {ConnectionEvents} events */
  constructor(settings, anonymous, events) {
    this.#settings = settings;
    this.#anonymous = anonymous;
    this.#events = events;
    // If two tabs have each stored a new user, the one whose token was overwritten follows.
    this.on("storage", () => {
      const isAnonymous = this.isReady && this.user?.startsWith("anon:");
      if (isAnonymous && anonymous.read() !== anonymous.own) this.reconnect();
    });
    for (const type of ["online", "visibilitychange"]) this.on(type, () => this.#wake());
    // `freeze` comes after `pagehide`, so what the page writes as it leaves is still sent.
    const hasFreeze = "onfreeze" in (globalThis.document ?? {});
    this.on(hasFreeze ? "freeze" : "pagehide", () => this.#freeze());
    this.on(hasFreeze ? "resume" : "pageshow", () => this.#resume());
    this.#open();
  }

  /** Whether a write that is sent now is certain to be done as `user`. */
  get canWrite() {
    return this.isReady && !this.#isLoggingIn;
  }

  /** Estimate the time of the node, in milliseconds. `performance.now()` does not follow changes
   * of the user's clock, but it stops while the device sleeps, and then the page is offline. */
  now() {
    return this.isReady ? performance.now() + this.#ahead[0] : Date.now() + this.#ahead[1];
  }

  /** Listen to an event of the browser until the connection ends.
   * @param {string} type @param {() => void} call */
  on(type, call) {
    globalThis.addEventListener?.(type, call, { capture: true, signal: this.#listening.signal });
  }

  /** Send a message. It throws `too_large` if the node would close the connection for its length.
   * @param {object} message */
  send(message) {
    const text = encode({ jsonrpc: "2.0", ...message });
    if (text.length * 3 > this.#limit && new TextEncoder().encode(text).length > this.#limit) {
      throw failure("too_large", `the limit is ${this.#limit} bytes`);
    }
    this.socket?.send(text);
  }

  /** Ask on this socket. If it is lost, the promise never settles.
   * @param {string} method @param {object} params @returns {Promise<any>} */
  ask(method, params) {
    return new Promise((resolve, reject) => {
      const id = `${method} ${++this.#lastId}`;
      this.#asked.set(id, { resolve, reject });
      this.send({ id, method, params });
    });
  }

  /** Ask for an empty watch. A node that is not current refuses it, and is left.
   * @returns {Promise<{position: string} | void>} */
  probe() {
    return this.ask("watch", { patterns: [] }).catch(() => this.reconnect());
  }

  /** Give up the socket, and try the next URL after a while.
   * @param {number} [least] the milliseconds that the node has asked to wait */
  reconnect(least = 0) {
    this.#events.onLosing();
    // A watch may have closed the database.
    if (this.ended) return;
    this.#disconnect();
    // With full jitter, thousands of pages come back over some seconds and not all at once.
    const most = Math.min(LAST_RETRY_MS, FIRST_RETRY_MS * 2 ** this.#failures++);
    this.#retry = setTimeout(() => this.#open(), least + Math.random() * most);
    this.#setStatus("offline");
  }

  /** End the connection for good.
   * @param {Status | undefined} status none if another session follows
   * @param {NuntwistError} error */
  end(status, error) {
    if (this.ended) return;
    this.ended = error;
    this.#listening.abort();
    this.#disconnect(1000);
    if (status) this.#setStatus(status);
    this.#events.onEnd(error, status === "refused");
  }

  #open() {
    clearTimeout(this.#retry);
    this.#retry = undefined;
    const { url, database } = this.#settings;
    // The node ignores the query. A proxy chooses the set by it.
    const query = `?database=${encodeURIComponent(database)}`;
    const socket = (this.socket = new WebSocket(url[this.#attempts++ % url.length] + query));
    socket.onopen = () => this.#login(socket);
    // Node gives several messages in one task. What awaits an answer must run before the next one.
    let inbox = Promise.resolve();
    socket.onmessage = ({ data }) => {
      inbox = inbox.then(() => safely(() => socket === this.socket && this.#receive(data)));
    };
    socket.onclose = socket.onerror = () => socket === this.socket && this.reconnect();
    this.#heard(Math.min(SILENCE_MS, OPEN_MS * (1 + Math.floor(this.#failures / url.length))));
  }

  /** After a sleep, or on another network, a connection may be lost without a sign. */
  #wake() {
    if (this.#retry) this.#open();
    else if (this.isReady) this.#check();
  }

  /** The browser keeps the connection of a stopped page open, and so its ephemeral keys. */
  #freeze() {
    this.#isFrozen = true;
    this.#disconnect(1000);
    this.#setStatus("offline");
  }

  #resume() {
    if (!this.#isFrozen) return;
    this.#isFrozen = false;
    this.#open();
  }

  /** @param {number} [patience] the milliseconds of silence that may follow */
  #heard(patience = SILENCE_MS) {
    clearTimeout(this.#silence);
    this.#silence = setTimeout(() => (this.isReady ? this.#check() : this.reconnect()), patience);
  }

  #check() {
    clearTimeout(this.#silence);
    this.#silence = setTimeout(() => this.reconnect(), ANSWER_MS);
    // The answer has the position, which would grow old while other keys change.
    this.probe().then((answer) => answer && this.#events.onPosition(answer.position));
  }

  /** Log in with the token of the page, or else as the anonymous user of the browser.
   * @param {WebSocket} socket */
  async #sendToken(socket) {
    const { database, user, getToken } = this.#settings;
    const given = getToken ? await getToken() : this.#settings.token;
    if (socket !== this.socket) throw new Error("the connection was lost meanwhile");
    const token = given || this.#anonymous.read();
    this.#isLoggingIn = true;
    try {
      const answer = await this.ask("login", { database, token, user, session: this.#session });
      if (socket !== this.socket) return;
      if (answer.token) {
        // Another tab has stored its user meanwhile, and the next login is as that user.
        if (![token, answer.token].includes(this.#anonymous.read())) return this.reconnect();
        this.#anonymous.keep(answer.token);
      }
      if (this.user !== undefined && answer.user !== this.user) return this.#events.onOtherUser();
      this.user = answer.user;
      this.#ahead = [answer.time - performance.now(), answer.time - Date.now()];
      this.#limit = answer.message_limit;
      this.#events.onUser(answer.user, answer.roles ?? []);
    } finally {
      this.#isLoggingIn = false;
    }
  }

  /** @param {WebSocket} socket */
  async #login(socket) {
    this.#heard();
    try {
      await this.#sendToken(socket);
    } catch (/** @type {any} */ error) {
      if (socket !== this.socket) return;
      console.error(`nuntwist: no login to ${this.#settings.database}:`, error);
      const isRefusal = error instanceof NuntwistError && !isTemporary(error);
      // The next token of getToken may be right, but no token helps if there is no such database.
      const isFinal = isRefusal && (!this.#settings.getToken || error.kind === "not_found");
      return isFinal ? this.end("refused", error) : this.reconnect(error.data?.retry_after_ms);
    }
    if (socket !== this.socket) return;
    this.isReady = true;
    await this.#events.onLogin();
    if (socket !== this.socket) return;
    this.#failures = 0;
    this.#setStatus("online");
  }

  /** @param {string} text */
  #receive(text) {
    let message;
    try {
      message = decode(text);
    } catch {
      // It may have stood for a change or an answer, which another connection will bring.
      return this.reconnect();
    }
    const { id, method, params, result, error } = message;
    this.#heard();
    if (error?.data.retry && error.data.kind === "unavailable") this.#events.onNotDone(id);
    // The rights have changed, the token has expired, or the node has no primary: begin again.
    if (method === "ended" || error?.data.retry) return this.reconnect();
    if (
      method === "event" &&
      params.event === "token-expiring" &&
      this.socket &&
      this.#settings.getToken
    ) {
      // If this fails, the token expires, and the next connection asks for another one.
      return void this.#sendToken(this.socket)
        .catch(() => {})
        .then(this.#events.onRenewal);
    }
    const asked = this.#asked.get(id);
    if (!this.#asked.delete(id)) this.#events.onMessage(message);
    else if (error) asked.reject(new NuntwistError(error));
    else asked.resolve(result);
  }

  /** @param {number} [code] 1000 tells the node to end the ephemeral keys at once. */
  #disconnect(code) {
    clearTimeout(this.#silence);
    clearTimeout(this.#retry);
    const { socket } = this;
    this.socket = this.#retry = undefined;
    this.isReady = this.#isLoggingIn = false;
    this.#asked.clear();
    this.#events.onDisconnect();
    socket?.close(code);
  }

  /** @param {Status} status */
  #setStatus(status) {
    if (status === this.#status) return;
    this.#status = status;
    this.#events.onStatus(status);
  }
}

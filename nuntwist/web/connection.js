// The connection to a node: URL rotation, back-off, login, liveness checks and the status.

import { failure, isTemporary, NuntwistError, safely } from "./errors.js";
import {
  BalancerWatchdog,
  fetchHead,
  OutageWatchdog,
  SLOW_OPEN_MS,
  ResponseWatchdog,
} from "./health.js";
import { TokenSource } from "./tokens.js";
import { kindOf } from "./users.js";
import { decode, encode, publicName, random } from "./values.js";

/** @import { Problem, Settings, Status, Token } from "./nuntwist.js" */
/** @import { Login, Users } from "./users.js" */
/** The callbacks of a connection.
 * @typedef {object} ConnectionEvents
 * @property {() => void} onLoginSent A new socket has sent its login, which watches may follow.
 * @property {() => Promise<void>} onLogin A new socket has logged in. The status becomes `online`
 *   when the promise is fulfilled.
 * @property {(user: string | null, roles: string[]) => Promise<void>} onUser A login has succeeded.
 *   Nothing is sent until the promise is fulfilled.
 * @property {() => void} onOtherUser A login returned a different user, so the session must end.
 * @property {(error: NuntwistError) => void} onRefusal A login was refused, and will be retried.
 * @property {() => void} onRenewal A token refresh has finished, so writes may be sent again.
 * @property {() => void} onResume An outage has ended, and the socket has survived it.
 * @property {(message: any) => void} onMessage A message has arrived that is not a response to
 *   `ask`.
 * @property {(id: number, pause?: number) => void} onNotDone The node has not run a request, and
 *   asks for a retry: on this socket after `pause` milliseconds, or else on a new one or after
 *   the outage.
 * @property {(position: string) => void} onPosition A liveness probe returned the log position.
 * @property {() => void} onLosing The socket is about to be dropped for a reconnect.
 * @property {() => void} onDisconnect The socket is gone.
 * @property {(error: NuntwistError, isRefused: boolean) => void} onEnd The connection has ended for
 *   good.
 * @property {(status: Status, problem?: Problem) => void} onStatus Reports the status and its
 *   cause, which may both be unchanged. */

/** How long the client waits for a node that does not respond at all before it tries the next URL.
 * The timeout grows by this amount after each round in which all URLs have failed. */
const OPEN_MS = 5_000;
/** After this time without a message from the node, the client sends a liveness probe. Since
 * version 2.1, a healthy node prevents that with an empty `changes` message every 25 s. */
const SILENCE_MS = 35_000;
/** The timeout of a liveness probe. */
const PROBE_MS = 10_000;
/** The back-off starts at FIRST_RETRY_MS, and doubles with each failure up to LAST_RETRY_MS. */
const FIRST_RETRY_MS = 250;
const LAST_RETRY_MS = 15_000;
/** The longest back-off at a full or busy node, which could spend all its time on refusals. It
 * applies only if the node has not named a delay. */
const LAST_BUSY_RETRY_MS = 60_000;
/** A node that cannot be reached is usually restarting, and connection attempts put no load on it.
 * So the back-off is capped at RESTART_RETRY_MS for the first RESTART_ATTEMPTS attempts, which take
 * about a minute. */
const RESTART_RETRY_MS = 1_000;
const RESTART_ATTEMPTS = 120;
/** This is added to the back-off while the database or its rules are missing. */
const MISSING_MS = 5_000;
/** Firefox delays new WebSockets to an address at which earlier ones have failed, until a minute
 * has passed without a failure. So after a failure, the client opens a WebSocket there only when an
 * HTTP probe succeeds or a waiting period ends. That period starts at FIRST_PROBING_MS, and doubles
 * with each failed WebSocket up to LAST_PROBING_MS. */
const FIRST_PROBING_MS = 1000;
const LAST_PROBING_MS = 70_000;
/** The close code with which a full or overloaded node refuses a WebSocket. */
const TRY_AGAIN_LATER = 4013;

/** Check over HTTP whether a node is up, and return the status. The probe requests the client's
 * script, because nodes of all versions let any origin read that response.
 * @param {string} address of the node's WebSocket */
const probeScript = async (address) => (await fetchHead(address, "nuntwist.js", OPEN_MS)).status;

/** One session with a database, which continues across reconnects. */
export class ClientConnection {
  /** The secret id of the session. */
  secret;
  /** The public id of the session. */
  id;
  /** The user of the session. Before the first login, it may be assumed from an earlier visit. It
   * is undefined while unknown, and null for a token without a user.
   * @type {string | null | undefined} */
  user;
  /** The response to the last login that has confirmed `user`. @type {any} */
  login;
  /** The retry token for a write that is first sent now: that of the login, with the log index of
   * the latest position. @type {string | undefined} */
  retryToken;
  /** @type {WebSocket | undefined} */
  socket;
  /** Whether the login on this socket has succeeded. */
  isReady = false;
  /** The error that ended the connection for good. @type {NuntwistError | undefined} */
  ended;

  #settings;
  #events;
  #users;
  #tokens;
  /** Whether a login is in flight. Writes wait for it, because it may return another user. */
  #isLoggingIn = false;
  /** The messages that have followed the response to a new socket's login. They wait until its user
   * is checked, because they may have the data of another user.
   * @type {any[] | undefined} */
  #unchecked;
  /** Whether a liveness probe waits for any message. */
  #isProbing = false;
  /** Whether `getToken` has failed in the last attempt to connect. */
  #lacksToken = false;
  /** The token of the login on this socket: undefined before the login, and empty unless it is a
   * visitor's. Any other token is a secret that a route does not need.
   * @type {string | undefined} */
  #token;
  /** Whether the browser has stopped the page, as in the back/forward cache. */
  #isFrozen = false;
  /** Aborting this controller removes the listeners for browser events. */
  #listening = new AbortController();
  /** When `retryToken` was last renewed, or a probe was sent to renew it. */
  #retryTokenAt = 0;
  #failures = 0;
  #attempts = 0;
  /** The address of the latest attempt to connect. */
  #address = "";
  /** The addresses whose last WebSocket has not opened. Each has a period during which, in Firefox
   * or without a token, an HTTP probe must succeed before the next attempt.
   * @type {Map<string, {since: number, duration: number}>} */
  #unreachable = new Map();
  /** The HTTP probe or the token for which the next socket waits.
   * @type {Promise<unknown> | undefined} */
  #preparing;
  /** The error message of the last failed login, kept so that a repeated error is logged only
   * once. */
  #loginFailure = "";
  /** @type {any} */
  #retry;
  /** @type {any} */
  #silence;
  /** @type {any} */
  #slowOpen;
  /** @type {ResponseWatchdog | BalancerWatchdog | undefined} */
  #watchdog;
  /** The watchdog of all sockets, if there is only one URL. */
  #balancer;
  /** It exists while the node has paused the session. @type {OutageWatchdog | undefined} */
  #outage;
  /** Lets a login continue that has waited for the end of a pause. @type {(value?: any) => void} */
  #onResumed = () => {};
  /** Whether the watches have caught up on this socket. */
  #hasCaughtUp = false;
  /** The chunks of uploads that are in flight. @type {Set<AbortController>} */
  #chunks = new Set();
  /** The requests of `ask`, by id. @type {Map<string, any>} */
  #asked = new Map();
  #lastId = 0;
  /** Clock offsets: the node's time minus `performance.now()`, and minus `Date.now()`. */
  #ahead = [0, 0];

  /** @param {Settings & {url: string[]}} settings @param {Users} users
   * @param {Login | undefined} assumed what the first login is expected to return
   * @param {ConnectionEvents} events */
  constructor(settings, users, assumed, events) {
    if (assumed) this.assume(assumed);
    this.#settings = settings;
    this.#tokens = new TokenSource(settings, this.#listening.signal, (ms) =>
      this.#balancer?.queuedFor(ms),
    );
    this.secret = this.random();
    this.id = publicName(this.secret);
    this.#users = users;
    this.#events = events;
    if (settings.url.length === 1) {
      const ping = () => this.isReady && this.#ping();
      this.#balancer = new BalancerWatchdog(settings.url[0], ping, () => this.#redial());
    }
    // If two tabs each stored a new anonymous user, the tab that was overwritten logs in again.
    this.on("storage", () => {
      const isAnonymous = this.isReady && !this.#tokens.given && this.user?.startsWith("anon:");
      if (isAnonymous && users.readToken() !== users.ownToken) this.reconnect();
    });
    // When the network comes back, restart a connection attempt that is in progress. It began on
    // the previous network, and may hang until its timeout.
    this.on("online", () => (this.#preparing || this.socket?.readyState === 0) && this.reconnect());
    for (const type of ["online", "offline", "visibilitychange"]) this.on(type, () => this.#wake());
    // This event reports a move to another network, but also each new estimate of the bandwidth. So
    // it must not cause an attempt to connect, nor postpone the timeout of a probe.
    const probeIfOpen = () => this.isReady && !this.#isProbing && this.#check();
    const network = Reflect.get(globalThis.navigator ?? {}, "connection");
    network?.addEventListener?.("change", probeIfOpen, { signal: this.#listening.signal });
    // Prefer to disconnect on `freeze`. It comes after `pagehide`, so writes that the application
    // makes in a `pagehide` listener are still sent.
    const hasFreeze = "onfreeze" in (globalThis.document ?? {});
    const freeze = () => this.#freeze();
    // A browser without the `freeze` event disconnects on `pagehide`. That listener is added during
    // the capturing phase, so that it runs after the application's own listeners.
    const last = { once: true, signal: this.#listening.signal };
    if (hasFreeze) this.on("freeze", freeze);
    else this.on("pagehide", () => addEventListener("pagehide", freeze, last));
    this.on(hasFreeze ? "resume" : "pageshow", () => this.#resume());
    this.#open();
  }

  /** The identity under which the browser stores this session's pending writes and cached watches;
   * undefined while the user is unknown. A token without a user is its own identity, because such
   * tokens can have different permissions. */
  get owner() {
    return this.user === null ? [kindOf(this.#settings)] : this.user;
  }

  /** Whether a request that is sent now is certain to run as `user`. */
  get canRead() {
    return this.isReady && !this.#isLoggingIn;
  }

  /** Whether a new socket waits for a login that is likely to succeed. */
  get hasSentLogin() {
    return this.#isLoggingIn && !this.isReady && !this.#loginFailure;
  }

  get canWrite() {
    return this.canRead && !this.isPaused;
  }

  /** Whether the node has lost its engine, and keeps the socket and the watches meanwhile. */
  get isPaused() {
    return !!this.#outage;
  }

  /** Assume the user and the clock offset of an earlier visit, until the first login completes.
   * @param {Login} login */
  assume({ user, ahead }) {
    this.user = user;
    this.#ahead[1] = ahead;
  }

  /** Generate 32 random hexadecimal digits. */
  random() {
    return random(this.#settings.getRandomValues);
  }

  /** Estimate the node's time, in milliseconds. While online, use `performance.now()`, which
   * ignores changes of the system clock. While offline, use `Date.now()`, because
   * `performance.now()` stops while the device sleeps. */
  now() {
    return this.isReady ? performance.now() + this.#ahead[0] : Date.now() + this.#ahead[1];
  }

  /** Listen to an event of the browser until the connection ends.
   * @param {string} type @param {(event: Event) => void} call */
  on(type, call) {
    globalThis.addEventListener?.(type, call, { capture: true, signal: this.#listening.signal });
  }

  /** Send a message. It throws `too_large` if the message exceeds the node's size limit, because
   * the node would close the connection.
   * @param {object} message */
  send(message) {
    const text = encode({ jsonrpc: "2.0", ...message });
    const limit = this.login?.message_limit;
    if (text.length * 3 > limit && new TextEncoder().encode(text).length > limit) {
      throw failure("too_large", `the limit is ${limit} bytes`);
    }
    if ("id" in message) this.#watchdog?.sent();
    // A closing socket would drop the message too, but log an error. Its `close` event follows.
    if (this.socket && this.socket.readyState >= this.socket.CLOSING) return;
    this.socket?.send(text);
  }

  /** Send a request on the current socket only. If the socket is lost, the promise never
   * settles.
   * @param {string} method @param {object} params
   * @param {(result: any) => void} [onResult] It is called before any later message is handled.
   * @returns {Promise<any>} */
  ask(method, params, onResult) {
    return new Promise((resolve, reject) => {
      const id = `${method} ${++this.#lastId}`;
      this.#asked.set(id, { method, onResult, resolve, reject });
      this.send({ id, method, params });
    });
  }

  /** Send an empty watch as a health check. A node whose data may be stale refuses it, which causes
   * a reconnect unless the session is paused.
   * @param {(result: {position: string}) => void} [onResult] @returns {Promise<unknown>} */
  probe(onResult) {
    return this.ask("watch", { patterns: [] }, onResult).catch(() => {
      if (!this.isPaused) this.reconnect();
    });
  }

  /** Drop the socket, and try the next URL after a back-off.
   * @param {number} [least] the minimum delay that the node has requested, in milliseconds
   * @param {Problem} [problem] why the attempt has failed, if its socket has opened
   * @param {Status} [status] the status until then */
  reconnect(least = 0, problem, status = "offline") {
    this.#events.onLosing();
    // `onLosing` calls watch callbacks, which may have closed the database.
    if (this.ended) return;
    this.#warnIfUnreachable();
    this.#disconnect();
    // With full jitter, thousands of clients reconnect over several seconds and not all at once.
    const limit = problem === "busy" && !least ? LAST_BUSY_RETRY_MS : this.#backOffLimit();
    const most = Math.min(limit, FIRST_RETRY_MS * 2 ** this.#failures++);
    this.#retry = setTimeout(() => this.#open(), least + Math.random() * most);
    this.#events.onStatus(status, this.#unreachable.has(this.#address) ? "unreachable" : problem);
  }

  /** Warn once if every URL has failed before the first login, which suggests a wrong address.
   * Unlike a browser, Node.js does not log a failed WebSocket. */
  #warnIfUnreachable() {
    const { url } = this.#settings;
    const isEndOfFirstRound = !this.login && this.#failures === url.length - 1;
    // On a phone, it is normal to start offline.
    const isNodeJs = Reflect.get(globalThis, "process")?.versions?.node;
    if (!isNodeJs || !isEndOfFirstRound) return;
    if (!url.every((address) => this.#unreachable.has(address))) return;
    // A URL may contain the password of a proxy.
    const addresses = url.map((address) => address.replace(/\/\/[^/]*@/, "//")).join(", ");
    console.warn(
      `nuntwist: cannot reach ${addresses}; retrying. Check that the node runs, and that "url" has its HTTP port.`,
    );
  }

  /** The longest back-off after the attempt that has just failed, in milliseconds. */
  #backOffLimit() {
    const { url } = this.#settings;
    const isUnreachable = this.#unreachable.has(url[(this.#attempts - 1) % url.length]);
    return isUnreachable && this.#failures < RESTART_ATTEMPTS ? RESTART_RETRY_MS : LAST_RETRY_MS;
  }

  /** End the connection for good.
   * @param {Status | undefined} status the final status; undefined if another session follows
   * @param {NuntwistError} error */
  end(status, error) {
    if (this.ended) return;
    this.ended = error;
    this.#listening.abort();
    for (const chunk of this.#chunks) chunk.abort();
    this.#disconnect(1000);
    if (status) this.#events.onStatus(status, status === "refused" ? "login_refused" : undefined);
    this.#events.onEnd(error, status === "refused");
  }

  /** Try the next URL. Firefox delays a WebSocket by up to a minute after repeated failures (RFC
   * 6455, section 7.2.3), so in Firefox an HTTP probe first checks that the node is up. The probe
   * also spares a `getToken` that fails while the node is down. A security policy or a proxy may
   * block the probe, so failed probes postpone the attempt only for a limited time. */
  #open() {
    clearTimeout(this.#retry);
    this.#retry = undefined;
    const { url } = this.#settings;
    const address = url[this.#attempts++ % url.length];
    const period = this.#unreachable.get(address);
    const isFirefox = globalThis.navigator?.userAgent?.includes("Firefox/");
    const hasFailed = period && performance.now() < period.since + period.duration;
    const needsProbe = hasFailed && (isFirefox || this.#lacksToken);
    if (!needsProbe) return this.#attempt(address);
    const probing = probeScript(address);
    this.#preparing = probing;
    probing.then((status) => {
      if (probing !== this.#preparing) return;
      if (status < 500) this.#attempt(address);
      else this.reconnect();
    });
  }

  /** Get a token if necessary, and then open a WebSocket. In the other order, a slow `getToken`
   * would use up the time that the node allows for the login. @param {string} address */
  #attempt(address) {
    this.#address = address;
    // A chunk that was aborted at the disconnect could be retried at the old address.
    for (const chunk of this.#chunks) chunk.abort();
    const last = this.#unreachable.get(address);
    const longest = this.#lacksToken ? LAST_RETRY_MS : LAST_PROBING_MS;
    const duration = last ? Math.min(longest, 2 * last.duration) : FIRST_PROBING_MS;
    this.#unreachable.set(address, { since: performance.now(), duration });
    if (this.#tokens.isFresh) this.#dial(address);
    else this.#awaitToken(address);
  }

  /** Open a WebSocket when `getToken` returns. If it is slow or fails, an HTTP probe finds out
   * whether the node is down too. @param {string} address */
  async #awaitToken(address) {
    const fetching = this.#tokens.fetch();
    this.#preparing = fetching;
    const isCurrent = () => fetching === this.#preparing;
    // A service worker would serve the client's script from its cache, so use another path.
    const isDown = async () =>
      isCurrent() && (await fetchHead(address, "healthz", OPEN_MS)).status >= 500;
    // An offline page must not wait for a `getToken` that keeps retrying.
    const patience = globalThis.navigator?.onLine === false ? 0 : SLOW_OPEN_MS;
    this.#slowOpen = setTimeout(async () => {
      if (this.#tokens.mayQueue && patience) return;
      if ((await isDown()) && isCurrent()) this.#events.onStatus("offline", "unreachable");
    }, patience);
    try {
      const token = await fetching;
      if (!isCurrent()) return;
      clearTimeout(this.#slowOpen);
      this.#tokens.keep(token);
      this.#lacksToken = false;
      this.#dial(address);
    } catch (/** @type {any} */ error) {
      const backOff = this.#tokens.mayQueue && error.backOff;
      const isUnreachable = !backOff && (await isDown());
      if (!isCurrent()) return;
      this.#tokens.markStale();
      this.#lacksToken = true;
      if (!isUnreachable) this.#unreachable.delete(address);
      if (backOff) this.reconnect(backOff.ms, backOff.problem);
      else this.#failLogin(error);
    }
  }

  /** Log in with a new token, and repeat that after a failure. The old token's expiry ends the
   * connection, and so the attempts.
   * @param {number} expires when the old token expires, as `Date.now()` counts
   * @param {number} [retries] how often this renewal was repeated already */
  async #renew(expires, retries = 0) {
    const { socket } = this;
    try {
      const token = await this.#tokens.fetch();
      // Many providers return their cached token until shortly before it expires.
      if (token !== this.#tokens.given) return await this.#sendToken(socket, token);
    } catch {
      // The old token is still valid. If it expires, the reconnect reports the error.
    } finally {
      this.#events.onRenewal();
    }
    if (socket !== this.socket) return;
    this.#tokens.retryRenewal(() => this.#renew(expires, retries + 1), expires, retries);
  }

  /** Open a WebSocket. @param {string} address */
  #dial(address) {
    const { database, url } = this.#settings;
    // The node ignores the query string; a proxy can use it to route to a replica set.
    const query = `?database=${encodeURIComponent(database)}`;
    const Socket = this.#settings.WebSocket ?? WebSocket;
    /** @type {WebSocket} */
    const socket = new Socket(address + query);
    this.#preparing = undefined;
    this.socket = socket;
    this.#watchdog = this.#balancer ?? new ResponseWatchdog(url, address, this.#move);
    this.#balancer?.start();
    socket.onopen = () => {
      this.#balancer?.opened();
      clearTimeout(this.#slowOpen);
      this.#unreachable.delete(address);
      this.#login(socket);
    };
    // Node.js delivers several messages in one task. Chain them, so that code which awaits a
    // response runs before the next message is handled.
    let inbox = Promise.resolve();
    socket.onmessage = ({ data }) => {
      inbox = inbox.then(() => safely(() => socket === this.socket && this.#receive(data)));
    };
    const onLost = (/** @type {any} */ event) => {
      if (socket !== this.socket) return;
      if (event?.code !== TRY_AGAIN_LATER) return this.reconnect();
      // Firefox may skip the open event if the close frame arrives with the handshake.
      this.#unreachable.delete(address);
      this.#balancer?.refused();
      // A refusal counts twice, so that a crowd backs off sooner.
      this.#failures++;
      this.reconnect(0, "busy");
    };
    socket.onclose = onLost;
    socket.onerror = onLost;
    this.#awaitOpen(socket, address);
  }

  /** Reconnect to a node that is ready. @param {string} address */
  #move = (address) => {
    this.#attempts = this.#settings.url.indexOf(address);
    this.reconnect();
  };

  /** Wait until the node has its engine again, or another node is ready.
   * @param {number} spread the time over which clients spread their checks, in milliseconds */
  #beginOutage(spread) {
    const { url } = this.#settings;
    // A new socket waits only after each URL was tried, and before it has requested its watches.
    const mayWait = this.isReady ? this.#hasCaughtUp : this.#failures >= url.length;
    if (!mayWait) return this.reconnect(0, "unavailable");
    const others = url.filter((address) => address !== this.#address);
    this.#outage ??= new OutageWatchdog(others.length ? others : url, this.#move);
    this.#outage.spreadOver(spread);
    this.#events.onStatus("offline", "unavailable");
  }

  #endOutage() {
    if (!this.#outage) return;
    this.#outage.stop();
    this.#outage = undefined;
    if (!this.isReady) return this.#onResumed();
    this.#events.onResume();
    this.#events.onStatus("online");
  }

  /** Connect again soon, because a node is ready at the URL. The watchdog has its own back-off. */
  #redial() {
    this.#unreachable.delete(this.#address);
    this.#failures = 0;
    this.reconnect();
  }

  /** Start the connect timeout. A busy node queues handshakes, and each new attempt adds to its
   * load. So the timeout is short only if the node seems dead and there is another one to try.
   * @param {WebSocket} socket @param {string} address */
  #awaitOpen(socket, address) {
    const { url } = this.#settings;
    if (url.length === 1) return this.#resetIdleTimer();
    const round = 1 + Math.floor(this.#failures / url.length);
    this.#resetIdleTimer(Math.min(SILENCE_MS, OPEN_MS * round));
    this.#slowOpen = setTimeout(async () => {
      const isAlive = (await probeScript(address)) === 200;
      const isOpening = socket === this.socket && this.#unreachable.has(address);
      if (isAlive && isOpening) this.#resetIdleTimer(SILENCE_MS - SLOW_OPEN_MS);
    }, SLOW_OPEN_MS);
  }

  /** After a sleep or a network change the connection may be half-open, so check it at once. */
  #wake() {
    if (this.#retry) this.#open();
    else if (this.isReady) this.#check();
  }

  /** Disconnect when the page is frozen. Otherwise the browser would keep the socket open, and the
   * node would keep the page's ephemeral keys. */
  #freeze() {
    this.#isFrozen = true;
    this.#tokens.markStale();
    this.#disconnect(1000);
    this.#events.onStatus("offline");
  }

  #resume() {
    if (!this.#isFrozen) return;
    this.#isFrozen = false;
    this.#open();
  }

  /** Restart the idle timer. @param {number} [timeout] in milliseconds */
  #resetIdleTimer(timeout = SILENCE_MS) {
    this.#isProbing = false;
    clearTimeout(this.#silence);
    this.#silence = setTimeout(() => (this.isReady ? this.#check() : this.reconnect()), timeout);
  }

  #check() {
    this.#isProbing = true;
    clearTimeout(this.#silence);
    this.#silence = setTimeout(() => this.reconnect(), PROBE_MS);
    this.#ping();
  }

  #ping() {
    // Save the returned log position, from which a reconnect resumes. Otherwise it would become too
    // old to resume from while only unwatched keys change.
    this.probe(({ position }) => this.#events.onPosition(position));
  }

  /** Return the HTTP address of a path on the current node. @param {string} path */
  urlOf(path) {
    return this.#address.replace(/^ws(.*)\/v1\/ws$/, "http$1") + path;
  }

  /** Track a chunk of an upload, which may be the only request that can reveal a frozen node. It is
   * aborted when the client reconnects or ends. Returns a function to call when the attempt is over.
   * @param {AbortController} chunk */
  trackChunk(chunk) {
    const { socket } = this;
    this.#watchdog?.sent();
    this.#chunks.add(chunk);
    return () => {
      if (socket === this.socket) this.#watchdog?.received(true);
      this.#chunks.delete(chunk);
    };
  }

  /** Send an HTTP request to the current node, with the user's token.
   * @param {string} path @param {RequestInit} [options] */
  fetch(path, options) {
    if (this.ended) throw this.ended;
    if (this.#token === undefined) throw failure("unavailable", "the client is offline");
    const headers = new Headers(options?.headers);
    if (this.#token) headers.set("Authorization", `Bearer ${this.#token}`);
    return fetch(this.urlOf(path), { ...options, headers });
  }

  /** Log in with the application's token, or else as the anonymous user of the browser.
   * @param {WebSocket | undefined} socket @param {Token} given */
  async #sendToken(socket, given) {
    const { database, user, getToken } = this.#settings;
    await (given ? this.#users.loading : this.#users.refresh());
    if (socket !== this.socket) throw new Error("the connection was lost meanwhile");
    // Prefer the latest anonymous token: the node reissues it when the database token changes.
    const reissued = given && !getToken && this.login?.token;
    const token = reissued || given || this.#users.readToken();
    this.#tokens.markStale();
    this.#isLoggingIn = true;
    try {
      const params = { database, token, user, session: this.secret, client: "pause" };
      const asking = this.ask("login", params);
      if (!this.isReady) this.#events.onLoginSent();
      const response = await asking;
      if (socket !== this.socket) return;
      this.#balancer?.loggedIn(response.node);
      const ahead = [response.time - performance.now(), response.time - Date.now()];
      if (response.token && !given) {
        const isSaved = await this.#users.keepToken(response.token, token);
        if (socket !== this.socket) return;
        // If another tab has stored a different anonymous user meanwhile, reconnect as that user.
        if (!isSaved) return this.reconnect();
      }
      const login = {
        user: response.user,
        roles: response.roles ?? [],
        ahead: ahead[1],
      };
      this.#users.keepLogin(this.#settings, login);
      if (this.user !== undefined && login.user !== this.user) return this.#events.onOtherUser();
      this.user = login.user;
      this.login = response;
      this.#tokens.given = given;
      this.retryToken = response.retry_token;
      this.#retryTokenAt = Date.now();
      this.#token = (response.roles && (response.token ?? token)) ?? "";
      this.#ahead = ahead;
      await this.#events.onUser(login.user, login.roles);
    } finally {
      if (socket === this.socket) this.#isLoggingIn = false;
    }
  }

  /** @param {WebSocket} socket */
  async #login(socket) {
    this.#resetIdleTimer();
    try {
      await this.#sendToken(socket, this.#tokens.given);
    } catch (/** @type {any} */ error) {
      if (socket === this.socket) this.#failLogin(error);
      return;
    }
    if (socket === this.socket) this.#handleUnchecked();
    if (socket === this.socket && this.isPaused) {
      await new Promise((resolve) => {
        this.#onResumed = resolve;
      });
    }
    if (socket !== this.socket) return;
    this.#loginFailure = "";
    this.isReady = true;
    await this.#events.onLogin();
    if (socket !== this.socket) return;
    this.#failures = 0;
    this.#hasCaughtUp = true;
    this.#balancer?.online();
    this.#events.onStatus("online");
  }

  /** Retry a failed login, unless its token is wrong and cannot change. @param {any} error */
  #failLogin(error) {
    const { database, getToken } = this.#settings;
    if (error?.message !== this.#loginFailure) {
      console.error(`nuntwist: the login to ${database} failed:`, error);
    }
    this.#loginFailure = error?.message;
    if (!(error instanceof NuntwistError)) return this.reconnect(0, "no_token");
    const problem = error.kind === "rate_limited" ? error.kind : "login_refused";
    const isMissing = error.kind === "not_found";
    // A known user means that a login to this database has succeeded before. So its name is right,
    // and it is probably being restored: retry without reporting a refusal.
    if (isMissing && this.user !== undefined) return this.reconnect(MISSING_MS, problem);
    if (isMissing || (!getToken && error.data.reason === "no_rules")) {
      this.reconnect(MISSING_MS, problem, "refused");
      if (!this.ended) this.#events.onRefusal(error);
    } else if (getToken || isTemporary(error)) {
      // The operator may raise the limit long before the time that the node has named.
      this.reconnect(Math.min(error.data.retry_after_ms ?? 0, LAST_RETRY_MS), problem);
    } else {
      this.end("refused", error);
    }
  }

  /** @param {string} text */
  #receive(text) {
    let message;
    try {
      message = decode(text);
    } catch {
      // The unreadable message may have been a change or a response; a reconnect recovers it.
      return this.reconnect();
    }
    this.#watchdog?.received(message.id != null);
    this.#resetIdleTimer();
    if (this.#unchecked) this.#unchecked.push(message);
    else this.#handle(message);
  }

  /** Handle the messages that have waited for the check of the login's user. */
  #handleUnchecked() {
    const { socket } = this;
    const messages = this.#unchecked ?? [];
    this.#unchecked = undefined;
    for (const message of messages) safely(() => socket === this.socket && this.#handle(message));
  }

  /** @param {any} message */
  #handle(message) {
    const { id, method, params, result, error } = message;
    const asked = this.#asked.get(id);
    if (asked?.method === "login" && !this.isReady) this.#unchecked = [];
    // A refused renewal has its own retries, which keep the connection.
    const isRenewal = this.isReady && asked?.method === "login";
    const mayRetry = error?.data.retry && !isRenewal;
    if (mayRetry && error.data.kind === "rate_limited") {
      return this.#events.onNotDone(id, error.data.retry_after_ms);
    }
    if (mayRetry && error.data.kind === "unavailable") this.#events.onNotDone(id);
    const isUnavailable = (mayRetry && !this.isPaused) || params?.reason === "no primary";
    if (isUnavailable) return this.reconnect(0, "unavailable");
    // The rights have changed, or the token has expired.
    if (method === "ended") return this.reconnect();
    if (params?.event === "paused") return this.#beginOutage(params.text * 1000);
    if (params?.event === "resumed") return this.#endOutage();
    if (params?.event === "token-expiring" && this.#settings.getToken) {
      return void this.#renew(Date.now() + (params.text ?? 0) * 1000);
    }
    this.#renewRetryToken(message);
    if (!this.#asked.delete(id)) return this.#events.onMessage(message);
    if (error) return asked.reject(new NuntwistError(error));
    asked.resolve(result);
    asked.onResult?.(result);
  }

  /** Advance the retry token to the log position of a message. A later write cannot have run before
   * that position, so its retry is safe even if the node has forgotten the sessions of that time.
   * @param {any} message */
  #renewRetryToken({ id, method, params, result }) {
    if (!this.retryToken || !this.isReady) return;
    const position = (this.#asked.has(id) ? result : params)?.position;
    const index = position?.split("-")[1];
    if (index) {
      this.retryToken = this.retryToken.replace(/^\d+/, index);
      this.#retryTokenAt = Date.now();
    } else if (method === "message" && Date.now() > this.#retryTokenAt + SILENCE_MS) {
      // Published messages have no position, and keep the idle timer from sending a probe.
      this.#retryTokenAt = Date.now();
      this.probe();
    }
  }

  /** @param {number} [code] With close code 1000, the node removes the ephemeral keys at once. */
  #disconnect(code) {
    this.#watchdog?.stop();
    this.#outage?.stop();
    this.#outage = undefined;
    this.#hasCaughtUp = false;
    this.#tokens.cancel();
    clearTimeout(this.#slowOpen);
    clearTimeout(this.#silence);
    clearTimeout(this.#retry);
    const { socket } = this;
    this.socket = undefined;
    this.#retry = undefined;
    this.isReady = false;
    this.#token = undefined;
    this.#isLoggingIn = false;
    this.#unchecked = undefined;
    this.#preparing = undefined;
    this.#asked.clear();
    this.#events.onDisconnect();
    socket?.close(code);
  }
}

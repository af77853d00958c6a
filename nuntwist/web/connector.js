// The attempts to connect: the choice of a URL, the back-off, and the HTTP probes of a node whose
// WebSocket is not open yet. The Python client has the same part, in nuntwist/client/connector.py.

import { fetchHead, SLOW_OPEN_MS } from "./health.js";

/** @import { Problem } from "./nuntwist.js" */
/** @import { TokenSource } from "./tokens.js" */
/** The callbacks of a connector.
 * @typedef {object} ConnectorEvents
 * @property {() => void} onAddress An attempt has chosen its `address`.
 * @property {() => void} onPrepared The attempt has a token, so its WebSocket must be opened now.
 * @property {() => void} onUnreachable The node is down, and the attempt still waits for its token.
 * @property {(least?: number, problem?: Problem) => void} onFailure The attempt has failed. The
 *   arguments are those of `backOff`.
 * @property {(error: any) => void} onTokenError The attempt has failed, because `getToken` has. */

/** How long the client waits for a node that does not respond at all before it tries the next URL.
 * The timeout grows by this amount after each round in which all URLs have failed. */
const OPEN_MS = 5_000;
/** How long it waits for a node that is alive, or the only one. */
const MAX_OPEN_MS = 35_000;
/** The back-off starts at FIRST_RETRY_MS, and doubles with each failure up to MAX_RETRY_MS. That
 * is also the longest wait that a refused login can ask for. */
const FIRST_RETRY_MS = 250;
export const MAX_RETRY_MS = 15_000;
/** The longest back-off at a full or busy node, which could spend all its time on refusals. It
 * applies only if the node has not named a delay. */
const MAX_BUSY_RETRY_MS = 60_000;
/** A node that cannot be reached is usually restarting, and connection attempts put no load on it.
 * So the back-off is capped at RESTART_RETRY_MS for the first RESTART_ATTEMPTS attempts, which take
 * about a minute. */
const RESTART_RETRY_MS = 1_000;
const RESTART_ATTEMPTS = 120;
/** Firefox delays new WebSockets to an address at which earlier ones have failed, until a minute
 * has passed without a failure. So after a failure, the client opens a WebSocket there only when an
 * HTTP probe succeeds or a waiting period ends. That period starts at FIRST_PROBING_MS, and doubles
 * with each failed WebSocket up to MAX_PROBING_MS. */
const FIRST_PROBING_MS = 1000;
const MAX_PROBING_MS = 70_000;

/** Check over HTTP whether a node is up, and return the status. The probe requests the client's
 * script, because nodes of all versions let any origin read that response.
 * @param {string} address of the node's WebSocket */
const probeScript = async (address) => (await fetchHead(address, "nuntwist.js", OPEN_MS)).status;

/** Decides when, and at which URL, a connection opens its next WebSocket. */
export class Connector {
  /** The address of the latest attempt. */
  address = "";

  #urls;
  #tokens;
  #events;
  /** The failed attempts since the session was last online. A refusal counts twice. */
  #failures = 0;
  /** This counts all attempts, and so selects the next URL. */
  #attempts = 0;
  /** Whether `getToken` has failed in the last attempt. */
  #lacksToken = false;
  /** The addresses whose last WebSocket has not opened. Each has a period during which, in Firefox
   * or without a token, an HTTP probe must succeed before the next attempt.
   * @type {Map<string, {since: number, duration: number}>} */
  #unreachable = new Map();
  /** Counts the steps of all attempts, so that a late result of an earlier step is ignored. */
  #step = 0;
  /** The back-off, or the timeout of the WebSocket's handshake. @type {any} */
  #timer;
  /** Starts an HTTP probe if a step is slow. @type {any} */
  #slowStep;

  /** @param {string[]} urls the addresses of the nodes' WebSockets
   * @param {TokenSource} tokens @param {ConnectorEvents} events */
  constructor(urls, tokens, events) {
    this.#urls = urls;
    this.#tokens = tokens;
    this.#events = events;
  }

  /** Whether there were as many failures as URLs since the session was last online. */
  get hasEachFailed() {
    return this.#failures >= this.#urls.length;
  }

  /** Whether the latest attempt has not reached its node. */
  get isUnreachable() {
    return this.#unreachable.has(this.address);
  }

  /** Try the next URL. Firefox delays a WebSocket by up to a minute after repeated failures (RFC
   * 6455, section 7.2.3), so in Firefox an HTTP probe first checks that the node is up. The probe
   * also spares a `getToken` that fails while the node is down. A security policy or a proxy may
   * block the probe, so failed probes postpone the attempt only for a limited time. */
  start() {
    const isCurrent = this.#beginStep();
    const address = this.#urls[this.#attempts++ % this.#urls.length];
    const period = this.#unreachable.get(address);
    const isFirefox = globalThis.navigator?.userAgent?.includes("Firefox/");
    const hasFailed = period && performance.now() < period.since + period.duration;
    const needsProbe = hasFailed && (isFirefox || this.#lacksToken);
    if (!needsProbe) return this.#attempt(address);
    probeScript(address).then((status) => {
      if (!isCurrent()) return;
      if (status < 500) this.#attempt(address);
      else this.#events.onFailure();
    });
  }

  /** End the attempt or the back-off that is in progress. */
  stop() {
    this.#step++;
    clearTimeout(this.#timer);
    clearTimeout(this.#slowStep);
  }

  /** Count a failure, and call a function after the back-off.
   * @param {() => void} retry
   * @param {number} least the minimum delay that the node has requested, in milliseconds
   * @param {Problem} [problem] why the attempt has failed */
  backOff(retry, least, problem) {
    const limit = problem === "busy" && !least ? MAX_BUSY_RETRY_MS : this.#backOffLimit();
    const most = Math.min(limit, FIRST_RETRY_MS * 2 ** this.#failures++);
    // With full jitter, thousands of clients reconnect over several seconds and not all at once.
    this.#timer = setTimeout(retry, least + Math.random() * most);
  }

  /** Record that the WebSocket is open. */
  opened() {
    this.stop();
    this.#unreachable.delete(this.address);
  }

  /** Record that a full or busy node has refused the WebSocket. */
  refused() {
    // Firefox may skip the open event if the close frame arrives with the handshake.
    this.#unreachable.delete(this.address);
    // A refusal counts twice, so that a crowd backs off sooner.
    this.#failures++;
  }

  /** Forget the failures so far. */
  resetBackOff() {
    this.#failures = 0;
  }

  /** Record that a node is ready at the present URL, so that the next attempt follows soon. */
  reachable() {
    this.#unreachable.delete(this.address);
    this.resetBackOff();
  }

  /** Choose the URL of the next attempt. @param {string} address */
  prefer(address) {
    this.#attempts = this.#urls.indexOf(address);
  }

  /** Warn if the attempt that has just failed ends a first round in which no URL was reached, which
   * suggests a wrong address. Unlike a browser, Node.js does not log a failed WebSocket. */
  warnIfUnreachable() {
    const urls = this.#urls;
    // On a phone, it is normal to start offline.
    const isNodeJs = Reflect.get(globalThis, "process")?.versions?.node;
    if (!isNodeJs || this.#failures !== urls.length - 1) return;
    if (!urls.every((address) => this.#unreachable.has(address))) return;
    // A URL may contain the password of a proxy.
    const addresses = urls.map((address) => address.replace(/\/\/[^/]*@/, "//")).join(", ");
    console.warn(
      `nuntwist: cannot reach ${addresses}; retrying. Check that the node runs, and that "url" has its HTTP port.`,
    );
  }

  /** End the present step. Returns a function that tells whether the new one is still running. */
  #beginStep() {
    this.stop();
    const step = this.#step;
    return () => step === this.#step;
  }

  /** The longest back-off after the attempt that has just failed, in milliseconds. */
  #backOffLimit() {
    const tried = this.#urls[(this.#attempts - 1) % this.#urls.length];
    const mayBeRestarting = this.#unreachable.has(tried) && this.#failures < RESTART_ATTEMPTS;
    return mayBeRestarting ? RESTART_RETRY_MS : MAX_RETRY_MS;
  }

  /** Get a token if necessary, and then open a WebSocket. In the other order, a slow `getToken`
   * would use up the time that the node allows for the login. @param {string} address */
  #attempt(address) {
    this.address = address;
    this.#events.onAddress();
    const last = this.#unreachable.get(address);
    const longest = this.#lacksToken ? MAX_RETRY_MS : MAX_PROBING_MS;
    const duration = last ? Math.min(longest, 2 * last.duration) : FIRST_PROBING_MS;
    this.#unreachable.set(address, { since: performance.now(), duration });
    if (this.#tokens.isFresh) this.#beginOpening(address);
    else this.#awaitToken(address);
  }

  /** Open a WebSocket when `getToken` returns. If it is slow or fails, an HTTP probe finds out
   * whether the node is down too. @param {string} address */
  async #awaitToken(address) {
    const isCurrent = this.#beginStep();
    const fetching = this.#tokens.fetch();
    // A service worker would serve the client's script from its cache, so use another path.
    const isDown = async () =>
      isCurrent() && (await fetchHead(address, "healthz", OPEN_MS)).status >= 500;
    // An offline page must not wait for a `getToken` that keeps retrying.
    const patience = globalThis.navigator?.onLine === false ? 0 : SLOW_OPEN_MS;
    this.#slowStep = setTimeout(async () => {
      if (this.#tokens.mayQueue && patience) return;
      if ((await isDown()) && isCurrent()) this.#events.onUnreachable();
    }, patience);
    try {
      const token = await fetching;
      if (!isCurrent()) return;
      this.#tokens.keep(token);
      this.#lacksToken = false;
      this.#beginOpening(address);
    } catch (/** @type {any} */ error) {
      const backOff = this.#tokens.mayQueue && error.backOff;
      const isUnreachable = !backOff && (await isDown());
      if (!isCurrent()) return;
      this.#tokens.markStale();
      this.#lacksToken = true;
      if (!isUnreachable) this.#unreachable.delete(address);
      if (backOff) this.#events.onFailure(backOff.ms, backOff.problem);
      else this.#events.onTokenError(error);
    }
  }

  /** Let the WebSocket be opened, with a timeout. A busy node queues handshakes, and each new
   * attempt adds to its load. So the timeout is short only if the node seems dead and there is
   * another one to try. @param {string} address */
  #beginOpening(address) {
    this.#events.onPrepared();
    const isCurrent = this.#beginStep();
    if (this.#urls.length === 1) return this.#failAfter(MAX_OPEN_MS);
    const round = 1 + Math.floor(this.#failures / this.#urls.length);
    this.#failAfter(Math.min(MAX_OPEN_MS, OPEN_MS * round));
    this.#slowStep = setTimeout(async () => {
      const isAlive = (await probeScript(address)) === 200;
      if (isAlive && isCurrent()) this.#failAfter(MAX_OPEN_MS - SLOW_OPEN_MS);
    }, SLOW_OPEN_MS);
  }

  /** @param {number} timeout in milliseconds */
  #failAfter(timeout) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#events.onFailure(), timeout);
  }
}

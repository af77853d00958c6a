// The watchdogs of a WebSocket. Their health checks over HTTP tell a lost node from a busy node or
// a slow network.
//
// The Python client has the same logic, in nuntwist/client/health.py, without the quiet periods
// that only a crowd of pages needs. In place of `IdleWatchdog`, its connection counts ticks.

/** After this time without a message from the node, the client sends a liveness probe. A healthy
 * node prevents that with an empty `changes` message every 25 s. */
export const SILENCE_MS = 35_000;
/** The timeout of a liveness probe. */
const PROBE_MS = 10_000;
/** The timeout of a request after SILENCE_MS and PROBE_MS have passed by the wall clock. Timers
 * miss the time in which the process was frozen or the device slept, and the node has probably
 * given up by then. */
const LAST_CHANCE_MS = 1_000;
/** The timeout of a watchdog's health check. */
const HEALTH_MS = 35_000;
/** The time between two ticks of a watchdog. */
const WATCHDOG_MS = 2_000;
/** After this many ticks without a message, the client checks whether its node is alive. */
const SUSPECT_TICKS = 2;
/** From this tick on, the client looks for another node. A replica set replaces a silent primary
 * sooner, so a slow step that causes no election moves no client either. */
const MOVE_TICKS = 4;
/** A node that has passed a check gets this many extra ticks, so that a crowd checks it rarely. */
const COOLDOWN_TICKS = 3;
/** If a WebSocket has not opened after this time, health checks begin. */
export const SLOW_OPEN_MS = 3_000;
/** A check that takes less than this shows that the network is fast. The four round trips of a new
 * connection then fit into SLOW_OPEN_MS, so a steadily slow network never seems to return. */
const PROMPT_MS = 750;
/** After this many slow responses, the network or the node counts as slow and not as silent. */
const MAX_SLOW_RESPONSES = 3;
/** Behind a load balancer, health checks begin after twice the time that the last WebSocket took to
 * open, but not before this time. */
const MIN_OPEN_MS = 1_000;
/** That time grows only slowly with each move, because several attempts in a row may be routed to
 * the same lost node. */
const OPEN_GROWTH = 1.2;
/** After this time without a message, the node's heartbeat is overdue. */
const OVERDUE_MS = 27_000;
/** The time between a ping and the first health check. */
const PING_MS = 1_000;
/** The time between two checks of a load balancer grows, up to WATCHDOG_MS. */
const FIRST_GAP_MS = 250;
const GAP_GROWTH = 1.5;
/** An open WebSocket is kept for this many checks, so that one is likely to reach its own node. */
const MIN_CHECKS = 5;
/** The timeout of those checks. It is short, because a browser has only six connections to a host
 * over HTTP/1.1. */
const CHECK_MS = 5_000;
/** If no check ends within WATCHDOG_MS, all nodes are probably overloaded, and the checks of a crowd
 * would keep them so. The client then sends none for this time. */
const QUIET_MS = 60_000;
/** A paused client moves when another node has been ready for this long. Nodes notice the beginning
 * and the end of an outage up to 7 seconds apart. */
const READY_MS = 8_000;
/** The check after that time has this many attempts, since one may reach a node that is cut off. */
const CONFIRMATIONS = 3;

/** Send a HEAD request to a node. Returns the response, or the status 503 if there is none. A proxy
 * returns 5xx for a node that is down.
 * @param {string} address of the node's WebSocket @param {string} path
 * @param {number} timeout in milliseconds @param {AbortSignal} [signal] cancels the request
 * @param {RequestCredentials} [credentials] whether to send cookies
 * @returns {Promise<{status: number, headers?: Headers}>} */
export const fetchHead = async (address, path, timeout, signal, credentials = "omit") => {
  const controller = new AbortController();
  const abort = () => controller.abort();
  const timer = setTimeout(abort, timeout);
  signal?.addEventListener("abort", abort);
  try {
    const url = address.replace(/^ws/, "http").replace(/v1\/ws$/, path);
    // Omit the referrer, and usually cookies, because a busy node gives priority to short checks.
    return await fetch(url, {
      method: "HEAD",
      cache: "no-store",
      credentials,
      referrerPolicy: "no-referrer",
      signal: controller.signal,
    });
  } catch {
    return { status: 503 };
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", abort);
  }
};

/** Find out when a silent network returns, while attempts to connect hang. The checks end if the
 * first one ends before the second begins: then the node is only busy, or the network reports its
 * failures, which the back-off handles. Returns a controller that is aborted when the checks end.
 * @param {string} address of the node's WebSocket
 * @param {() => void} onReturn Called if a prompt response follows a silence. */
export const watchSilence = (address, onReturn) => {
  const checks = new AbortController();
  const { signal } = checks;
  let ticks = 0;
  let slowResponses = 0;
  const check = async () => {
    const began = performance.now();
    // With cookies, the check takes the same connections as the request for a token.
    const { status } = await fetchHead(address, "healthz", CHECK_MS, signal, "same-origin");
    if (ticks === 1) checks.abort();
    if (signal.aborted || status >= 500) return;
    const isPrompt = performance.now() - began < PROMPT_MS;
    // The response may have been slow only because it was sent in the silence, or had to connect.
    if (!isPrompt && ++slowResponses < MAX_SLOW_RESPONSES) return void check();
    checks.abort();
    if (isPrompt) onReturn();
  };
  const timer = setInterval(() => {
    // The time in which a page is hidden counts as silence.
    ticks++;
    if (document.visibilityState === "visible") check();
  }, SLOW_OPEN_MS);
  signal.onabort = () => clearInterval(timer);
  return checks;
};

/** Finds out that a silent WebSocket is dead, also if no request waits for a response. */
export class IdleWatchdog {
  /** Whether a liveness probe waits for any message. */
  isProbing = false;

  /** The wall time of the last message. */
  #heardAt = 0;
  #isLastChance = false;
  #ping;
  #onDead;
  /** @type {any} */
  #timer;

  /** @param {() => void} ping Sends a request to which the node responds at once.
   * @param {() => void} onDead Called if no message follows that request in time. */
  constructor(ping, onDead) {
    this.#ping = ping;
    this.#onDead = onDead;
  }

  /** Wait for the next silence, because the WebSocket has opened or a message has arrived. */
  restart() {
    this.stop();
    this.#heardAt = Date.now();
    this.#timer = setTimeout(() => this.probe(), SILENCE_MS);
  }

  /** Record that a request or a probe was sent. The wall clock alone never ends a connection,
   * because the timers of a hidden page are late too. */
  sent() {
    if (this.#isLastChance || Date.now() <= this.#heardAt + SILENCE_MS + PROBE_MS) return;
    this.stop();
    this.isProbing = true;
    this.#isLastChance = true;
    this.#timer = setTimeout(this.#onDead, LAST_CHANCE_MS);
  }

  /** Send a liveness probe now. */
  probe() {
    this.stop();
    this.isProbing = true;
    this.#timer = setTimeout(this.#onDead, PROBE_MS);
    this.#ping();
  }

  stop() {
    this.isProbing = false;
    this.#isLastChance = false;
    clearTimeout(this.#timer);
  }
}

/** Finds another URL when the requests on one WebSocket get no response.
 *
 * Silence alone proves nothing, because the node may be busy or an upload may be slow. So the
 * client moves only if its node ignores a health check while another node passes a later one. */
export class ResponseWatchdog {
  #address;
  #others;
  #move;
  /** This includes the requests that the application has abandoned. */
  #inFlight = 0;
  /** This is negative during a cooldown. */
  #silentTicks = 0;
  /** @type {any} */
  #timer;
  #checks = new AbortController();

  /** @param {string[]} addresses of all nodes @param {string} address of the connected node
   * @param {(address: string) => void} move Called with the node to which to connect. */
  constructor(addresses, address, move) {
    const current = addresses.indexOf(address);
    const rotated = [...addresses.slice(current), ...addresses.slice(0, current)];
    this.#address = address;
    this.#others = rotated.filter((other) => other !== address);
    this.#move = move;
  }

  /** Record that a request was sent. */
  sent() {
    this.#inFlight++;
    this.#schedule();
  }

  /** Record that a message has arrived. @param {boolean} isResponse */
  received(isResponse) {
    if (isResponse) this.#inFlight--;
    this.#silentTicks = Math.min(this.#silentTicks, 0);
  }

  /** Stop for good, because the WebSocket is closed. */
  stop() {
    this.#others = [];
    this.#silentTicks = 0;
    this.#checks.abort();
    clearTimeout(this.#timer);
  }

  #schedule() {
    if (this.#others.length) this.#timer ??= setTimeout(() => this.#tick(), WATCHDOG_MS);
  }

  async #tick() {
    this.#timer = undefined;
    if (this.#inFlight <= 0 && this.#silentTicks >= 0) return;
    this.#schedule();
    this.#silentTicks++;
    if (this.#silentTicks === SUSPECT_TICKS) {
      const isAlive = await this.#passes(this.#address, "healthz");
      if (!isAlive) return;
      this.#silentTicks = -COOLDOWN_TICKS;
      this.#schedule();
    } else if (this.#silentTicks >= MOVE_TICKS) {
      const address = this.#others[(this.#silentTicks - MOVE_TICKS) % this.#others.length];
      const isReady = await this.#passes(address, "readyz");
      if (isReady && this.#silentTicks >= MOVE_TICKS) this.#move(address);
    }
  }

  /** @param {string} address @param {string} path */
  async #passes(address, path) {
    return (await fetchHead(address, path, HEALTH_MS, this.#checks.signal)).status === 200;
  }
}

/** Leaves a silent node when the only URL leads to a load balancer. It serves all WebSockets of a
 * session.
 *
 * Any node may respond to a health check there, so the responses name their nodes. The client moves
 * if its ping gets no response, another node is ready, and its own node responds to no check. A
 * standalone or overloaded node gives no name, and so makes no client move. */
export class BalancerWatchdog {
  #address;
  #ping;
  #move;
  #isRunning = false;
  /** Whether the last login has named no node. */
  #isStandalone = false;
  /** The id of the connected node, after the login. @type {string | undefined} */
  #node;
  /** @type {number | undefined} */
  #openingSince;
  #openMs = SLOW_OPEN_MS;
  /** The moves since the session was last online. */
  #moves = 0;
  /** Until this time, a silence is expected. */
  #quietUntil = 0;
  #inFlight = 0;
  /** Aborts the checks of this silence. @type {AbortController | undefined} */
  #round;
  /** The number of those checks. */
  #checks = 0;
  #isOtherReady = false;
  #hasPromptCheck = false;
  /** @type {any} */
  #timer;

  /** @param {string} address of the WebSocket
   * @param {() => void} ping Sends a request to which the node responds at once.
   * @param {() => void} move Called when the client should connect again. */
  constructor(address, ping, move) {
    this.#address = address;
    this.#ping = ping;
    this.#move = move;
  }

  /** Record how long a token has waited at a node. That node is alive but busy, so the login may
   * be as slow, and the checks of a crowd would only add to the load.
   * @param {number} duration in milliseconds */
  queuedFor(duration) {
    this.#quietUntil = Math.max(this.#quietUntil, performance.now() + 2 * duration);
  }

  /** Record that a full or busy node has refused the WebSocket. The next attempt, which may follow
   * a long back-off, then sends no checks. */
  refused() {
    this.#quietUntil = performance.now() + 2 * QUIET_MS;
  }

  /** Record that a WebSocket begins to open. */
  start() {
    this.#isRunning = true;
    this.#node = undefined;
    this.#inFlight = 0;
    this.#openingSince = performance.now();
    this.#restart();
  }

  /** Record that the WebSocket is open. */
  opened() {
    const duration = performance.now() - (this.#openingSince ?? 0);
    this.#openMs = Math.min(SLOW_OPEN_MS, Math.max(MIN_OPEN_MS, 2 * duration));
    this.#openingSince = undefined;
    this.#restart();
  }

  /** Record the id that the node has given in a login; without one, the watchdog is off.
   * @param {string | undefined} node */
  loggedIn(node) {
    this.#node = node;
    this.#isStandalone = !node;
    this.#restart();
  }

  /** Record that the session has caught up, which ends the back-off. */
  online() {
    this.#moves = 0;
    this.#quietUntil = 0;
    this.#restart();
  }

  /** Record that a request was sent. */
  sent() {
    this.#inFlight++;
    if (this.#inFlight === 1) this.#restart();
  }

  /** Record that a message has arrived. @param {boolean} isResponse */
  received(isResponse) {
    if (isResponse) this.#inFlight--;
    this.#restart();
  }

  /** Record that the WebSocket is closed. */
  stop() {
    this.#isRunning = false;
    this.#restart();
  }

  /** Forget the checks so far, and wait for the next silence. */
  #restart(cooldown = 0) {
    this.#round?.abort();
    this.#round = undefined;
    this.#checks = 0;
    this.#isOtherReady = false;
    this.#hasPromptCheck = false;
    clearTimeout(this.#timer);
    if (this.#isStandalone || !this.#isRunning) return;
    const delay = Math.max(cooldown, this.#quietUntil - performance.now());
    if (this.#openingSince !== undefined) {
      const patience = this.#openMs * OPEN_GROWTH ** this.#moves;
      this.#timer = setTimeout(() => this.#check(), delay + patience);
    } else if (this.#inFlight > 0) {
      // A long response on a slow network looks like silence, so each move doubles the time.
      const patience = WATCHDOG_MS * (1 + Math.random()) * 2 ** this.#moves;
      this.#timer = setTimeout(() => this.#suspect(), delay + Math.min(HEALTH_MS, patience));
    } else {
      this.#timer = setTimeout(this.#ping, OVERDUE_MS);
    }
  }

  #suspect() {
    this.#timer = setTimeout(() => this.#check(), PING_MS);
    this.#ping();
  }

  async #check() {
    // A check may be routed to the lost node, so the next one does not wait for it.
    const gap = Math.min(WATCHDOG_MS, FIRST_GAP_MS * GAP_GROWTH ** this.#checks++);
    this.#timer = setTimeout(() => this.#check(), gap);
    if (this.#moveIfDue()) return;
    this.#round ??= new AbortController();
    const { signal } = this.#round;
    // A sticky cookie leads the first check to the client's own node, which may only be sending a
    // long response. The other checks must be able to reach any node.
    const cookies = this.#checks === 1 ? "same-origin" : "omit";
    const began = performance.now();
    const { status, headers } = await fetchHead(this.#address, "readyz", CHECK_MS, signal, cookies);
    if (signal.aborted) return;
    const node = headers?.get("nuntwist-node");
    const isOther = node && node !== this.#node;
    this.#hasPromptCheck ||= performance.now() - began <= WATCHDOG_MS;
    if (!this.#hasPromptCheck && !isOther && !this.#isOtherReady) {
      this.#quietUntil = performance.now() + QUIET_MS;
      return this.#restart();
    }
    if (status !== 200) return;
    if (!isOther) return this.#restart(COOLDOWN_TICKS * WATCHDOG_MS);
    this.#isOtherReady = true;
    this.#moveIfDue();
  }

  #moveIfDue() {
    const isOpening = this.#openingSince !== undefined;
    const isDue = this.#isOtherReady && (isOpening || this.#checks > MIN_CHECKS);
    if (isDue) {
      this.#moves++;
      this.#move();
    }
    return isDue;
  }
}

/** Looks for a ready node while the client's own node has paused the session. */
export class OutageWatchdog {
  #addresses;
  #move;
  #searches = 0;
  #spread = 0;
  /** The checks that are left for a node that was ready. */
  #confirmations = 0;
  /** @type {any} */
  #timer;
  #checks = new AbortController();

  /** @param {string[]} addresses of the other nodes, or that of the load balancer
   * @param {(address: string) => void} move Called with the address to which to connect. */
  constructor(addresses, move) {
    this.#addresses = addresses;
    this.#move = move;
  }

  /** Check at random times within a duration, which the node chooses for its crowd.
   * @param {number} duration in milliseconds */
  spreadOver(duration) {
    this.#spread = duration;
    if (!this.#confirmations) this.#scheduleSearch();
  }

  /** Stop for good, because the pause has ended or the WebSocket is closed. */
  stop() {
    this.#checks.abort();
    clearTimeout(this.#timer);
  }

  /** @param {number} delay in milliseconds @param {string} address */
  #schedule(delay, address) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#check(address), delay);
  }

  #scheduleSearch() {
    const address = this.#addresses[this.#searches++ % this.#addresses.length];
    this.#schedule(PING_MS + Math.random() * this.#spread, address);
  }

  /** @param {string} address */
  async #check(address) {
    const isConfirmation = this.#confirmations > 0;
    if (isConfirmation) this.#confirmations--;
    if (this.#confirmations) this.#schedule(WATCHDOG_MS, address);
    else this.#scheduleSearch();
    const { signal } = this.#checks;
    const { status } = await fetchHead(address, "readyz", CHECK_MS, signal);
    if (signal.aborted || status !== 200) return;
    if (isConfirmation) {
      this.#move(address);
    } else if (!this.#confirmations) {
      this.#confirmations = CONFIRMATIONS;
      this.#schedule(READY_MS, address);
    }
  }
}

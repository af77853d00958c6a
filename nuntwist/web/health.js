// Health checks over HTTP, which tell a lost node from a busy node or a slow network.
// The Python client has the same logic, in nuntwist/client/health.py.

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

/** Send a HEAD request to a node. Returns the HTTP status, or 503 if there is no response. A proxy
 * returns 5xx for a node that is down.
 * @param {string} address of the node's WebSocket @param {string} path
 * @param {number} timeout in milliseconds @param {AbortSignal} [signal] cancels the request */
export const probeStatus = async (address, path, timeout, signal) => {
  const controller = new AbortController();
  const abort = () => controller.abort();
  const timer = setTimeout(abort, timeout);
  signal?.addEventListener("abort", abort);
  try {
    const url = address.replace(/^ws/, "http").replace(/v1\/ws$/, path);
    // Omit cookies and the referrer, because a busy node gives priority only to short checks.
    const response = await fetch(url, {
      method: "HEAD",
      cache: "no-store",
      credentials: "omit",
      referrerPolicy: "no-referrer",
      signal: controller.signal,
    });
    return response.status;
  } catch {
    return 503;
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", abort);
  }
};

/** Finds another node when the requests on one WebSocket get no response.
 *
 * Silence alone proves nothing, because the node may be busy or an upload may be slow. So the
 * client moves only if its node ignores a health check while another node passes a later one. */
export class Watchdog {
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
    return (await probeStatus(address, path, HEALTH_MS, this.#checks.signal)) === 200;
  }
}

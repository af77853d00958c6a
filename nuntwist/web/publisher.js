// Sends the messages of `publish`, which the node passes on and does not store.

import { MAX_UNANSWERED, THROTTLE_MS } from "./throttle.js";

/** @import { ClientConnection } from "./connection.js" */
/** @import { Requests } from "./requests.js" */

/** The longest time for which the newest throttled message of a key waits for a rate limit. */
const MAX_MESSAGE_WAIT_MS = 5_000;

/** The published messages of a session. */
export class Publisher {
  #connection;
  #requests;
  /** The throttled keys whose interval is running, each with its next message, if any.
   * @type {Map<string, {send: () => void, drop: () => void} | undefined>} */
  #intervals = new Map();
  /** How many throttled messages of each key have no response, and the last that was sent.
   * @type {Map<string, {count: number, last?: object}>} */
  #unanswered = new Map();

  /** @param {ClientConnection} connection @param {Requests} requests */
  constructor(connection, requests) {
    this.#connection = connection;
    this.#requests = requests;
  }

  /** Send a message once, when there is a connection.
   * @param {{key: string, value: any}} params @param {AbortSignal} [signal] */
  async publish(params, signal) {
    await this.#requests.call({ method: "publish", params, isUnnumbered: true }, signal);
  }

  /** Send a message, unless a newer one for its key replaces it or there is no connection. The
   * promise of a message that is dropped in these ways is fulfilled. If a rate limit refuses the
   * newest message, it is sent again, so that the listeners do not keep an old value.
   * @param {{key: string, value: any}} params @param {AbortSignal} [signal]
   * @returns {Promise<void>} */
  async publishThrottled(params, signal) {
    const { key } = params;
    if (!this.#canSend) return;
    if (this.#intervals.has(key)) {
      this.#intervals.get(key)?.drop();
      return new Promise((resolve) => {
        const send = () => resolve(this.publishThrottled(params, signal));
        this.#intervals.set(key, { send, drop: resolve });
      });
    }
    this.#intervals.set(key, undefined);
    this.#startInterval(key);
    const unanswered = this.#unanswered.get(key) ?? { count: 0 };
    this.#unanswered.set(key, unanswered);
    unanswered.count++;
    unanswered.last = params;
    try {
      await this.publish(params, signal);
    } catch (/** @type {any} */ error) {
      if (error.kind === "outcome_unknown" || error === this.#connection.ended) return;
      const wait = error.data?.retry_after_ms;
      if (!(unanswered.last === params && wait <= MAX_MESSAGE_WAIT_MS)) throw error;
      await new Promise((resolve) => setTimeout(resolve, wait));
      const isNewest = unanswered.last === params && !this.#intervals.get(key);
      if (isNewest) return this.publishThrottled(params, signal);
    } finally {
      if (--unanswered.count === 0) this.#unanswered.delete(key);
    }
  }

  get #canSend() {
    return this.#connection.isReady && !this.#connection.hasOutage;
  }

  /** Send the next message of a key after its interval. Further intervals follow while too many of
   * its messages have no response. @param {string} key */
  #startInterval(key) {
    setTimeout(() => {
      const isStalled = (this.#unanswered.get(key)?.count ?? 0) >= MAX_UNANSWERED;
      if (isStalled && this.#canSend) return this.#startInterval(key);
      const next = this.#intervals.get(key);
      this.#intervals.delete(key);
      next?.send();
    }, THROTTLE_MS);
  }
}

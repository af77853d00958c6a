// Sends the messages of `publish`, which the node passes on and does not store.

import { THROTTLE_MS } from "./throttle.js";

/** @import { ClientConnection } from "./connection.js" */
/** @import { Requests } from "./requests.js" */

/** The published messages of a session. */
export class Publisher {
  #connection;
  #requests;
  /** The throttled keys, each with its next message, if any.
   * @type {Map<string, {send: () => void, drop: () => void} | undefined>} */
  #published = new Map();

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
   * promise of a message that is dropped in these ways is fulfilled.
   * @param {{key: string, value: any}} params @param {AbortSignal} [signal]
   * @returns {Promise<void>} */
  async publishThrottled(params, signal) {
    const { key } = params;
    if (!this.#connection.isReady || this.#connection.isPaused) return;
    if (this.#published.has(key)) {
      this.#published.get(key)?.drop();
      return new Promise((resolve) => {
        const send = () => resolve(this.publishThrottled(params, signal));
        this.#published.set(key, { send, drop: resolve });
      });
    }
    this.#published.set(key, undefined);
    setTimeout(() => {
      const next = this.#published.get(key);
      this.#published.delete(key);
      next?.send();
    }, THROTTLE_MS);
    await this.publish(params, signal).catch((error) => {
      if (error.kind !== "outcome_unknown" && error !== this.#connection.ended) throw error;
    });
  }
}

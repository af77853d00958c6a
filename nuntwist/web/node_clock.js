// An estimate of the node's time. The Python client has the same, in nuntwist/client/node_clock.py.

/** The node's time as the last login has returned it, advanced by a clock of the device. */
export class NodeClock {
  /** The node's time minus `Date.now()`, in milliseconds. A later visit starts with this offset. */
  wallOffset = 0;
  /** The node's time minus `performance.now()`. */
  #steadyOffset = 0;

  /** @param {number} [time] the node's present time, in milliseconds since 1970 */
  constructor(time) {
    if (time === undefined) return;
    this.wallOffset = time - Date.now();
    this.#steadyOffset = time - performance.now();
  }

  /** Estimate the node's time, in milliseconds. While online, use `performance.now()`, which
   * ignores changes of the system clock. While offline, use `Date.now()`, because
   * `performance.now()` stops while the device sleeps.
   * @param {boolean} isOnline */
  now(isOnline) {
    return isOnline ? performance.now() + this.#steadyOffset : Date.now() + this.wallOffset;
  }
}

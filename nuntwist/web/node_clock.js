// Estimates the time of the node from the two clocks of the device.
//
// The *wall clock*, `Date.now()`, jumps when it is corrected. The *steady clock*,
// `performance.now()`, never jumps, but stops while the device sleeps. When the two diverge, only
// the node can tell what has happened, so the connection then asks it for the time again.
//
// The Python client has the same class, in nuntwist/client/node_clock.py.

/** If the clocks of the device diverge by more, the client asks the node for the time. */
const MAX_DIVERGENCE_MS = 1000;

/** The clocks of one session. All times are in milliseconds. */
export class NodeClock {
  /** The node's time minus that of the wall clock. A later visit starts with this offset. */
  wallOffset = 0;
  /** The node's time minus that of the steady clock. */
  #steadyOffset = 0;
  /** The total sleep that logins have confirmed. */
  #slept = 0;

  /** Whether the device has slept, or its clock was corrected, since the last login. */
  get hasDiverged() {
    return Math.abs(this.now(true) - this.now(false)) > MAX_DIVERGENCE_MS;
  }

  /** Record the time that the node has given in a login. @param {number} time */
  loggedIn(time) {
    if (this.hasDiverged) this.#slept += Math.max(0, time - this.now(true));
    this.wallOffset = time - Date.now();
    this.#steadyOffset = time - performance.now();
  }

  /** Estimate the node's time. An offline device may sleep, so it follows the wall clock.
   * @param {boolean} isOnline */
  now(isOnline) {
    return isOnline ? performance.now() + this.#steadyOffset : Date.now() + this.wallOffset;
  }

  /** Read a clock for durations. It ignores corrections, and includes a sleep once a login has
   * confirmed it. */
  elapsed() {
    return Math.round(performance.now() + this.#slept);
  }
}

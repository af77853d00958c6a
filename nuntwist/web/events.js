// The listeners of `db.on`, and the properties such as `db.onstatus` that hold one more each.

import { invalid, safely } from "./errors.js";

/** @import { Listeners } from "./nuntwist.js" */
/** The listeners of one event. Each has an object of its own, so that a function can be added twice.
 * `emitted` counts the occurrences of the event.
 * @typedef {{listeners: Set<{callback: Function}>, emitted: number}} EventState */

const EVENT_NAMES = ["status", "problem", "user", "pending", "error", "changes"];

/** The events of one database. */
export class Events {
  #database;
  /** @type {Map<string, EventState>} */
  #events = new Map(EVENT_NAMES.map((name) => [name, { listeners: new Set(), emitted: 0 }]));

  /** @param {object} database has a property such as `onstatus` for each event */
  constructor(database) {
    this.#database = database;
  }

  /** Add a listener; returns a function that removes it. It throws `invalid` for an unknown event.
   * @param {string} name @param {Function} callback */
  add(name, callback) {
    const listeners = this.#events.get(name)?.listeners;
    if (!listeners) throw invalid("event", `must be one of ${EVENT_NAMES.join(", ")}`);
    const listener = { callback };
    listeners.add(listener);
    return () => void listeners.delete(listener);
  }

  /** Call the listeners of an event, and then the database's property.
   * @param {keyof Listeners} name @param {unknown[]} values */
  emit(name, ...values) {
    const event = /** @type {EventState} */ (this.#events.get(name));
    const occurrence = ++event.emitted;
    for (const listener of [...event.listeners]) {
      if (event.listeners.has(listener)) safely(() => listener.callback(...values));
      // The listener has caused a newer event, as by closing the database. The others have received
      // that one, and must not end with an outdated value.
      if (event.emitted !== occurrence) return;
    }
    safely(() => Reflect.get(this.#database, `on${name}`)?.apply(this.#database, values));
  }
}

// Builds the results of `watch` from the node's state and the pending writes. A view copies only the
// values that have changed, so that the others keep their identity.

import { firstIndex } from "./maps.js";
import { fieldAt, placeOf } from "./order.js";
import { MAX_IN_WINDOW } from "./state.js";
import { cloneOf, compare } from "./values.js";

/** @import { Pending } from "./pending.js" */
/** @import { Subscription, SubscriptionState, Window } from "./state.js" */
/** The arguments of a watch's callback. `isReordered` says that the result differs from the last
 * one even if no key has changed. A Map in `result` may be the view's own, which the next update
 * changes.
 * @typedef {{result: any, changed: Set<string>, prefixes?: Map<string, number>,
 *   isReordered?: boolean}} ViewUpdate */
/** @typedef {object} View
 * @property {(changed: Set<string>) => ViewUpdate} update Builds the next result.
 * @property {(key: string, value: any) => boolean} [isAffectedBy] Whether a pending write of a
 *   matching key can change the result. Without this method, each one can. */

/** The value of one key. @implements {View} */
export class KeyView {
  #key;
  #pending;
  /** @type {any} */
  #value;

  /** @param {string} key @param {Pending} pending */
  constructor(key, pending) {
    this.#key = key;
    this.#pending = pending;
  }

  /** @param {Set<string>} changed */
  update(changed) {
    if (changed.size || this.#value === undefined) {
      this.#value = cloneOf(this.#pending.valueOf(this.#key));
    }
    return { result: this.#value, changed };
  }
}

/** The keys of a pattern with their values, in the order of the keys. @implements {View} */
export class PatternView {
  #pattern;
  #pending;
  /** @type {Map<string, any> | undefined} */
  #rows;
  /** An upper bound of the keys in `#rows`. A greater key can be appended without sorting. */
  #last = "";

  /** @param {string} pattern @param {Pending} pending */
  constructor(pattern, pending) {
    this.#pattern = pattern;
    this.#pending = pending;
  }

  /** @param {Set<string>} changed */
  update(changed) {
    const keys = this.#rows ? changed : this.#pending.keysOf(this.#pattern);
    let rows = this.#rows ?? new Map();
    let isSorted = true;
    for (const key of keys) {
      const value = this.#pending.valueOf(key);
      if (value === undefined) {
        rows.delete(key);
        continue;
      }
      if (compare(this.#last, key) < 0) this.#last = key;
      else isSorted &&= rows.has(key);
      rows.set(key, cloneOf(value));
    }
    if (!isSorted) rows = new Map([...rows].sort(([left], [right]) => compare(left, right)));
    this.#rows = rows;
    return { result: rows, changed };
  }
}

/** The result of a live query. Each result is compared with the last one, so that a write which the
 * node confirms as predicted is not a second change.
 * @implements {View} */
export class QueryView {
  #name;
  #query;
  #isBackwards;
  #state;
  #pending;
  /** The last result: the value of each key, and the count of each sub-prefix.
   * @type {Map<string, any>} */
  #rows = new Map();
  /** The last order of the keys, or the last count. @type {string | number | undefined} */
  #shape;

  /** @param {Subscription} subscription
   * @param {boolean} isBackwards whether to reverse the query's order
   * @param {SubscriptionState} state @param {Pending} pending */
  constructor({ name, query }, isBackwards, state, pending) {
    this.#name = name;
    this.#query = query;
    this.#isBackwards = isBackwards;
    this.#state = state;
    this.#pending = pending;
  }

  /** @param {string} key @param {any} value */
  isAffectedBy(key, value) {
    if (this.#query.count) return false;
    const isListed = this.#rows.has(key) || !!this.#state.windowOf(this.#name)?.keySet.has(key);
    return isListed || !!placeOf(this.#query, key, value);
  }

  /** @param {Set<string>} marked the keys whose values may have changed */
  update(marked) {
    const window = /** @type {Window} */ (this.#state.windowOf(this.#name));
    const keys = this.#keysOf(window);
    const before = this.#rows;
    const shape = window.count ?? keys.join(" ");
    const isReordered = shape !== this.#shape;
    const values = new Map();
    const prefixes = new Map();
    const changed = new Set(before.keys());
    this.#shape = shape;
    this.#rows = new Map();
    for (const key of this.#isBackwards ? keys.reverse() : keys) {
      const count = window.prefixes.get(key);
      const isSame = count ? before.get(key) === count : before.has(key) && !marked.has(key);
      const value = isSame ? before.get(key) : cloneOf(count ?? this.#pending.valueOf(key));
      if (isSame) changed.delete(key);
      else changed.add(key);
      this.#rows.set(key, value);
      (count ? prefixes : values).set(key, value);
    }
    const result = window.count ?? values;
    return { result, changed, prefixes, isReordered };
  }

  /** Return the keys and sub-prefixes of the result in sort order, with the pending writes applied.
   * Pending writes do not affect counts, which stay as the node sent them.
   * @param {Window} window */
  #keysOf(window) {
    const { pattern, shallow, limit = MAX_IN_WINDOW } = this.#query;
    if (window.count !== undefined) return [];
    const written = new Set(
      this.#pending
        .written(pattern)
        .filter((key) => !(shallow && key.includes("/", pattern.length - 1))),
    );
    // A query result from the offline cache may list a key that another watch, with newer data,
    // knows to be removed.
    const keys = window.keys.filter(
      (key) => !written.has(key) && (window.prefixes.has(key) || this.#state.known.has(key)),
    );
    // The other keys are in order already. Insert the last written key first, so that each search
    // is among the keys before the previous insertion, which have no pending writes.
    let end = keys.length;
    for (const [place, key] of this.#placeWritten(window, written).slice(0, limit).reverse()) {
      end = firstIndex(end, (index) => {
        const other = this.#placeStored(window, keys[index]);
        return !!other && this.#compare(other, place) > 0;
      });
      keys.splice(end, 0, key);
    }
    return keys.slice(0, limit);
  }

  /** Return the written keys that belong to the result, each with its place, in sort order.
   * @param {Window} window @param {Set<string>} written */
  #placeWritten(window, written) {
    // If the result has reached its limit, the client does not know which keys follow the last one.
    // So a new key that sorts after it is left out, and a listed key that moves past it stays at
    // the end until the node sends the new result.
    const last = written.size > 0 && window.keys[this.#state.limitOf(this.#name) - 1];
    const end = last && this.#placeStored(window, last);
    /** @type {[string, string][]} */
    const placed = [];
    for (const key of written) {
      const place = this.#placePending(key);
      if (!place) continue;
      if (!end || window.keySet.has(key) || this.#compare(place, end) < 0)
        placed.push([place, key]);
    }
    return placed.sort(([left], [right]) => this.#compare(left, right));
  }

  /** @param {Window} window @param {string} key a key or a sub-prefix that the window lists */
  #placeStored({ prefixes }, key) {
    // Place a sub-prefix without the query's bounds: it may sort before the lower bound even though
    // its keys are within the bounds.
    if (prefixes.has(key)) return placeOf({ pattern: this.#query.pattern }, key, null);
    return placeOf(this.#query, key, this.#state.known.get(key)?.value);
  }

  /** @param {string} key a key with pending writes */
  #placePending(key) {
    const { order_by } = this.#query;
    const value = this.#pending.valueOf(key);
    const place = placeOf(this.#query, key, value);
    const fields = this.#state.fieldsOf(key);
    if (!place || !order_by || ![fields?.created, fields?.updated].includes(order_by)) return place;
    // If the query sorts by a timestamp that the node fills in, sort a pending write after all
    // confirmed keys, as the node will. With its predicted timestamp, the key would move whenever
    // an earlier write was confirmed with a later timestamp.
    const time = fieldAt(value, order_by);
    const isNew = time !== fieldAt(this.#state.known.get(key)?.value, order_by);
    return isNew && this.#pending.hasTime(key, time) ? `\xff${place}` : place;
  }

  /** Compare two places in the query's direction. @param {string} left @param {string} right */
  #compare(left, right) {
    return this.#query.reverse ? compare(right, left) : compare(left, right);
  }
}

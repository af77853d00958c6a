// The callbacks of watches and listeners: when they are called, and with which arguments.

import { invalid, isAboutRights, NuntwistError, safely } from "./errors.js";
import { fieldAt, placeOf } from "./order.js";
import { MAX_IN_WINDOW } from "./state.js";
import { cloneOf, compare, copyOf, encode, encodeWhere, matches } from "./values.js";

/** @import { OnCallError, OnError, OnResult, Query } from "./nuntwist.js" */
/** @import { Pending } from "./pending.js" */
/** @import { Source, State, Window } from "./state.js" */
/** A watch or a listener. `name` identifies its subscription at the node (`source`). A watch has
 * `show`, which passes the `changed` keys to its callback, and `reset`, which empties its result
 * and restarts it. `isTouched` says that its live query's result or the pending writes of its
 * pattern may have changed, and `isShown` that it has had a result. A listener has `hear`, its
 * message callback. `refusal` is the kind of the error that was last reported, until the node
 * accepts the watch. `timer` tries a watch again that has exceeded a rate.
 * @typedef {{name: string, pattern: string, source: Source, changed: Set<string>, isNotified?: boolean,
 *   isTouched?: boolean, isShown?: boolean, show?: (changed: Set<string>) => void,
 *   reset?: () => void, hear?: Function, onError?: OnError, refusal?: string,
 *   timer?: ReturnType<typeof setTimeout>}} Watch */

/** Background tabs get no animation frames, so their watches are called after this time. */
const FRAME_MS = 100;

/** The parameters of a query for the server; undefined if the options ask for all keys. Equal
 * queries have the same JSON text, so that they share one subscription.
 * @param {string} pattern @param {Query & {count?: boolean}} options */
const queryOf = (pattern, { last, where = {}, ...rest }) => {
  const filter = Object.entries(encodeWhere(where)).sort();
  let given = { ...rest, where: filter.length > 0 && Object.fromEntries(filter) };
  if (last != null) {
    if (given.limit != null || given.count) throw invalid("last", "excludes limit and count");
    given = { ...given, limit: last, reverse: !given.reverse };
  }
  /** @param {string} name @param {any} value */
  const isDefault = (name, value) =>
    (value ?? false) === false || (name === "after" && value === "");
  const fields = Object.entries(given).filter(
    ([name, value]) => /^(from|to|equal)$/.test(name) || !isDefault(name, value),
  );
  if (!fields.length) return undefined;
  const limit = given.limit ?? undefined;
  return copyOf({ pattern, limit, ...Object.fromEntries(fields.sort()) });
};

/** The keys of a pattern with their values, in the order of the keys. */
class SortedKeys {
  /** @type {Map<string, any>} */
  #map = new Map();
  /** An upper bound of the keys in `#map`. A greater key can be appended without sorting. */
  #last = "";

  /** Update some keys; returns a new Map. It sorts only if a new key does not belong at the end.
   * @param {Iterable<string>} keys @param {(key: string) => any} valueOf undefined if missing */
  update(keys, valueOf) {
    let isSorted = true;
    for (const key of keys) {
      const value = valueOf(key);
      if (value === undefined) {
        this.#map.delete(key);
        continue;
      }
      if (compare(this.#last, key) < 0) this.#last = key;
      else isSorted &&= this.#map.has(key);
      this.#map.set(key, value);
    }
    if (!isSorted)
      this.#map = new Map([...this.#map].sort(([left], [right]) => compare(left, right)));
    return new Map(this.#map);
  }
}

/** The watches and listeners of a client. */
export class Watches {
  /** The lists of `watchPages`. Their cursors belong to one user, so they restart with the session.
   * @type {Set<{restart: () => void, skipWait: () => void}>} */
  lists = new Set();
  /** @type {State} */
  #state = /** @type {any} */ (undefined);
  /** @type {Pending} */
  #pending = /** @type {any} */ (undefined);
  #onNotified;
  /** @type {Set<Watch>} */
  #watches = new Set();
  /** The refused watches that the next login tries again. @type {Set<Watch>} */
  #refused = new Set();
  #hasFrame = false;
  /** Whether the callback of a watch is running. */
  #isTelling = false;
  /** The error that ended all watches. No new watch can begin while it is set.
   * @type {NuntwistError | undefined} */
  #ended;

  /** No watch may begin before the first `restart`.
   * @param {() => void} onNotified Called when the watches have been notified of all received changes.
   */
  constructor(onNotified) {
    this.#onNotified = onNotified;
  }

  /** Empty all results, and watch again in a new session.
   * @param {State} state @param {Pending} pending */
  restart(state, pending) {
    this.#state = state;
    this.#pending = pending;
    this.#ended = undefined;
    this.retry();
    const watches = [...this.#watches];
    for (const watch of watches) {
      watch.refusal = undefined;
      state.watch(watch.name, { ...watch.source });
    }
    for (const watch of watches) if (this.#watches.has(watch)) watch.reset?.();
    for (const list of [...this.lists]) if (this.lists.has(list)) list.restart();
  }

  /** Try the refused watches again, because a login may have brought other rights. */
  retry() {
    for (const watch of [...this.#refused]) this.#retry(watch);
  }

  /** @param {Watch} watch */
  #retry(watch) {
    clearTimeout(watch.timer);
    if (!this.#refused.delete(watch)) return;
    this.#watches.add(watch);
    this.#state.watch(watch.name, { ...watch.source });
  }

  /** Begin a watch; returns a function that ends it.
   * @param {string} pattern @param {Query} options @param {Function} callback
   * @param {OnError} [onError] */
  watch(pattern, options, callback, onError) {
    const query = queryOf(pattern, options);
    // Indenting puts spaces into a query's name, so it cannot be mistaken for a key or a pattern.
    const name = query ? JSON.stringify(query, null, " ") : pattern;
    /** The last result, if one was shown. @type {[any] | undefined} */
    let shown;
    /** The JSON text of the metadata of the last result. */
    let noted = "";
    let hasWarned = false;
    /** @param {any} result */
    const keysOf = (result) =>
      new Set(
        result instanceof Map
          ? result.keys()
          : query?.count || result === undefined
            ? []
            : [pattern],
      );
    /** @param {any} result @param {Set<string>} changed @param {Map<string, number>} prefixes */
    const record = (result, changed, prefixes = new Map()) => {
      const pending = this.#pending
        .written()
        .filter((key) => (result instanceof Map ? result.has(key) : key === pattern));
      const fromCache = this.#state.isCached(name);
      const truncated = !!this.#state.windowOf(name)?.truncated;
      if (truncated && !hasWarned) {
        hasWarned = true;
        console.warn(
          `nuntwist: the live query of ${pattern} is truncated to its first ${MAX_IN_WINDOW} keys:`,
          'pass "last" or "limit", or watch the pattern without options',
        );
      }
      const before = noted;
      noted = JSON.stringify([pending, fromCache, truncated]);
      // If only the metadata has changed, skip a callback that does not declare that parameter.
      if (watch.isNotified && !changed.size && (callback.length < 4 || noted === before)) return;
      // The first result reports all keys as changed, even those that another watch had loaded.
      if (!shown) changed = keysOf(result);
      watch.isNotified = true;
      watch.isShown = true;
      shown = [result];
      callback(result, changed, prefixes, { pending: new Set(pending), fromCache, truncated });
    };
    const reset = () => {
      const last = shown;
      shown = undefined;
      watch.isNotified = false;
      watch.isShown = false;
      watch.changed = new Set();
      watch.show = query
        ? this.#showWindow(watch, !!options.last, record)
        : this.#showKeys(pattern, record);
      if (!last) return;
      const empty = query?.count ? 0 : pattern.endsWith("*") ? new Map() : undefined;
      const keys = keysOf(last[0]);
      const metadata = { pending: new Set(), fromCache: false, truncated: false };
      safely(() => callback(empty, keys, new Map(), metadata));
    };
    const source = { pattern, query, hasState: true };
    /** @type {Watch} */
    const watch = { name, pattern, source, changed: new Set(), reset, onError };
    reset();
    return this.#add(watch);
  }

  /** Begin to watch the result of a query function; returns a function that ends the watch.
   * @param {string} functionName @param {object} args @param {OnResult<any>} callback
   * @param {OnCallError} [onError] */
  watchCall(functionName, args, callback, onError) {
    // The node ignores the order of the arguments, so such calls must share one subscription.
    const sorted = Object.entries(copyOf(args)).sort(([left], [right]) => compare(left, right));
    const query = { name: functionName, args: Object.fromEntries(sorted) };
    // The space keeps this name from being mistaken for a key or a pattern.
    const name = `call ${encode(query)}`;
    const report =
      onError ?? ((error) => console.error(`nuntwist: the query ${functionName} failed:`, error));
    /** The last value or error that was reported.
     * @type {{digest: string, fromCache: boolean} | undefined} */
    let last;
    const clear = () => {
      if (!watch.isShown) return;
      watch.isShown = false;
      safely(() => callback(undefined, { fromCache: false }));
    };
    const show = () => {
      const result = this.#state.windowOf(name)?.result;
      if (!result) return;
      const fromCache = this.#state.isCached(name);
      const hasChanged = result.digest !== last?.digest;
      const hasNewMetadata = callback.length > 1 && fromCache !== last?.fromCache;
      last = { digest: result.digest, fromCache };
      watch.isNotified = true;
      if (result.error && hasChanged) {
        const error = new NuntwistError(cloneOf(result.error));
        if (isAboutRights(error)) clear();
        report(error, true);
      } else if (!result.error && (hasChanged || hasNewMetadata)) {
        watch.isShown = true;
        callback(cloneOf(result.value), { fromCache });
      }
    };
    const reset = () => {
      last = undefined;
      watch.isNotified = false;
      clear();
    };
    const source = { pattern: "", query, isCall: true, hasState: true };
    /** @type {Watch} */
    const watch = {
      name,
      pattern: "",
      source,
      changed: new Set(),
      show,
      reset,
      onError: (error) => report(error, false),
    };
    return this.#add(watch);
  }

  /** Begin to listen; returns a function that ends it.
   * @param {string} pattern @param {Function} hear @param {OnError} [onError] */
  listen(pattern, hear, onError) {
    const source = { pattern, hasState: false };
    return this.#add({ name: pattern, pattern, source, changed: new Set(), hear, onError });
  }

  /** Deliver a published message to the listeners.
   * @param {{key: string, value: any, from: string}} message */
  hear({ key, value, from }) {
    for (const { name, hear } of this.#watches) {
      if (hear && matches(name, key)) safely(() => hear(key, cloneOf(value), from));
    }
  }

  /** Note that a key has changed. @param {string} key */
  markKey(key) {
    for (const { pattern, changed, show } of this.#watches) {
      if (show && matches(pattern, key)) changed.add(key);
    }
  }

  /** Note that the result of a live query may have changed. @param {Window} window */
  markWindow(window) {
    for (const watch of this.#watches) {
      watch.isTouched ||= this.#state.windowOf(watch.name) === window;
    }
  }

  /** Call the watches before the next frame. */
  notifySoon() {
    if (this.#hasFrame) return;
    this.#hasFrame = true;
    const notify = () => this.notifyIfDue();
    if (!globalThis.requestAnimationFrame) return queueMicrotask(notify);
    requestAnimationFrame(notify);
    setTimeout(notify, FRAME_MS);
  }

  /** Call the watches now, if they wait for the next frame. */
  notifyIfDue() {
    if (this.#hasFrame) this.notify();
  }

  /** Call the watches whose keys have changed, unless a watch is in the middle of loading. An
   * unfinished batch of changes is not applied yet, so they show the last complete position.
   * @param {boolean} [isTyping] Set during an `input` event. Only the watches of newly written keys
   *   are then called, and they are called even during a load, because a keystroke that is not
   *   shown would be overwritten by the next one. */
  notify(isTyping) {
    if (isTyping && this.#isTelling) return;
    this.#hasFrame = false;
    const state = this.#state;
    for (const watch of this.#watches) {
      if (watch.refusal && state.has(watch.name)) watch.refusal = undefined;
    }
    const watches = [...this.#watches].filter(({ show }) => show);
    // After a reconnect all watches resume together, so that a transaction appears atomically.
    const isPartial = state.isPartial && watches.length > 0;
    if (!isTyping && ((isPartial && !state.isCurrent) || state.isResuming)) return;
    for (const [key, hasChanged] of this.#pending.takeChanged()) {
      for (const watch of watches) watch.isTouched ||= matches(watch.pattern, key);
      if (hasChanged) this.markKey(key);
    }
    for (const watch of watches) {
      const { name, changed } = watch;
      const hasChanged = changed.size || !watch.isNotified || watch.isTouched;
      const isDue = isTyping ? watch.isTouched && watch.isShown : hasChanged && state.has(name);
      if (!isDue || !this.#watches.has(watch)) continue;
      watch.changed = new Set();
      // While a result comes from the offline cache, check the watch on every pass, so that its
      // callback learns when the node confirms the result.
      watch.isTouched = state.isCached(name);
      this.#isTelling = true;
      safely(() => watch.show?.(changed));
      this.#isTelling = false;
    }
    // The changes of an acknowledged write may be in the unfinished batch, so it stays pending.
    if (!isTyping && !isPartial) this.#onNotified();
  }

  /** Call `onError` of the watches that the node has refused, unless the same kind of error was
   * already reported. A watch is retried after the next login, or after the wait of a rate limit,
   * if that can help. Otherwise it ends.
   * @param {string | undefined} name of their subscription; undefined for all
   * @param {NuntwistError} error */
  refuse(name, error) {
    const refused = [...this.#watches].filter((watch) => name === undefined || watch.name === name);
    const wait = error.data.retry_after_ms;
    const mayRecover = isAboutRights(error) || error.kind === "not_found" || wait > 0;
    for (const watch of refused) {
      this.#watches.delete(watch);
      if (mayRecover) this.#refused.add(watch);
      if (wait > 0) watch.timer = setTimeout(() => this.#retry(watch), wait);
    }
    for (const ended of new Set(refused.map((watch) => watch.name))) this.#state.unwatch(ended);
    for (const watch of refused) {
      const { pattern, reset, onError } = watch;
      if (mayRecover) reset?.();
      if (watch.refusal === error.kind) continue;
      watch.refusal = error.kind;
      if (onError) safely(() => onError(error));
      else console.error(`nuntwist: the watch of ${pattern} was refused:`, error);
    }
  }

  /** End all watches.
   * @param {NuntwistError} error
   * @param {boolean} isRefused whether to call their `onError` */
  end(error, isRefused) {
    this.#ended ??= error;
    const watches = [...this.#watches];
    this.#watches.clear();
    for (const { timer } of this.#refused) clearTimeout(timer);
    this.#refused.clear();
    for (const list of this.lists) list.skipWait();
    for (const { reset, onError } of isRefused ? watches : []) {
      if (isAboutRights(error)) reset?.();
      safely(() => onError?.(error));
    }
  }

  /** @param {Watch} watch */
  #add(watch) {
    const { name, source } = watch;
    const ended = this.#ended;
    this.#watches.add(watch);
    if (ended) {
      queueMicrotask(() => this.#watches.delete(watch) && watch.onError?.(ended));
    } else {
      this.#state.watch(name, { ...source });
      this.notifySoon();
    }
    return () => {
      clearTimeout(watch.timer);
      this.#refused.delete(watch);
      if (!this.#watches.delete(watch)) return;
      if (![...this.#watches].some((other) => other.name === name)) this.#state.unwatch(name);
    };
  }

  /** Make the function that passes a key's or pattern's values to `callback`. It copies only changed
   * ones.
   * @param {string} pattern @param {Function} callback @returns {Watch["show"]} */
  #showKeys(pattern, callback) {
    /** @param {string} key */
    const valueOf = (key) => cloneOf(this.#pending.valueOf(key));
    if (!pattern.endsWith("*")) {
      /** @type {any} */
      let value;
      return (changed) => {
        if (changed.size || value === undefined) value = valueOf(pattern);
        callback(value, changed);
      };
    }
    /** @type {SortedKeys | undefined} */
    let all;
    return (changed) => {
      const keys = all ? changed : this.#pending.keys().filter((key) => matches(pattern, key));
      all ??= new SortedKeys();
      callback(all.update(keys, valueOf), changed);
    };
  }

  /** Make the function that passes a live query's result to `callback`. It compares the result with
   * the last one, so that a write which the node confirms as predicted is not a second change.
   * @param {Watch} watch @param {boolean} isBackwards @param {Function} callback
   * @returns {Watch["show"]} */
  #showWindow(watch, isBackwards, callback) {
    const { name, pattern, source } = watch;
    /** The last result: the value of each key, and the count of each sub-prefix.
     * @type {Map<string, any>} */
    let rows = new Map();
    /** The last order of the keys, or the last count. @type {string | number | undefined} */
    let shape;
    return (marked) => {
      const window = /** @type {Window} */ (this.#state.windowOf(name));
      const keys = this.#keysOf(window, source.query);
      const before = rows;
      const shapeBefore = shape;
      const values = new Map();
      const prefixes = new Map();
      const changed = new Set(before.keys());
      shape = window.count ?? keys.join(" ");
      watch.isNotified &&= shape === shapeBefore;
      rows = new Map();
      for (const key of isBackwards ? keys.reverse() : keys) {
        const count = window.prefixes.get(key);
        const isSame = count ? before.get(key) === count : before.has(key) && !marked.has(key);
        const value = isSame ? before.get(key) : cloneOf(count ?? this.#pending.valueOf(key));
        if (isSame) changed.delete(key);
        else changed.add(key);
        rows.set(key, value);
        (count ? prefixes : values).set(key, value);
      }
      const isOne = !pattern.endsWith("*");
      callback(window.count ?? (isOne ? values.get(pattern) : values), changed, prefixes);
    };
  }

  /** Return the keys and sub-prefixes of a live query's result in sort order, with the pending
   * writes applied. Pending writes do not affect counts, which stay as the node sent them.
   * @param {Window} window @param {any} query */
  #keysOf({ keys, keySet, prefixes, count }, query) {
    const { pattern, order_by, shallow, reverse, limit = MAX_IN_WINDOW } = query;
    /** @param {string} key */
    const stored = (key) => this.#state.known.get(key)?.value;
    // A query result from the offline cache may list a key that another watch, with newer data,
    // knows to be removed.
    const present = keys.filter((key) => prefixes.has(key) || stored(key) !== undefined);
    const written = this.#pending
      .written()
      .filter(
        (key) => matches(pattern, key) && !(shallow && key.includes("/", pattern.length - 1)),
      );
    if (count !== undefined || !written.length) return present;
    /** @param {string} key @param {any} value */
    const place = (key, value) => {
      // Place a sub-prefix without the query's bounds: it may sort before the lower bound even
      // though its keys are within the bounds.
      if (prefixes.has(key)) return placeOf({ pattern }, key, null);
      const found = placeOf(query, key, value);
      const fields = this.#state.fieldsOf(key);
      const isByTime = order_by && [fields?.created, fields?.updated].includes(order_by);
      // If the query sorts by a timestamp that the node fills in, sort a pending write after all
      // confirmed keys, as the node will. With its predicted timestamp, the key would move whenever
      // an earlier write was confirmed with a later timestamp.
      const time = isByTime && fieldAt(value, order_by);
      const isNew = isByTime && time !== fieldAt(stored(key), order_by);
      return found && isNew && this.#pending.hasTime(key, time) ? `\xff${found}` : found;
    };
    /** @param {string} left @param {string} right */
    const order = (left, right) => (reverse ? compare(right, left) : compare(left, right));
    // If the result has reached its limit, the client does not know which keys follow the last one.
    // So a new key that sorts after it is left out, and a listed key that moves past it stays at
    // the end until the node sends the new result.
    const last = keys[limit - 1];
    const end = last && place(last, stored(last));
    /** @type {[string, string][]} */
    const placed = [];
    for (const key of new Set([...present, ...written])) {
      const at = place(key, this.#pending.valueOf(key));
      if (at && (!end || keySet.has(key) || order(at, end) < 0)) placed.push([at, key]);
    }
    placed.sort(([left], [right]) => order(left, right));
    return placed.slice(0, limit).map(([, key]) => key);
  }
}

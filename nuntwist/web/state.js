// The watched keys as the node has them: their entries, the windows of live queries, the position.

import { isTemporary } from "./errors.js";
import { levelsOf, matches } from "./values.js";

/** @import { Connection } from "./connection.js" */
/** @import { NuntwistError } from "./errors.js" */
/** A subscription at the node: a pattern, or a live query, whose window has an `id`. `hasState`
 * is false for a listener, which needs no values. `isKnown` says that the initial state has
 * arrived.
 * @typedef {{pattern: string, query?: object, id?: string, hasState: boolean,
 *   isKnown?: boolean}} Source */
/** The result of a live query. `keys` are in order, and `keySet` has the same keys. Those that
 * are also in `prefixes` are the sub-prefixes of a shallow query.
 * @typedef {{keys: string[], keySet: Set<string>, prefixes: Map<string, number>,
 *   count?: number}} Window */
/** The callbacks of a state.
 * @typedef {object} StateEvents
 * @property {(key: string) => void} onKey The entry of a key is about to change.
 * @property {(window: Window, moved: Set<string>, hasChanged: boolean) => void} onWindow Keys have
 *   entered or left a window, or have moved in it. `hasChanged`: its order or count differs.
 * @property {(name: string, error: NuntwistError) => void} onRefusal The node refuses a source.
 * @property {() => void} onFetched The node has answered a `watch` request. */

/** A copy of the watched part of the database. It knows nothing of pending writes. */
export class State {
  /** The entries of the watched keys. @type {Map<string, {value: any, version: string}>} */
  known = new Map();
  /** Whether changes without a position have arrived: a part of a transaction may be missing. */
  isPartial = false;

  #connection;
  #events;
  /** By the pattern, or by the JSON text of the query. @type {Map<string, Source>} */
  #sources = new Map();
  /** By id. @type {Map<string, Window>} */
  #windows = new Map();
  /** Cached keys to evict unless a watch still needs them. @type {Set<string>} */
  #spare = new Set();
  /** The position up to which the loaded sources have all changes. */
  #position = "";
  /** Changes that are buffered until a position follows them. @type {any[]} */
  #held = [];
  /** The `watch` requests in flight, each with the keys received so far. @type {Set<{names:
   * string[], keys: Set<string>, isResumed: boolean}>} */
  #arriving = new Set();

  /** @param {Connection} connection @param {StateEvents} events */
  constructor(connection, events) {
    this.#connection = connection;
    this.#events = events;
  }

  /** Whether sources are catching up after a reconnect. */
  get isResuming() {
    return [...this.#arriving].some(({ isResumed }) => isResumed);
  }

  /** Whether the state has the changes of all answered writes. After a reconnect, the change of a
   * write comes after its answer. */
  get isCurrent() {
    return this.#connection.isReady && !this.#arriving.size;
  }

  /** Whether the whole state of a source has arrived. @param {string} name */
  has(name) {
    const isArriving = [...this.#arriving].some(({ names }) => names.includes(name));
    return this.#sources.get(name)?.isKnown && !isArriving;
  }

  /** Whether the state has the value of a key, or knows that there is none. @param {string} key */
  covers(key) {
    return (
      this.known.has(key) ||
      this.#patterns().some((one) => one.isKnown && matches(one.pattern, key))
    );
  }

  /** @param {string} name of a source */
  windowOf(name) {
    return this.#windows.get(this.#sources.get(name)?.id ?? "");
  }

  /** Begin to watch a source, unless it is watched. @param {string} name @param {Source} source */
  watch(name, source) {
    const before = this.#sources.get(name);
    if (before && before.hasState >= source.hasState) return;
    // Replacing the object keeps a response for the old source from marking this one as known.
    this.#sources.set(name, source);
    if (this.#connection.isReady) this.#fetch([name]);
  }

  /** @param {string} name */
  unwatch(name) {
    const { query } = this.#sources.get(name) ?? {};
    this.#sources.delete(name);
    // Keep the keys until the response, because the node may send more changes before it.
    const forget = () => this.#forget(query ? [] : [name]);
    if (this.#connection.isReady)
      this.#connection
        .ask("unwatch", query ? { query } : { patterns: [name] })
        .then(forget, forget);
    else forget();
  }

  /** Subscribe to all sources on a new socket. Loaded patterns resume from the position. */
  async resume() {
    const sources = [...this.#sources];
    const known = sources
      .filter(([, one]) => one.isKnown && one.hasState && !one.query)
      .map(([name]) => name);
    const others = sources.filter(([name]) => !known.includes(name));
    const position = this.#position;
    await Promise.all([
      known.length && this.#fetch(known, position),
      ...others.map(([name, { query }]) => this.#fetch([name], query && position)),
      // A node that is cut off refuses watches, so a page without any probes with an empty one.
      sources.length || this.#connection.probe(),
    ]);
  }

  /** Discard the incomplete data of a lost socket. */
  disconnect() {
    // Changes after the position may come from log entries that a failover discards.
    this.#held = [];
    this.isPartial = false;
    this.#arriving.clear();
  }

  /** Forget all sources and keys. */
  clear() {
    for (const held of [this.#sources, this.#windows, this.known]) held.clear();
  }

  /** Apply a message `changes` of the node.
   * @param {{position?: string, changes: any[], windows?: any[]}} params */
  change({ position, changes, windows = [] }) {
    for (const { keys } of this.#arriving) for (const { key } of changes) keys.add(key);
    this.#held.push([changes, windows]);
    this.isPartial = !position || this.#arriving.size > 0;
    if (!position) return;
    this.#applyHeld();
    // The position is not valid for the sources that are still catching up.
    this.#position = this.isPartial ? "" : position;
    if (!this.isPartial) this.#dropSpare();
  }

  #applyHeld() {
    for (const [changes, windows] of this.#held.splice(0)) {
      for (const change of changes) {
        if (change.removed || this.known.get(change.key)?.version !== change.version)
          this.#put(change);
      }
      for (const one of windows) this.#move(one);
    }
  }

  /** The sources that keep all keys of a pattern. */
  #patterns() {
    return [...this.#sources.values()].filter((one) => one.hasState && !one.query);
  }

  /** @param {string[]} patterns */
  #knownOf(patterns) {
    return patterns.length
      ? [...this.known.keys()].filter((key) => patterns.some((one) => matches(one, key)))
      : [];
  }

  /** Drop the windows that are not watched, and the keys of some patterns that no watch needs.
   * @param {string[]} patterns */
  #forget(patterns) {
    const ids = new Set([...this.#sources.values()].map(({ id }) => id));
    for (const [id, { keys }] of this.#windows) {
      if (ids.has(id)) continue;
      this.#windows.delete(id);
      for (const key of keys) this.#spare.add(key);
    }
    for (const key of this.#knownOf(patterns)) this.#spare.add(key);
    if (!this.isPartial) this.#dropSpare();
  }

  /** Evict unneeded keys. Call it only on a complete state: a key may arrive before its window. */
  #dropSpare() {
    const patterns = this.#patterns();
    const windows = [...this.#windows.values()];
    for (const key of this.#spare) {
      if (patterns.some(({ pattern }) => matches(pattern, key))) continue;
      if (!windows.some(({ keySet }) => keySet.has(key))) this.known.delete(key);
    }
    this.#spare.clear();
  }

  /** Subscribe to sources, and fetch their state, or only the changes after the position
   * `since`.
   * @param {string[]} names several patterns, or one live query @param {string} [since] */
  async #fetch(names, since = "") {
    const sources = names.map((one) => /** @type {Source} */ (this.#sources.get(one)));
    const [{ pattern, query, hasState, isKnown }] = sources;
    const state = { names, keys: new Set(), isResumed: hasState && !!isKnown };
    this.#arriving.add(state);
    try {
      if (!hasState && pattern.endsWith("*")) {
        // A listener needs no keys, so fetch the current position first and watch from there.
        since = (await this.#connection.ask("watch", { patterns: [] })).position;
      }
      const patterns = query ? [] : names.filter((one) => this.#sources.has(one));
      const { position, reset, window } = await this.#connection.ask("watch", {
        ...(query ? { query } : { patterns }),
        since,
      });
      this.#applyHeld();
      for (const key of reset ? this.#knownOf(patterns) : []) {
        if (!state.keys.has(key)) this.#put({ key, removed: true });
      }
      for (const source of sources) Object.assign(source, { isKnown: true, id: window });
      this.#position = position;
      this.isPartial = false;
      this.#dropSpare();
    } catch (/** @type {any} */ error) {
      // Try another node, and keep the keys and the position for resuming there. A rate limit (on
      // building sort orders) is no reason to switch.
      if (isTemporary(error) && error.kind !== "rate_limited") {
        return void (this.#arriving.has(state) && this.#connection.reconnect());
      }
      // The position will advance without these sources, so they cannot resume from it.
      for (const source of sources) source.isKnown = false;
      if (names.length > 1) {
        // The error does not say which pattern was refused, so request each separately.
        await Promise.all(names.map((one) => this.#sources.has(one) && this.#fetch([one], since)));
      } else if (this.#sources.get(names[0]) === sources[0]) {
        this.#events.onRefusal(names[0], error);
      }
      this.isPartial = false;
    }
    this.#arriving.delete(state);
    this.#events.onFetched();
  }

  /** @param {any} change */
  #put(change) {
    const { key, removed } = change;
    this.#events.onKey(key);
    if (removed) this.known.delete(key);
    else this.known.set(key, change);
    this.#spare.add(key);
  }

  /** Apply a whole window, or the keys that have left the window or were placed in it.
   * @param {{id: string, keys?: string[], count?: number, left?: string[],
   *   placed?: [number, string][], prefixes?: {prefix: string, count: number}[]}} message */
  #move({ id, keys, count, left = [], placed = [], prefixes }) {
    /** @type {Window} */
    const window = this.#windows.get(id) ?? { keys: [], keySet: new Set(), prefixes: new Map() };
    const { keySet } = window,
      moved = new Set([...left, ...placed.map(([, key]) => key)]);
    const before = window.keys.join(" ");
    this.#windows.set(id, window);
    if (keys) {
      const now = new Set(keys);
      left = window.keys.filter((key) => !now.has(key));
      for (const key of [...left, ...keys.filter((one) => !keySet.has(one))]) moved.add(key);
    }
    window.keys = keys ?? window.keys.filter((key) => !moved.has(key));
    for (const [place, key] of placed) window.keys.splice(place, 0, key);
    for (const key of moved) keySet.add(key);
    for (const key of left) {
      keySet.delete(key);
      window.prefixes.delete(key);
      this.#spare.add(key);
    }
    // The node also sends a key that keeps its place. Its writer must not be notified twice.
    const isReordered = window.keys.join(" ") !== before;
    if (!isReordered) moved.clear();
    for (const [prefix, number] of levelsOf(prefixes)) {
      if (window.prefixes.get(prefix) !== number) moved.add(prefix);
      window.prefixes.set(prefix, number);
    }
    this.#events.onWindow(window, moved, isReordered || window.count !== count);
    window.count = count;
  }
}

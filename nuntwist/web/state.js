// The client's copy of the watched keys and live query results, and the log position it reflects.

import { isTemporary } from "./errors.js";
import { levelsOf, matches } from "./values.js";

/** @import { Cache } from "./cache.js" */
/** @import { Connection } from "./connection.js" */
/** @import { NuntwistError } from "./errors.js" */
/** A subscription at the node: a key pattern, or a live query, whose result has an `id`. `hasState`
 * is false for a listener of published messages, which needs no stored values. `isKnown` says that
 * the initial state has arrived. `fields` is plain JSON, from the node's response to `watch`.
 * `isLoading` is true while the offline cache is read. `since` is the log position of the data
 * loaded from that cache, and is cleared when the node responds.
 * With `isCall`, `query` has the name and arguments of a query function, and `pattern` is empty.
 * @typedef {{pattern: string, query?: object, isCall?: boolean, id?: string, hasState: boolean,
 *   isKnown?: boolean, fields?: NodeFields[], isLoading?: boolean, since?: string}} Source */
/** The fields that the node fills in for keys that match a template, in which `*` is any segment.
 * `initial` has their values for a new key. `created` and `updated` name the fields for times.
 * `settable` lists the fields in which the node keeps an owner or time that the client supplies.
 * All names are dotted paths.
 * @typedef {{template: string, initial: object, created?: string, updated?: string,
 *   settable?: string[]}} NodeFields */
/** What a query function has returned or raised. The node computes `digest` from that.
 * @typedef {{digest: string, value?: any, error?: any}} CallResult */
/** The result of a live query. `keys` are in order, and `keySet` has the same keys. A shallow query
 * groups deeper keys by sub-prefix; `prefixes` has the size of each group. The window of a query
 * function has a `result`, and no keys.
 * @typedef {{keys: string[], keySet: Set<string>, prefixes: Map<string, number>,
 *   count?: number, truncated?: boolean, result?: CallResult}} Window */
/** The callbacks of a state.
 * @typedef {object} StateEvents
 * @property {(key: string) => void} onKey The entry of a key is about to change.
 * @property {(window: Window) => void} onWindow The keys or counts of a live query's result may
 *   have changed.
 * @property {() => void} onFields A subscription's `fields` may be about to change.
 * @property {(name: string, error: NuntwistError) => void} onRefusal The node has refused a
 *   subscription.
 * @property {() => void} onFetched A `watch` response has arrived, or the cache was read. */

/** The most keys that the result of a live query can have. */
export const MAX_IN_WINDOW = 1000;

/** @param {string} template @param {string} key */
const fitsTemplate = (template, key) => {
  const segments = key.split("/");
  const filled = template
    .split("/")
    .map((segment, at) => (segment === "*" ? segments[at] : segment));
  return filled.join("/") === key;
};

/** A copy of the watched part of the database. It knows nothing of pending writes. */
export class State {
  /** The entries of the watched keys. @type {Map<string, {value: any, version: string}>} */
  known = new Map();
  /** Whether the node is in the middle of a batch of changes, so a transaction may be
   * incomplete. */
  isPartial = false;
  /** With `persist`, this is fulfilled when `cache` is set or cannot be used.
   * @type {Promise<void> | undefined} */
  opening;
  /** @type {Cache | undefined} */
  cache;

  #connection;
  #events;
  /** The subscriptions, by name: the pattern, or the JSON text of the query.
   * @type {Map<string, Source>} */
  #sources = new Map();
  /** The results of live queries, by id. @type {Map<string, Window>} */
  #windows = new Map();
  /** Cached keys to evict unless a watch still needs them. @type {Set<string>} */
  #spare = new Set();
  /** The log position up to which all changes have arrived. A reconnect resumes from it. */
  #position = "";
  /** Changes buffered until a message with a log position ends their batch. @type {any[]} */
  #held = [];
  /** The `watch` requests in flight, each with the keys received so far, and with the `result`
   * whose digest it has passed.
   * @type {Set<{names: string[], keys: Set<string>, isResumed: boolean, result?: CallResult}>} */
  #arriving = new Set();
  /** The subscriptions that the node has refused during an outage. @type {WeakSet<Source>} */
  #refused = new WeakSet();

  /** @param {Connection} connection @param {StateEvents} events */
  constructor(connection, events) {
    this.#connection = connection;
    this.#events = events;
  }

  /** Whether subscriptions are catching up after a reconnect. */
  get isResuming() {
    return [...this.#arriving].some(({ isResumed }) => isResumed);
  }

  /** Whether this copy reflects all acknowledged writes. After a reconnect, a write can be
   * acknowledged before its change notification arrives. */
  get isCurrent() {
    return this.#connection.isReady && !this.#arriving.size;
  }

  /** Whether the initial data of a subscription has arrived. @param {string} name */
  has(name) {
    const isArriving = [...this.#arriving].some(({ names }) => names.includes(name));
    return this.#sources.get(name)?.isKnown && !isArriving;
  }

  /** Whether the state has the value of a key, or knows that there is none. @param {string} key */
  covers(key) {
    /** @param {Source} source */
    const hasAll = ({ query, id = "" }) => {
      if (!query) return true;
      // A live query has all keys of its pattern if it is not full and has no filter.
      const {
        pattern,
        limit = MAX_IN_WINDOW,
        order_by,
        reverse,
        ...filters
      } = /** @type {any} */ (query);
      return !Object.keys(filters).length && (this.#windows.get(id)?.keys.length ?? limit) < limit;
    };
    return (
      this.known.has(key) ||
      [...this.#sources.values()].some(
        (source) =>
          source.hasState && source.isKnown && matches(source.pattern, key) && hasAll(source),
      )
    );
  }

  /** The fields that the node fills in for a key, if the response to a watch has listed any.
   * @param {string} key */
  fieldsOf(key) {
    for (const { fields } of this.#sources.values()) {
      const found = fields?.find(({ template }) => fitsTemplate(template, key));
      if (found) return found;
    }
  }

  /** The time on the node's clock, in milliseconds. */
  now() {
    return this.#connection.now();
  }

  /** Whether a result is from the cache, and not confirmed yet. @param {string} name */
  isCached(name) {
    return !!this.#sources.get(name)?.since;
  }

  /** Return the current result of a live query.
   * @param {string} name the name of its subscription */
  windowOf(name) {
    return this.#windows.get(this.#sources.get(name)?.id ?? "");
  }

  /** Subscribe, unless already subscribed. @param {string} name @param {Source} source */
  async watch(name, source) {
    const before = this.#sources.get(name);
    if (before && before.hasState >= source.hasState) return;
    // Store a new object, so that a late response to the replaced subscription cannot mark this one
    // as loaded.
    this.#sources.set(name, source);
    if (this.opening && source.hasState) {
      source.isLoading = true;
      await this.opening;
      if (this.#sources.get(name) === source) await this.cache?.load(name, source);
      this.#events.onFetched();
      source.isLoading = false;
    }
    if (this.#connection.isReady && this.#sources.get(name) === source) this.#fetch([name]);
  }

  /** @param {string} name */
  unwatch(name) {
    const { query, isCall } = this.#sources.get(name) ?? {};
    this.cache?.release(this.#sources.get(name));
    this.#sources.delete(name);
    // Keep the keys until the response, because the node may send more changes before it.
    const forget = () => this.#forget(query ? [] : [name]);
    if (this.#connection.isReady)
      this.#connection
        .ask("unwatch", query ? { [isCall ? "call" : "query"]: query } : { patterns: [name] })
        .then(forget, forget);
    else forget();
  }

  /** Resubscribe on a new socket. Patterns that were loaded fetch only the changes they missed. */
  async resume() {
    const sources = [...this.#sources].filter(([, source]) => !source.isLoading);
    const known = sources
      .filter(([, source]) => source.isKnown && source.hasState && !source.query && !source.since)
      .map(([name]) => name);
    const others = sources.filter(([name]) => !known.includes(name));
    const position = this.#position;
    await Promise.all([
      known.length && this.#fetch(known, position),
      ...others.map(([name, { query }]) => this.#fetch([name], query && position)),
      // A node that is cut off from its replica set refuses watches. If there are no subscriptions,
      // send an empty `watch` request to detect that.
      sources.length || this.#connection.probe(),
    ]);
  }

  /** Request the subscriptions that the node has refused during an outage. */
  retryRefused() {
    for (const [name, source] of this.#sources) {
      if (this.#refused.delete(source)) this.#fetch([name]);
    }
  }

  /** Discard the incomplete data of a lost socket. */
  disconnect() {
    // Drop the unfinished batch: a failover may roll back the log entries that it came from.
    this.#held = [];
    this.isPartial = false;
    this.#arriving.clear();
    this.#refused = new WeakSet();
  }

  /** Forget all subscriptions, live query results and keys. */
  clear() {
    for (const held of [this.#sources, this.#windows, this.known]) held.clear();
  }

  /** Handle a `changes` notification. Only the last one of a batch has a log position.
   * @param {{position?: string, changes: any[], windows?: any[]}} params */
  change({ position, changes, windows = [] }) {
    for (const { keys } of this.#arriving) for (const { key } of changes) keys.add(key);
    this.#held.push([changes, windows]);
    this.isPartial = !position || this.#arriving.size > 0;
    if (!position) return;
    this.#applyHeld();
    // While a subscription is still loading, its keys do not reflect this log position, so a
    // reconnect must not resume from it.
    this.#position = this.isPartial ? "" : position;
    if (this.isPartial) return;
    this.#dropSpare();
    this.cache?.commit(position);
  }

  /** Change keys and the results of live queries. @param {any[]} changes @param {any[]} windows */
  apply(changes, windows) {
    for (const change of changes) {
      const known = this.known.get(change.key);
      // Compare the values as well as the versions: if the node's log was replaced, as by a
      // restore, the same version can have a different value.
      const isSame = known && JSON.stringify(known) === JSON.stringify(change);
      if (!isSame) this.#put(change);
    }
    for (const window of windows) this.#move(window);
  }

  #applyHeld() {
    for (const [changes, windows] of this.#held.splice(0)) this.apply(changes, windows);
  }

  /** The subscriptions that cache all keys of a pattern. */
  #patterns() {
    return [...this.#sources.values()].filter((source) => source.hasState && !source.query);
  }

  /** @param {string[]} patterns */
  #knownOf(patterns) {
    return patterns.length
      ? [...this.known.keys()].filter((key) => patterns.some((pattern) => matches(pattern, key)))
      : [];
  }

  /** Drop the results of ended live queries, and the keys of `patterns` that no watch needs.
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

  /** Evict unneeded keys. Call it only between batches, because a key may arrive before the live
   * query result that lists it. */
  #dropSpare() {
    const patterns = this.#patterns();
    const windows = [...this.#windows.values()];
    for (const key of this.#spare) {
      if (patterns.some(({ pattern }) => matches(pattern, key))) continue;
      if (!windows.some(({ keySet }) => keySet.has(key))) this.known.delete(key);
    }
    this.#spare.clear();
  }

  /** Subscribe, and fetch all data, or only the changes after the log position `since`.
   * @param {string[]} names several patterns, or one live query @param {string} [since] */
  async #fetch(names, since = "") {
    const sources = names.map((name) => /** @type {Source} */ (this.#sources.get(name)));
    const [{ pattern, query, isCall, hasState, isKnown, since: stored }] = sources;
    const result = this.windowOf(names[0])?.result;
    const state = { names, keys: new Set(), isResumed: hasState && !!isKnown && !stored, result };
    this.#arriving.add(state);
    try {
      if (!hasState && pattern.endsWith("*")) {
        // A listener needs no keys, so fetch the current position first and watch from there.
        since = (await this.#connection.ask("watch", { patterns: [] })).position;
      }
      const patterns = query ? [] : names.filter((name) => this.#sources.has(name));
      const { position, reset, window, fields } = await this.#connection.ask("watch", {
        ...(query ? { [isCall ? "call" : "query"]: query } : { patterns }),
        digest: result?.digest,
        since: stored ?? since,
      });
      this.#applyHeld();
      if (!reset) this.cache?.confirm(sources[0], state.keys);
      for (const key of reset ? this.#knownOf(patterns) : []) {
        if (!state.keys.has(key)) this.#put({ key, removed: true });
      }
      this.#events.onFields();
      for (const source of sources)
        Object.assign(source, { isKnown: true, id: window, fields, since: undefined });
      this.#position = position;
      this.isPartial = false;
      this.#dropSpare();
    } catch (/** @type {any} */ error) {
      // Try another node, and keep the keys and the position for resuming there. A rate limit (on
      // building indexes) is no reason to switch nodes.
      const isUnavailable = isTemporary(error) && error.kind !== "rate_limited";
      if (isUnavailable && !this.#connection.isPaused) {
        return void (this.#arriving.has(state) && this.#connection.reconnect());
      }
      for (const source of sources) {
        // After a final refusal, a subscription misses changes while `#position` keeps advancing.
        // So it cannot resume from that log position, and must be loaded from scratch.
        if (isUnavailable) this.#refused.add(source);
        else source.isKnown = false;
      }
      if (names.length > 1) {
        // The error does not say which pattern was refused, so request each separately.
        await Promise.all(
          names.map((name) => this.#sources.has(name) && this.#fetch([name], since)),
        );
      } else if (!isUnavailable && this.#sources.get(names[0]) === sources[0]) {
        this.cache?.remove(sources[0]);
        this.#events.onRefusal(names[0], error);
      }
      this.isPartial = this.#held.length > 0;
    }
    this.#arriving.delete(state);
    if (this.isCurrent && this.#position) this.cache?.commit(this.#position);
    this.#events.onFetched();
  }

  /** @param {any} change */
  #put(change) {
    const { key, removed } = change;
    this.#events.onKey(key);
    this.cache?.touch(key);
    if (removed) this.known.delete(key);
    else this.known.set(key, change);
    this.#spare.add(key);
  }

  /** Update the result of a live query, from a full list (`keys`) or a diff (`left`, `placed`).
   * @param {{id: string, keys?: string[], count?: number, left?: string[], truncated?: boolean,
   *   placed?: [number, string][], prefixes?: {prefix: string, count: number}[]} &
   *   Partial<CallResult>} message */
  #move({ id, keys, count, truncated, left = [], placed = [], prefixes, digest, value, error }) {
    /** @type {Window} */
    const window = this.#windows.get(id) ?? { keys: [], keySet: new Set(), prefixes: new Map() };
    const moved = new Set([...left, ...placed.map(([, key]) => key)]);
    const before = window.keys;
    this.#windows.set(id, window);
    window.keys = keys ?? before.filter((key) => !moved.has(key));
    for (const [place, key] of placed) window.keys.splice(place, 0, key);
    window.keySet = new Set(window.keys);
    for (const key of before) {
      if (window.keySet.has(key)) continue;
      window.prefixes.delete(key);
      this.#spare.add(key);
    }
    for (const [prefix, number] of levelsOf(prefixes)) window.prefixes.set(prefix, number);
    window.count = count;
    window.truncated = truncated;
    if (digest && (value !== undefined || error)) {
      window.result = { digest, value, error };
    } else if (digest) {
      // The node confirms the result that a `watch` has named. The window may hold another one by
      // now, from an equal subscription that has just ended.
      const request = [...this.#arriving].find(({ result }) => result?.digest === digest);
      if (request) window.result = request.result;
    }
    this.#events.onWindow(window);
  }
}

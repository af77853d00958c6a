// The client's copy of the watched keys and live query results, and the log position it reflects.

import { isTemporary } from "./errors.js";
import { KeyMap, MultiMap, PatternMap } from "./maps.js";
import { levelsOf } from "./values.js";

/** @import { Cache } from "./cache.js" */
/** @import { Connection } from "./connection.js" */
/** @import { NuntwistError } from "./errors.js" */
/** A subscription at the node: a key pattern, a live query or a query function.
 * @typedef {object} Source
 * @property {string} name Equal subscriptions have the same name. That of a pattern is the pattern.
 * @property {string} pattern It is empty for a query function.
 * @property {any} [query] The parameters of a live query, or a function's name and arguments.
 * @property {boolean} [isCall] Whether it is a query function.
 * @property {boolean} hasState False for a listener of messages, which needs no stored values.
 * @property {boolean} [isLoaded] Whether it has its initial data, from the node or the cache.
 * @property {string} [id] The id of its window, once it is loaded.
 * @property {NodeFields[]} [fields] From the node's response to `watch`.
 * @property {boolean} [isReadingCache]
 * @property {string} [cachedAt] The log position of its data from the cache, until the node responds.
 * @property {CallResult} [expected] A function's probable first result, which the node need not
 *   send again. */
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
/** A `changes` notification. @typedef {{position?: string, changes: any[], windows?: any[]}} Changes */
/** The callbacks of a state.
 * @typedef {object} StateEvents
 * @property {(key: string, sources: Source[]) => void} onKey The entry of a key is about to change
 *   for these subscriptions.
 * @property {(source: Source) => void} onSource A subscription has been loaded, or the keys or
 *   counts of its live query may have changed.
 * @property {(pattern: string) => void} onCoverage `covers` or `fieldsOf` is about to change for
 *   keys of a pattern.
 * @property {(name: string, error: NuntwistError) => void} onRefusal The node has refused a
 *   subscription.
 * @property {() => void} onResponse A `watch` response has arrived.
 * @property {() => void} onCacheRead A subscription was looked up in the offline cache.
 * @property {() => boolean} hasWrites Whether writes wait that must precede the watches. */

/** The most keys that the result of a live query can have. */
export const MAX_IN_WINDOW = 1000;
/** The most patterns that a node accepts from a visitor in one request. */
const MAX_PATTERNS = 100;
/** A live query with only these parameters has all keys of its pattern, unless it is full. */
const UNFILTERED = ["pattern", "limit", "order_by", "reverse"];

/** @param {string} template @param {string} key */
const fitsTemplate = (template, key) => {
  const segments = key.split("/");
  const filled = template
    .split("/")
    .map((segment, at) => (segment === "*" ? segments[at] : segment));
  return filled.join("/") === key;
};

/** A copy of the watched part of the database. It knows nothing of pending writes.
 *
 * All subscriptions that the node has confirmed are at the same log position at all times, so the
 * watches can be called at any moment. Changes wait in `#batch` until their position arrives. After
 * a reconnect they also wait in `#deferred`, until the last subscription has resumed. */
export class State {
  /** The entries of the watched keys. @type {KeyMap<{value: any, version: string}>} */
  known = new KeyMap();
  /** With `persist`, this is fulfilled when `cache` is set or cannot be used.
   * @type {Promise<void> | undefined} */
  opening;
  /** @type {Cache | undefined} */
  cache;
  /** How many `watch` requests were sent. */
  requestCount = 0;

  #connection;
  #events;
  /** The subscriptions, by name. @type {Map<string, Source>} */
  #sources = new Map();
  /** The subscriptions of patterns. @type {PatternMap<Source>} */
  #patterns = new PatternMap();
  /** The subscriptions of live queries and query functions. @type {PatternMap<Source>} */
  #queries = new PatternMap();
  /** The loaded subscriptions, by the id of their window. @type {MultiMap<Source>} */
  #byWindow = new MultiMap();
  /** The `fields` of the loaded subscriptions, by template. @type {MultiMap<NodeFields>} */
  #fields = new MultiMap();
  /** The results of live queries, by id. @type {Map<string, Window>} */
  #windows = new Map();
  /** The ids of the windows that list each key. @type {MultiMap<string>} */
  #windowIds = new MultiMap();
  /** Keys to evict unless a watch still needs them. @type {Set<string>} */
  #spareKeys = new Set();
  /** The ids of windows to evict unless a watch still needs them. @type {Set<string>} */
  #spareWindows = new Set();
  /** The log position up to which all changes are applied. A reconnect resumes from it. */
  #position = "";
  /** The messages of a batch that has no log position yet. @type {Changes[]} */
  #batch = [];
  /** Each of these functions applies a complete batch. @type {(() => void)[]} */
  #deferred = [];
  /** The subscriptions that have not resumed since the socket was lost. @type {Set<Source>} */
  #outdated = new Set();
  /** The subscriptions that wait for a login, or for the end of an outage. @type {Set<Source>} */
  #unrequested = new Set();
  /** The `watch` requests in flight, each with the number of earlier requests and the promise of
   * its end.
   * @type {Map<Source[], {earlier: number, done: Promise<void>}>} */
  #arriving = new Map();

  /** @param {Connection} connection @param {StateEvents} events */
  constructor(connection, events) {
    this.#connection = connection;
    this.#events = events;
  }

  /** Whether the node is in the middle of a batch of changes, none of which is applied yet. */
  get isPartial() {
    return this.#batch.length > 0;
  }

  /** How many of the `watch` requests, from the first on, are applied. It is -1 until the
   * subscriptions have resumed, because a write can be acknowledged before that. */
  get appliedCount() {
    if (!this.#connection.isReady || this.#outdated.size) return -1;
    const [oldest] = this.#arriving.values();
    return oldest?.earlier ?? this.requestCount;
  }

  /** Whether the initial data of a subscription has arrived. @param {string} name */
  has(name) {
    return !!this.#sources.get(name)?.isLoaded;
  }

  /** The subscriptions that have a key: its patterns, and the live queries that list it.
   * @param {string} key */
  holdersOf(key) {
    const sources = this.#patterns.matching(key);
    for (const id of this.#windowIds.get(key)) sources.push(...this.#byWindow.get(id));
    return sources;
  }

  /** The subscriptions whose pattern matches a key, including those of live queries.
   * @param {string} key */
  matching(key) {
    return this.#patterns.matching(key).concat(this.#queries.matching(key));
  }

  /** Whether the state has the value of a key, or knows that there is none. @param {string} key */
  covers(key) {
    /** @param {Source} source */
    const hasAllKeys = ({ name, query, hasState, isLoaded }) => {
      if (!hasState || !isLoaded) return false;
      if (!query) return true;
      const { limit = MAX_IN_WINDOW } = query;
      const isFull = (this.windowOf(name)?.keys.length ?? limit) >= limit;
      return !isFull && Object.keys(query).every((parameter) => UNFILTERED.includes(parameter));
    };
    return this.known.has(key) || this.matching(key).some(hasAllKeys);
  }

  /** The fields that the node fills in for a key, if the response to a watch has listed any.
   * @param {string} key */
  fieldsOf(key) {
    for (const template of this.#fields.names()) {
      if (!fitsTemplate(template, key)) continue;
      const [fields] = this.#fields.get(template);
      return fields;
    }
  }

  /** The time on the node's clock, in milliseconds. */
  now() {
    return this.#connection.now();
  }

  /** Whether a result is from the cache, and not confirmed yet. @param {string} name */
  isCached(name) {
    return !!this.#sources.get(name)?.cachedAt;
  }

  /** Return the current result of a live query.
   * @param {string} name the name of its subscription */
  windowOf(name) {
    return this.#windows.get(this.#sources.get(name)?.id ?? "");
  }

  /** Subscribe, unless already subscribed.
   * @param {Source} source It must be a new object, so that a late response to an earlier
   *   subscription cannot mark this one as loaded. */
  async watch(source) {
    const before = this.#sources.get(source.name);
    if (before && before.hasState >= source.hasState) return;
    if (before) this.#remove(before);
    this.#sources.set(source.name, source);
    (source.query ? this.#queries : this.#patterns).add(source);
    if (this.opening && source.hasState) {
      source.isReadingCache = true;
      await this.opening;
      if (this.#isActive(source)) await this.cache?.load(source);
      source.isReadingCache = false;
      this.#request([source]);
      this.#events.onCacheRead();
    } else {
      this.#request([source]);
    }
  }

  /** @param {string} name */
  unwatch(name) {
    const source = this.#sources.get(name);
    if (!source) return;
    const { query, isCall } = source;
    this.#remove(source);
    for (const key of query ? [] : this.known.keysOf(name)) this.#spareKeys.add(key);
    this.#evict();
    const isRequested = !this.#unrequested.delete(source) && !source.isReadingCache;
    if (!isRequested && !this.#connection.isReady) return;
    const params = query ? { [isCall ? "call" : "query"]: query } : { patterns: [name] };
    this.#connection.ask("unwatch", params).catch(() => {});
  }

  /** Request the subscriptions that have waited, if that is possible now. Patterns that were loaded
   * fetch only the changes that they have missed. */
  requestWaiting() {
    if (!this.#mayRequest()) return;
    const waiting = [...this.#unrequested];
    this.#unrequested.clear();
    /** @param {Source} source */
    const isResumable = (source) => this.#outdated.has(source) && !source.query;
    const patterns = waiting.filter(isResumable);
    for (let start = 0; start < patterns.length; start += MAX_PATTERNS) {
      this.#request(patterns.slice(start, start + MAX_PATTERNS), this.#position);
    }
    for (const source of waiting) {
      if (!isResumable(source)) this.#request([source], source.query ? this.#position : "");
    }
  }

  /** Subscribe on a new socket, and wait for the responses, also to the requests that were sent
   * right behind its login. */
  async resume() {
    this.requestWaiting();
    // A node that is cut off from its replica set refuses watches. If there are no subscriptions,
    // send an empty `watch` request to detect that.
    const hasRequests = [...this.#sources.values()].some(({ isReadingCache }) => !isReadingCache);
    const ends = [...this.#arriving.values()].map(({ done }) => done);
    await (hasRequests ? Promise.all(ends) : this.#connection.probe());
  }

  /** Discard the incomplete data of a lost socket. */
  disconnect() {
    // A failover may roll back the log entries from which these changes came.
    this.#batch = [];
    this.#deferred = [];
    this.#arriving.clear();
    const sources = [...this.#sources.values()];
    this.#unrequested = new Set(sources.filter(({ isReadingCache }) => !isReadingCache));
    const isConfirmed = (/** @type {Source} */ { hasState, isLoaded, cachedAt }) =>
      hasState && isLoaded && !cachedAt;
    this.#outdated = new Set(sources.filter(isConfirmed));
  }

  /** Forget all subscriptions, live query results and keys. */
  clear() {
    for (const source of this.#sources.values()) this.#remove(source);
    this.#unrequested.clear();
    this.known.clear();
    this.#evict();
  }

  /** Handle a `changes` notification. Only the last one of a batch has a log position.
   * @param {Changes} message */
  change(message) {
    this.#batch.push(message);
    if (message.position) this.#endBatch(message.position);
  }

  /** Change keys and the results of live queries. @param {Changes} message */
  apply({ changes, windows = [] }) {
    for (const change of changes) {
      const known = this.known.get(change.key);
      // Compare the values as well as the versions: if the node's log was replaced, as by a
      // restore, the same version can have a different value.
      const hasSameVersion = known && known.version === change.version;
      if (!hasSameVersion || JSON.stringify(known) !== JSON.stringify(change)) this.#put(change);
    }
    for (const window of windows) this.#move(window);
  }

  /** Record that a subscription has its initial data, from the node or from the offline cache.
   * @param {Source} source @param {string | undefined} id of its window
   * @param {NodeFields[]} [fields] */
  markLoaded(source, id, fields = []) {
    if (!this.#isActive(source)) return;
    // The fields of a template also apply to its keys outside the subscription's pattern.
    const hasNewFields = source.fields
      ? JSON.stringify(source.fields) !== JSON.stringify(fields)
      : fields.some(({ template }) => !this.#fields.has(template));
    this.#events.onCoverage(hasNewFields ? "*" : source.pattern);
    this.#unload(source);
    // Each subscription adds objects of its own, although several may share one response.
    Object.assign(source, { isLoaded: true, id, fields: fields.map((given) => ({ ...given })) });
    if (id) this.#byWindow.add(id, source);
    for (const added of source.fields ?? []) this.#fields.add(added.template, added);
    this.#markSource(source);
  }

  /** @param {Source} source */
  #isActive(source) {
    return this.#sources.get(source.name) === source;
  }

  /** @param {Source} source */
  #remove(source) {
    this.cache?.release(source);
    this.#sources.delete(source.name);
    (source.query ? this.#queries : this.#patterns).delete(source);
    this.#outdated.delete(source);
    this.#unload(source);
  }

  /** Release the window and the fields of a subscription. @param {Source} source */
  #unload(source) {
    for (const fields of source.fields ?? []) this.#fields.delete(fields.template, fields);
    if (!source.id) return;
    this.#byWindow.delete(source.id, source);
    this.#spareWindows.add(source.id);
  }

  /** Evict the windows and keys that no subscription needs. */
  #evict() {
    for (const id of this.#spareWindows) {
      if (this.#byWindow.has(id)) continue;
      for (const key of this.#windows.get(id)?.keys ?? []) this.#leave(id, key);
      this.#windows.delete(id);
    }
    for (const key of this.#spareKeys) {
      if (!this.holdersOf(key).some(({ hasState }) => hasState)) this.known.delete(key);
    }
    this.#spareWindows.clear();
    this.#spareKeys.clear();
  }

  /** Whether a `watch` request may be sent now. It may follow the login at once, unless writes wait
   * for that login: they may grant the right to watch, and the first result should include them. */
  #mayRequest() {
    const { canRead, hasSentLogin } = this.#connection;
    return canRead || (hasSentLogin && !this.#events.hasWrites());
  }

  /** Request those of some subscriptions that have not ended, now or when it is possible.
   * @param {Source[]} wanted several patterns, or one subscription of any kind
   * @param {string} [since] a log position, after which only the changes are needed */
  #request(wanted, since = "") {
    const sources = wanted.filter((source) => this.#isActive(source));
    if (!sources.length) return;
    if (!this.#mayRequest()) {
      for (const source of sources) this.#unrequested.add(source);
      return;
    }
    const done = this.#fetch(sources, since);
    this.#arriving.set(sources, { earlier: this.requestCount++, done });
    return done;
  }

  /** Send a `watch` request, and handle its response.
   * @param {Source[]} sources @param {string} since */
  async #fetch(sources, since) {
    const [{ name, pattern, query, isCall, hasState, cachedAt, expected }] = sources;
    const result = expected ?? this.windowOf(name)?.result;
    const isEarly = !this.#connection.isReady;
    try {
      if (!hasState && pattern.endsWith("*")) {
        // A listener needs no keys, so fetch the current position first and watch from there.
        since = (await this.#connection.ask("watch", { patterns: [] })).position;
      }
      const patterns = sources.map((source) => source.name).filter((its) => this.#sources.has(its));
      const params = {
        ...(query ? { [isCall ? "call" : "query"]: query } : { patterns }),
        digest: result?.digest,
        since: cachedAt ?? since,
      };
      await this.#connection.ask("watch", params, (response) =>
        this.#accept(sources, response, result),
      );
    } catch (/** @type {any} */ error) {
      if (this.#arriving.has(sources)) await this.#recover(sources, since, isEarly, error);
    }
  }

  /** Handle the response to `watch`. It ends the batch that has the subscription's initial data.
   * @param {Source[]} sources
   * @param {{position: string, reset: boolean, window?: string, fields?: NodeFields[]}} response
   * @param {CallResult} [result] the result whose digest the request has passed */
  #accept(sources, { position, reset, window, fields }, result) {
    const received = new Set(this.#batch.flatMap(({ changes }) => changes.map(({ key }) => key)));
    for (const message of this.#batch.flatMap(({ windows = [] }) => windows)) {
      // The node has not repeated a result that the client has.
      if (result && message.digest === result.digest) Object.assign(message, result);
    }
    this.#arriving.delete(sources);
    for (const source of sources) this.#outdated.delete(source);
    this.#endBatch(position, () => {
      for (const source of sources.filter((candidate) => this.#isActive(candidate))) {
        if (!reset) this.cache?.confirm(source, received);
        for (const key of reset && !source.query ? this.known.keysOf(source.pattern) : []) {
          if (!received.has(key)) this.#put({ key, removed: true });
        }
        this.markLoaded(source, window, fields);
        source.cachedAt = undefined;
        source.expected = undefined;
      }
    });
    this.#events.onResponse();
  }

  /** Handle the failure of a `watch` request.
   * @param {Source[]} sources @param {string} since
   * @param {boolean} isEarly whether it was sent before the response to the login
   * @param {NuntwistError} error */
  async #recover(sources, since, isEarly, error) {
    // Try another node, and keep the keys and the position for resuming there. A rate limit (on
    // building indexes) is no reason to switch nodes.
    const isUnavailable = isTemporary(error) && error.kind !== "rate_limited";
    if (isUnavailable && !this.#connection.isPaused) return this.#connection.reconnect();
    this.#arriving.delete(sources);
    // A write that the application has made at the login may grant the right.
    const mayHaveRight = isEarly && this.#events.hasWrites();
    if (isUnavailable) {
      for (const source of sources) if (this.#isActive(source)) this.#unrequested.add(source);
    } else if (sources.length > 1 || mayHaveRight) {
      // The error does not say which pattern was refused, so request each separately.
      await Promise.all(sources.map((source) => this.#request([source], since)));
    } else if (this.#isActive(sources[0])) {
      this.cache?.remove(sources[0]);
      this.#events.onRefusal(sources[0].name, error);
    }
    this.#applyDeferred();
    this.#events.onResponse();
  }

  /** Apply the current batch, now or when all subscriptions have resumed.
   * @param {string} position @param {() => void} [finish] runs after its changes */
  #endBatch(position, finish) {
    const messages = this.#batch.splice(0);
    this.#deferred.push(() => {
      for (const message of messages) this.apply(message);
      finish?.();
      this.#position = position;
    });
    this.#applyDeferred();
  }

  #applyDeferred() {
    if (this.#outdated.size || !this.#deferred.length) return;
    for (const applyBatch of this.#deferred.splice(0)) applyBatch();
    // A key may arrive before the window that lists it, so evict only after whole batches.
    this.#evict();
    this.cache?.commit(this.#position);
  }

  /** @param {any} change */
  #put(change) {
    const { key, removed } = change;
    const sources = this.holdersOf(key);
    this.#events.onKey(key, sources);
    for (const source of sources) this.cache?.touch(source, key);
    if (removed) this.known.delete(key);
    else this.known.set(key, change);
    if (!sources.some(({ hasState }) => hasState)) this.#spareKeys.add(key);
  }

  /** @param {Source} source */
  #markSource(source) {
    this.#events.onSource(source);
    this.cache?.touch(source);
  }

  /** Record that a window no longer lists a key. @param {string} id @param {string} key */
  #leave(id, key) {
    this.#windowIds.delete(key, id);
    this.#spareKeys.add(key);
  }

  /** Update the result of a live query, from a full list (`keys`) or a diff (`left`, `placed`).
   * @param {{id: string, keys?: string[], count?: number, left?: string[], truncated?: boolean,
   *   placed?: [number, string][], prefixes?: {prefix: string, count: number}[]} &
   *   Partial<CallResult>} message */
  #move({ id, keys, count, truncated, left = [], placed = [], prefixes, digest, value, error }) {
    /** @type {Window} */
    const window = this.#windows.get(id) ?? { keys: [], keySet: new Set(), prefixes: new Map() };
    const sources = [...this.#byWindow.get(id)];
    const moved = new Set([...left, ...placed.map(([, key]) => key)]);
    const before = window.keySet;
    this.#windows.set(id, window);
    this.#spareWindows.add(id);
    window.keys = keys ?? window.keys.filter((key) => !moved.has(key));
    for (const [place, key] of placed) window.keys.splice(place, 0, key);
    window.keySet = new Set(window.keys);
    for (const key of window.keys) if (!before.has(key)) this.#windowIds.add(key, id);
    for (const key of before) {
      if (window.keySet.has(key)) continue;
      // The key may return with another value before the watches are called.
      this.#events.onKey(key, sources);
      window.prefixes.delete(key);
      this.#leave(id, key);
    }
    for (const [prefix, number] of levelsOf(prefixes)) window.prefixes.set(prefix, number);
    window.count = count;
    window.truncated = truncated;
    if (digest && (value !== undefined || error)) window.result = { digest, value, error };
    for (const source of sources) this.#markSource(source);
  }
}

import { NuntwistError } from "./errors.js";
import { KeyMap } from "./maps.js";
import type { Cache } from "./cache.js";
import type { ClientConnection } from "./connection.js";
import type { CallResult, Changes, Ended, KeyChange, NodeFields } from "./wire.js";
import type { WindowChange } from "./wire.js";
export type Subscription = {
    /**
     * Equal subscriptions have the same name. That of a pattern is the pattern.
     */
    name: string;
    /**
     * It is empty for a query function.
     */
    pattern: string;
    /**
     * The parameters of a live query, or a function's name and arguments.
     */
    query?: any;
    /**
     * Live queries of keys that differ only in `limit` have the same one.
     */
    family?: string;
    isQueryFunction?: boolean;
    /**
     * False for a listener of messages, which needs no stored values.
     */
    hasState: boolean;
    /**
     * Whether it has its initial data, from the node or the cache.
     */
    isLoaded?: boolean;
    /**
     * The id of its window, once it is loaded.
     */
    id?: string;
    /**
     * From the node's response to `watch`.
     */
    fields?: NodeFields[];
    isReadingCache?: boolean;
    /**
     * The log position of its data from the cache or from `handOver`, until
     * the node responds.
     */
    cachedAt?: string;
    /**
     * When that data was last current, as `Date.now()` counts.
     */
    cachedTime?: number;
    /**
     * A function's probable first result, which the node need not
     * send again.
     */
    expected?: CallResult;
    /**
     * The subscriptions of its last `watch` request.
     */
    request?: Subscription[];
    /**
     * The id of its window at the node. `id` follows when the response is
     * applied.
     */
    window?: string;
};
export type Window = {
    keys: string[];
    keySet: Set<string>;
    prefixes: Map<string, number>;
    count?: number;
    truncated?: boolean;
    result?: CallResult;
    inheritedLimit?: number;
    isExtended?: boolean;
};
export type StateEvents = {
    /**
     * The entry of a key is
     * about to change for these subscriptions.
     */
    onKey: (key: string, subscriptions: Subscription[]) => void;
    /**
     * A subscription has been loaded,
     * or the keys or counts of its live query may have changed.
     */
    onSubscription: (subscription: Subscription) => void;
    /**
     * `covers` or `fieldsOf` is about to change for
     * keys of a pattern.
     */
    onCoverage: (pattern: string) => void;
    /**
     * The node has
     * refused a subscription or revoked it, or its live query has overflowed.
     */
    onRefusal: (subscription: Subscription, error: NuntwistError) => void;
    /**
     * A `watch` response has arrived.
     */
    onResponse: () => void;
    /**
     * A subscription was looked up in the offline cache, or has
     * inherited a result.
     */
    onCacheRead: () => void;
    /**
     * Whether writes wait that must precede the watches.
     */
    hasWrites: () => boolean;
};
/** @import { Cache } from "./cache.js" */
/** @import { ClientConnection } from "./connection.js" */
/** @import { CallResult, Changes, Ended, KeyChange, NodeFields, WatchParams } from "./wire.js" */
/** @import { WatchResult, WatchTarget, WindowChange } from "./wire.js" */
/** A subscription at the node: a key pattern, a live query or a query function.
 * @typedef {object} Subscription
 * @property {string} name Equal subscriptions have the same name. That of a pattern is the pattern.
 * @property {string} pattern It is empty for a query function.
 * @property {any} [query] The parameters of a live query, or a function's name and arguments.
 * @property {string} [family] Live queries of keys that differ only in `limit` have the same one.
 * @property {boolean} [isQueryFunction]
 * @property {boolean} hasState False for a listener of messages, which needs no stored values.
 * @property {boolean} [isLoaded] Whether it has its initial data, from the node or the cache.
 * @property {string} [id] The id of its window, once it is loaded.
 * @property {NodeFields[]} [fields] From the node's response to `watch`.
 * @property {boolean} [isReadingCache]
 * @property {string} [cachedAt] The log position of its data from the cache or from `handOver`, until
 *   the node responds.
 * @property {number} [cachedTime] When that data was last current, as `Date.now()` counts.
 * @property {CallResult} [expected] A function's probable first result, which the node need not
 *   send again.
 * @property {Subscription[]} [request] The subscriptions of its last `watch` request.
 * @property {string} [window] The id of its window at the node. `id` follows when the response is
 *   applied. */
/** The result of a live query. `keys` are in order, and `keySet` has the same keys. A shallow query
 * groups deeper keys by sub-prefix; `prefixes` has the size of each group. The window of a query
 * function has a `result`, and no keys. A window from `handOver` has an `inheritedLimit`, which
 * replaces the limit of its query. It `isExtended` once the offline cache has continued it.
 * @typedef {{keys: string[], keySet: Set<string>, prefixes: Map<string, number>,
 *   count?: number, truncated?: boolean, result?: CallResult, inheritedLimit?: number,
 *   isExtended?: boolean}} Window */
/** The callbacks of a state.
 * @typedef {object} StateEvents
 * @property {(key: string, subscriptions: Subscription[]) => void} onKey The entry of a key is
 *   about to change for these subscriptions.
 * @property {(subscription: Subscription) => void} onSubscription A subscription has been loaded,
 *   or the keys or counts of its live query may have changed.
 * @property {(pattern: string) => void} onCoverage `covers` or `fieldsOf` is about to change for
 *   keys of a pattern.
 * @property {(subscription: Subscription, error: NuntwistError) => void} onRefusal The node has
 *   refused a subscription or revoked it, or its live query has overflowed.
 * @property {() => void} onResponse A `watch` response has arrived.
 * @property {() => void} onCacheRead A subscription was looked up in the offline cache, or has
 *   inherited a result.
 * @property {() => boolean} hasWrites Whether writes wait that must precede the watches. */
/** The most keys that the result of a live query can have. */
export declare const MAX_IN_WINDOW = 1000;
/** A copy of the watched part of the database. It knows nothing of pending writes.
 *
 * All subscriptions that the node has confirmed are at the same log position at all times, so the
 * watches can be called at any moment. Changes wait in `#batch` until their position arrives. After
 * a reconnect they also wait in `#deferred`, until the last subscription has resumed.
 *
 * A page often begins or ends many watches at once, such as one for each row of a list. So the
 * watches of single keys and the ends of patterns are collected, and share their requests. These are
 * sent in a microtask, or before any other request, which thus cannot overtake them. */
export declare class SubscriptionState {
    #private;
    /** The entries of the watched keys. @type {KeyMap<KeyChange>} */
    known: KeyMap<KeyChange>;
    /** The subscriptions, by name. @type {Map<string, Subscription>} */
    subscriptions: Map<string, Subscription>;
    /** With `persist`, this is fulfilled when `cache` is set or cannot be used.
     * @type {Promise<void> | undefined} */
    opening: Promise<void> | undefined;
    /** @type {Cache | undefined} */
    cache: Cache | undefined;
    /** How many `watch` requests were sent. */
    requestCount: number;
    /** @param {ClientConnection} connection @param {StateEvents} events */
    constructor(connection: ClientConnection, events: StateEvents);
    /** Whether the node is in the middle of a batch of changes, none of which is applied yet. */
    get isPartial(): boolean;
    /** How many of the `watch` requests, from the first on, are applied. It is -1 until the
     * subscriptions have resumed and the inherited results are replaced, because a write can be
     * acknowledged before that. */
    get appliedCount(): number;
    /** Whether the initial data of a subscription has arrived. @param {string} name */
    has(name: string): boolean;
    /** The subscriptions that have a key: its patterns, and the live queries that list it.
     * @param {string} key */
    holdersOf(key: string): Subscription[];
    /** The subscriptions whose pattern matches a key, including those of live queries.
     * @param {string} key */
    matching(key: string): Subscription[];
    /** Whether the state has the value of a key, or knows that there is none. @param {string} key */
    covers(key: string): boolean;
    /** The fields that the node fills in for a key, if the response to a watch has listed any.
     * @param {string} key */
    fieldsOf(key: string): NodeFields | undefined;
    /** The time on the node's clock, in milliseconds. */
    now(): number;
    /** Whether a result is from the cache, and not confirmed yet. @param {string} name */
    isCached(name: string): boolean;
    /** Return the current result of a live query.
     * @param {string} name the name of its subscription */
    windowOf(name: string): Window | undefined;
    /** The number of keys at which the window of a live query is full, so that unknown keys may follow.
     * @param {string} name the name of its subscription @returns {number} */
    limitOf(name: string): number;
    /** Subscribe, unless already subscribed.
     * @param {Subscription} subscription It must be a new object, so that a late response to an
     *   earlier subscription cannot mark this one as loaded. */
    watch(subscription: Subscription): Promise<void>;
    /** @param {string} name */
    unwatch(name: string): void;
    /** Send the requests of the collected subscriptions. */
    sendCollected(): void;
    /** Give the result of a live query that is about to end to those that replace it with another
     * limit. Offline they cannot load, and pending writes need a result in which they can be shown.
     * @param {string} name */
    handOver(name: string): void;
    /** Continue an inherited result with the rows of an older, cached result that sort after it.
     * @param {Subscription} subscription @param {WindowChange} cached
     * @param {KeyChange[]} changes the entries of the cached keys */
    extendInherited({ name, query, id }: Subscription, { keys: cachedKeys, prefixes }: WindowChange, changes: KeyChange[]): void;
    /** Refuse the subscriptions whose right the user has lost.
     * @param {Ended} message */
    revoke({ patterns, error }: Ended): void;
    /** Request the subscriptions that have waited, if that is possible now. Patterns that were loaded
     * fetch only the changes that they have missed. */
    requestWaiting(): void;
    /** Subscribe on a new socket, and wait for the responses, also to the requests that were sent
     * right behind its login. */
    resume(): Promise<void>;
    /** Discard the incomplete data of a lost socket. */
    lost(): void;
    /** Forget all subscriptions, live query results and keys. */
    clear(): void;
    /** Handle a `changes` notification. Only the last one of a batch has a log position.
     * @param {Changes} message */
    changed(message: Changes): void;
    /** Change keys and the results of live queries. @param {Changes} message */
    apply({ changes, windows }: Changes): void;
    /** Record that a subscription has its initial data, from the node or from the offline cache.
     * @param {Subscription} subscription @param {string | undefined} id of its window
     * @param {NodeFields[]} [fields] */
    markLoaded(subscription: Subscription, id: string | undefined, fields?: NodeFields[]): void;
}

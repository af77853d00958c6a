import type { Cache } from "./cache.js";
import type { Connection } from "./connection.js";
import type { NuntwistError } from "./errors.js";
export type Source = {
    pattern: string;
    query?: object;
    isCall?: boolean;
    id?: string;
    hasState: boolean;
    isKnown?: boolean;
    fields?: NodeFields[];
    isLoading?: boolean;
    since?: string;
};
export type NodeFields = {
    template: string;
    initial: object;
    created?: string;
    updated?: string;
    settable?: string[];
};
export type CallResult = {
    digest: string;
    value?: any;
    error?: any;
};
export type Window = {
    keys: string[];
    keySet: Set<string>;
    prefixes: Map<string, number>;
    count?: number;
    truncated?: boolean;
    result?: CallResult;
};
export type StateEvents = {
    /**
     * The entry of a key is about to change.
     */
    onKey: (key: string) => void;
    /**
     * The keys or counts of a live query's result may
     * have changed.
     */
    onWindow: (window: Window) => void;
    /**
     * A subscription's `fields` may be about to change.
     */
    onFields: () => void;
    /**
     * The node has refused a
     * subscription.
     */
    onRefusal: (name: string, error: NuntwistError) => void;
    /**
     * A `watch` response has arrived, or the cache was read.
     */
    onFetched: () => void;
};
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
export declare const MAX_IN_WINDOW = 1000;
/** A copy of the watched part of the database. It knows nothing of pending writes. */
export declare class State {
    #private;
    /** The entries of the watched keys. @type {Map<string, {value: any, version: string}>} */
    known: Map<string, {
        value: any;
        version: string;
    }>;
    /** Whether the node is in the middle of a batch of changes, so a transaction may be
     * incomplete. */
    isPartial: boolean;
    /** With `persist`, this is fulfilled when `cache` is set or cannot be used.
     * @type {Promise<void> | undefined} */
    opening: Promise<void> | undefined;
    /** @type {Cache | undefined} */
    cache: Cache | undefined;
    /** @param {Connection} connection @param {StateEvents} events */
    constructor(connection: Connection, events: StateEvents);
    /** Whether subscriptions are catching up after a reconnect. */
    get isResuming(): boolean;
    /** Whether this copy reflects all acknowledged writes. After a reconnect, a write can be
     * acknowledged before its change notification arrives. */
    get isCurrent(): boolean;
    /** Whether the initial data of a subscription has arrived. @param {string} name */
    has(name: string): boolean | undefined;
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
    /** Subscribe, unless already subscribed. @param {string} name @param {Source} source */
    watch(name: string, source: Source): Promise<void>;
    /** @param {string} name */
    unwatch(name: string): void;
    /** Resubscribe on a new socket. Patterns that were loaded fetch only the changes they missed. */
    resume(): Promise<void>;
    /** Request the subscriptions that the node has refused during an outage. */
    retryRefused(): void;
    /** Discard the incomplete data of a lost socket. */
    disconnect(): void;
    /** Forget all subscriptions, live query results and keys. */
    clear(): void;
    /** Handle a `changes` notification. Only the last one of a batch has a log position.
     * @param {{position?: string, changes: any[], windows?: any[]}} params */
    change({ position, changes, windows }: {
        position?: string;
        changes: any[];
        windows?: any[];
    }): void;
    /** Change keys and the results of live queries. @param {any[]} changes @param {any[]} windows */
    apply(changes: any[], windows: any[]): void;
}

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

import type { Connection } from "./connection.js";
import type { NuntwistError } from "./errors.js";
export type Source = {
    pattern: string;
    query?: object;
    id?: string;
    hasState: boolean;
    isKnown?: boolean;
};
export type Window = {
    keys: string[];
    keySet: Set<string>;
    prefixes: Map<string, number>;
    count?: number;
};
export type StateEvents = {
    /**
     * The entry of a key is about to change.
     */
    onKey: (key: string) => void;
    /**
     * Keys have
     * entered or left a window, or have moved in it. `hasChanged`: its order or count differs.
     */
    onWindow: (window: Window, moved: Set<string>, hasChanged: boolean) => void;
    /**
     * The node refuses a source.
     */
    onRefusal: (name: string, error: NuntwistError) => void;
    /**
     * The node has answered a `watch` request.
     */
    onFetched: () => void;
};
/** @import { Connection } from "./connection.js" */
/** @import { NuntwistError } from "./errors.js" */
/** A subscription at the node: a key pattern, or a live query, whose result has an `id`. `hasState`
 * is false for a listener of published messages, which needs no stored values. `isKnown` says that
 * the initial state has arrived.
 * @typedef {{pattern: string, query?: object, id?: string, hasState: boolean,
 *   isKnown?: boolean}} Source */
/** The result of a live query. `keys` are in order, and `keySet` has the same keys. A shallow query
 * groups deeper keys by sub-prefix; `prefixes` has the size of each group.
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
    /** @param {string} name of a source */
    windowOf(name: string): Window | undefined;
    /** Subscribe, unless already subscribed. @param {string} name @param {Source} source */
    watch(name: string, source: Source): void;
    /** @param {string} name */
    unwatch(name: string): void;
    /** Resubscribe on a new socket. Patterns that were loaded fetch only the changes they missed. */
    resume(): Promise<void>;
    /** Discard the incomplete data of a lost socket. */
    disconnect(): void;
    /** Forget all sources and keys. */
    clear(): void;
    /** Handle a `changes` notification. Only the last one of a batch has a log position.
     * @param {{position?: string, changes: any[], windows?: any[]}} params */
    change({ position, changes, windows }: {
        position?: string;
        changes: any[];
        windows?: any[];
    }): void;
}

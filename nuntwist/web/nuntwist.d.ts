export type Options = {
    if_version?: string;
    if_exists?: boolean;
    ttl_ms?: number;
    ephemeral?: boolean;
    keep_ttl?: boolean;
    signal?: AbortSignal;
};
export type Operation = {
    op?: "set" | "merge" | "increment" | "remove" | "check";
    key: string;
    value?: any;
    by?: number;
} & Omit<Options, "signal">;
export type Settings = {
    database: string;
    token?: string;
    user?: string;
    url?: string | string[];
    getToken?: () => string | undefined | Promise<string | undefined>;
};
export type Status = "connecting" | "online" | "offline" | "refused" | "closed";
export type State<P extends string> = P extends `${string}*` ? Map<string, any> : any;
export type Query = {
    order_by?: string;
    reverse?: boolean;
    limit?: number;
    after?: string;
    from?: Bound;
    to?: Bound;
    equal?: Bound;
    shallow?: boolean;
    last?: number;
};
export type Bound = string | number | boolean | null;
export type Source = {
    pattern: string;
    query?: object;
    id?: string;
    hasState: boolean;
    isKnown: boolean;
};
export type Window = {
    keys: string[];
    members: Set<string>;
    prefixes: Map<string, number>;
    count?: number;
};
export type Tell<P extends string> = (state: State<P>, changed: Set<string>, prefixes: Map<string, number>) => void;
export type OnError = (error: NuntwistError) => void;
/** The function of an `update` returns this to remove the key. */
export declare const REMOVE: unique symbol;
/** An error of the server; `kind` is its stable name. */
export declare class NuntwistError extends Error {
    /** @type {string} */
    kind: string;
    /** After a conflict: the current `version` and `value`. @type {any} */
    data: any;
    /** @param {{message: string, data?: any}} error */
    constructor({ message, data }: {
        message: string;
        data?: any;
    });
}
/** Connect to a database. Calls wait until the connection is there.
 * @param {Settings} settings */
export declare const connect: (settings: Settings) => Database;
/** A database, as a page sees it. */
export declare class Database {
    #private;
    /** The public name of this page. */
    id: string;
    /** @type {Status} */
    status: Status;
    /** Called with each new status. @type {(status: Status) => void} */
    onstatus: (status: Status) => void;
    /** @param {Settings} settings */
    constructor(settings: Settings);
    /** Close the connection; the page's ephemeral keys end. */
    close(): void;
    /** The value of a key; undefined if there is none.
     * @param {string} key @param {{signal?: AbortSignal}} [options] @returns {Promise<any>} */
    get(key: string, options?: {
        signal?: AbortSignal;
    }): Promise<any>;
    /** Ask a query once. `entries` are in its order. If there are more, `next` is the `after` for them.
     * @param {string} pattern @param {Omit<Query, "last"> & {signal?: AbortSignal}} [options]
     * @returns {Promise<{entries: Map<string, any>, prefixes: Map<string, number>, next?: string}>} */
    query(pattern: string, options?: Omit<Query, "last"> & {
        signal?: AbortSignal;
    }): Promise<{
        entries: Map<string, any>;
        prefixes: Map<string, number>;
        next?: string;
    }>;
    /** The number of keys that match a query.
     * @param {string} pattern
     * @param {Pick<Query, "order_by" | "from" | "to" | "equal"> & {signal?: AbortSignal}} [options]
     * @returns {Promise<number>} */
    count(pattern: string, options?: Pick<Query, "order_by" | "from" | "to" | "equal"> & {
        signal?: AbortSignal;
    }): Promise<number>;
    /** Set a key; gives its version.
     * @param {string} key @param {any} value @param {Options} [options] @returns {Promise<string>} */
    set(key: string, value: any, options?: Options): Promise<string>;
    /** Set members of an object, and leave the others; gives its version.
     * @param {string} key @param {{[name: string]: any}} value @param {Options} [options]
     * @returns {Promise<string>} */
    merge(key: string, value: {
        [name: string]: any;
    }, options?: Options): Promise<string>;
    /** Add to a whole number; gives the sum.
     * @param {string} key @param {number} [by] @param {Options} [options] @returns {Promise<number>} */
    increment(key: string, by?: number, options?: Options): Promise<number>;
    /** Remove a key. @param {string} key @param {Options} [options] */
    remove(key: string, options?: Options): Promise<void>;
    /** Remove up to 1,000 keys of a pattern, as one transaction. Call it again while there are `more`.
     * @param {string} pattern @param {{signal?: AbortSignal}} [options]
     * @returns {Promise<{removed: number | null, more: boolean}>} */
    removeMatching(pattern: string, options?: {
        signal?: AbortSignal;
    }): Promise<{
        removed: number | null;
        more: boolean;
    }>;
    /** Do several operations, or none of them; gives the sums of its increments.
     * @param {Operation[]} operations @param {{signal?: AbortSignal}} [options]
     * @returns {Promise<{version: string, values: number[]}>} */
    transaction(operations: Operation[], options?: {
        signal?: AbortSignal;
    }): Promise<{
        version: string;
        values: number[];
    }>;
    /** Run the command of a plugin, once and in order with the writes; gives its result.
     * @param {string} name @param {string} key @param {any} [value]
     * @param {{signal?: AbortSignal}} [options] @returns {Promise<any>} */
    call(name: string, key: string, value?: any, options?: {
        signal?: AbortSignal;
    }): Promise<any>;
    /** Change a value by a function, again if another page was faster. The function gets a copy of
     * the value, or undefined for a missing key. It returns the new value, or `REMOVE` to remove the
     * key, or undefined to change nothing. Gives the new value; undefined if none was written.
     *
     * It fails with `conflict` if this page sets or removes the key before it is done, so that it
     * cannot undo that later write. It fails with `invalid` if the stored value has a number that
     * JavaScript would round.
     * @param {string} key @param {(value: any) => any} change
     * @param {Pick<Options, "ttl_ms" | "ephemeral" | "signal">} [options] @returns {Promise<any>} */
    update(key: string, change: (value: any) => any, options?: Pick<Options, "ttl_ms" | "ephemeral" | "signal">): Promise<any>;
    /** Add a value under a new key that begins with a prefix; gives the key. These keys sort by the
     * time, on the clock of the server, at which they were sent.
     * @param {string} prefix @param {any} value @param {Options} [options] @returns {Promise<string>} */
    add(prefix: string, value: any, options?: Options): Promise<string>;
    /** Send a value to the pages that listen to a key now. It is not stored. Of frequent values for
     * one key, the newest is sent every 50 ms. It throws `invalid` for what is no JSON value.
     * @param {string} key @param {any} value @returns {void} */
    publish(key: string, value: any): void;
    /** Keep a key, or all keys of a pattern (`cards/*`), as they are on the server. `tell` is called
     * with the value, or with a Map sorted by key, now and after each change. The values are copies
     * for this watch; that of a key stays the same object until the key changes. If the server
     * refuses the watch, now or later, it ends and `onError` is called. With a query, the Map has its
     * answer in its order, 1,000 keys at most; with `count: true`, `tell` gets the number of keys.
     * Gives a function that ends the watch.
     * @template {string} P
     * @overload
     * @param {P} pattern @param {Tell<P>} tell @param {OnError} [onError]
     * @returns {() => void}
     * @overload
     * @param {P} pattern @param {Query & {count: true}} query @param {(count: number) => void} tell
     * @param {OnError} [onError]
     * @returns {() => void}
     * @overload
     * @param {P} pattern @param {Query} query @param {Tell<P>} tell
     * @param {OnError} [onError]
     * @returns {() => void} */
    watch<P extends string>(pattern: P, tell: Tell<P>, onError?: OnError): () => void;
    /** Keep a key, or all keys of a pattern (`cards/*`), as they are on the server. `tell` is called
     * with the value, or with a Map sorted by key, now and after each change. The values are copies
     * for this watch; that of a key stays the same object until the key changes. If the server
     * refuses the watch, now or later, it ends and `onError` is called. With a query, the Map has its
     * answer in its order, 1,000 keys at most; with `count: true`, `tell` gets the number of keys.
     * Gives a function that ends the watch.
     * @template {string} P
     * @overload
     * @param {P} pattern @param {Tell<P>} tell @param {OnError} [onError]
     * @returns {() => void}
     * @overload
     * @param {P} pattern @param {Query & {count: true}} query @param {(count: number) => void} tell
     * @param {OnError} [onError]
     * @returns {() => void}
     * @overload
     * @param {P} pattern @param {Query} query @param {Tell<P>} tell
     * @param {OnError} [onError]
     * @returns {() => void} */
    watch<P extends string>(pattern: P, query: Query & {
        count: true;
    }, tell: (count: number) => void, onError?: OnError): () => void;
    /** Keep a key, or all keys of a pattern (`cards/*`), as they are on the server. `tell` is called
     * with the value, or with a Map sorted by key, now and after each change. The values are copies
     * for this watch; that of a key stays the same object until the key changes. If the server
     * refuses the watch, now or later, it ends and `onError` is called. With a query, the Map has its
     * answer in its order, 1,000 keys at most; with `count: true`, `tell` gets the number of keys.
     * Gives a function that ends the watch.
     * @template {string} P
     * @overload
     * @param {P} pattern @param {Tell<P>} tell @param {OnError} [onError]
     * @returns {() => void}
     * @overload
     * @param {P} pattern @param {Query & {count: true}} query @param {(count: number) => void} tell
     * @param {OnError} [onError]
     * @returns {() => void}
     * @overload
     * @param {P} pattern @param {Query} query @param {Tell<P>} tell
     * @param {OnError} [onError]
     * @returns {() => void} */
    watch<P extends string>(pattern: P, query: Query, tell: Tell<P>, onError?: OnError): () => void;
    /** Be told what other pages publish to a key or pattern. If the server refuses that, now or
     * later, it ends and `onError` is called. Gives a function that ends it.
     * @param {string} pattern @param {(key: string, value: any, from: string) => void} tell
     * @param {OnError} [onError] @returns {() => void} */
    listen(pattern: string, tell: (key: string, value: any, from: string) => void, onError?: OnError): () => void;
}

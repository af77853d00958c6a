import { NuntwistError } from "./errors.js";
import type { OnCallError, OnError, OnResult, Query } from "./nuntwist.js";
import type { Pending } from "./pending.js";
import type { Subscription, SubscriptionState } from "./state.js";
import type { View } from "./views.js";
import type { CallResult, Published } from "./wire.js";
export type Watch = {
    /**
     * Its subscription at the node, which equal watches share.
     */
    subscription: Subscription;
    /**
     * The keys that have changed since it was last called.
     */
    changed: Set<string>;
    /**
     * Watches are called in the order in which they began.
     */
    serial?: number;
    view?: View;
    /**
     * Calls its callback, if the result has changed.
     */
    show?: (changed: Set<string>) => void;
    /**
     * Empties its result, and restarts it.
     */
    reset?: () => void;
    /**
     * The callback of a listener.
     */
    hear?: Function;
    onError?: OnError;
    /**
     * The kind of the last reported error, until the node accepts it.
     */
    refusal?: string;
    /**
     * Tries it again after a delay.
     */
    retryTimer?: ReturnType<typeof setTimeout>;
    /**
     * Whether it was started by the retry after the pending writes.
     */
    isLastTry?: boolean;
    /**
     * Limits the wait of a refusal's report.
     */
    reportTimer?: ReturnType<typeof setTimeout>;
};
/** The watches and listeners of a client. A change marks the watches that it affects, and `notify`
 * visits only these. */
export declare class Watches {
    #private;
    /** The lists of `watchPages`. Their cursors belong to one user, so they restart with the session.
     * @type {Set<{restart: () => void, skipWait: () => void}>} */
    lists: Set<{
        restart: () => void;
        skipWait: () => void;
    }>;
    /** No watch may begin before the first `restart`.
     * @param {() => void} onNotified Called when the watches have been notified of all applied changes.
     */
    constructor(onNotified: () => void);
    /** Whether there is a watch that is not a listener. */
    get hasResults(): boolean;
    /** Empty all results, and watch again in a new session.
     * @param {SubscriptionState} state @param {Pending} pending */
    restart(state: SubscriptionState, pending: Pending): void;
    /** Try the refused watches again, because the user may have other rights now. */
    retry(): void;
    /** Begin a watch; returns a function that ends it.
     * @param {string} pattern @param {Query} options @param {Function} callback
     * @param {OnError} [onError] */
    watch(pattern: string, options: Query, callback: Function, onError?: OnError): () => void;
    /** Begin to watch the result of a query function; returns a function that ends the watch.
     * @param {string} functionName @param {object} args @param {OnResult<any>} callback
     * @param {OnCallError} [onError]
     * @param {{result?: CallResult}} [latest] The watch keeps its latest result here. If it begins
     *   with one, the node sends its first result only if that differs. */
    watchCall(functionName: string, args: object, callback: OnResult<any>, onError?: OnCallError, latest?: {
        result?: CallResult;
    }): () => void;
    /** Begin to listen; returns a function that ends it.
     * @param {string} pattern @param {Function} hear @param {OnError} [onError] */
    listen(pattern: string, hear: Function, onError?: OnError): () => void;
    /** Deliver a published message to the listeners. @param {Published} message */
    hear({ key, value, from }: Published): void;
    /** Note that a key has changed for some subscriptions.
     * @param {string} key @param {Subscription[]} subscriptions */
    markKey(key: string, subscriptions: Subscription[]): void;
    /** Note that the result of a subscription may have changed. @param {Subscription} subscription */
    markSubscription({ name }: Subscription): void;
    /** Call the watches after the pause: before the next frame, or in a microtask if the host has no
     * frames. */
    notifySoon(): void;
    /** Call the loaded watches whose results have changed. They all show the last complete log
     * position, with the pending writes applied. */
    notify(): void;
    /** Stop the watches that the node has refused, and report that. A watch is retried later, if
     * another right or the end of a rate limit can help. Otherwise it ends.
     * @param {Subscription | undefined} subscription of the watches; undefined for all
     * @param {NuntwistError} error */
    refuse(subscription: Subscription | undefined, error: NuntwistError): void;
    /** End all watches.
     * @param {NuntwistError} error
     * @param {boolean} isRefused whether to call their `onError` */
    end(error: NuntwistError, isRefused: boolean): void;
}

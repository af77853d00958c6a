import { NuntwistError } from "./errors.js";
import type { OnCallError, OnError, OnResult, Query } from "./nuntwist.js";
import type { Pending } from "./pending.js";
import type { Source, State, Window } from "./state.js";
export type Watch = {
    name: string;
    pattern: string;
    source: Source;
    changed: Set<string>;
    isNotified?: boolean;
    isTouched?: boolean;
    isShown?: boolean;
    show?: (changed: Set<string>) => void;
    reset?: () => void;
    hear?: Function;
    onError?: OnError;
    refusal?: string;
    timer?: ReturnType<typeof setTimeout>;
};
/** The watches and listeners of a client. */
export declare class Watches {
    #private;
    /** The lists of `watchPages`. Their cursors belong to one user, so they restart with the session.
     * @type {Set<{restart: () => void, skipWait: () => void}>} */
    lists: Set<{
        restart: () => void;
        skipWait: () => void;
    }>;
    /** No watch may begin before the first `restart`.
     * @param {() => void} onNotified Called when the watches have been notified of all received changes.
     */
    constructor(onNotified: () => void);
    /** Empty all results, and watch again in a new session.
     * @param {State} state @param {Pending} pending */
    restart(state: State, pending: Pending): void;
    /** Try the refused watches again, because a login may have brought other rights. */
    retry(): void;
    /** Begin a watch; returns a function that ends it.
     * @param {string} pattern @param {Query} options @param {Function} callback
     * @param {OnError} [onError] */
    watch(pattern: string, options: Query, callback: Function, onError?: OnError): () => void;
    /** Begin to watch the result of a query function; returns a function that ends the watch.
     * @param {string} functionName @param {object} args @param {OnResult<any>} callback
     * @param {OnCallError} [onError] */
    watchCall(functionName: string, args: object, callback: OnResult<any>, onError?: OnCallError): () => void;
    /** Begin to listen; returns a function that ends it.
     * @param {string} pattern @param {Function} hear @param {OnError} [onError] */
    listen(pattern: string, hear: Function, onError?: OnError): () => void;
    /** Deliver a published message to the listeners.
     * @param {{key: string, value: any, from: string}} message */
    hear({ key, value, from }: {
        key: string;
        value: any;
        from: string;
    }): void;
    /** Note that a key has changed. @param {string} key */
    markKey(key: string): void;
    /** Note that the result of a live query may have changed. @param {Window} window */
    markWindow(window: Window): void;
    /** Call the watches before the next frame. */
    notifySoon(): void;
    /** Call the watches now, if they wait for the next frame. */
    notifyIfDue(): void;
    /** Call the watches whose keys have changed, unless a watch is in the middle of loading. An
     * unfinished batch of changes is not applied yet, so they show the last complete position.
     * @param {boolean} [isTyping] Set during an `input` event. Only the watches of newly written keys
     *   are then called, and they are called even during a load, because a keystroke that is not
     *   shown would be overwritten by the next one. */
    notify(isTyping?: boolean): void;
    /** Call `onError` of the watches that the node has refused, unless the same kind of error was
     * already reported. A watch is retried after the next login, or after the wait of a rate limit,
     * if that can help. Otherwise it ends.
     * @param {string | undefined} name of their subscription; undefined for all
     * @param {NuntwistError} error */
    refuse(name: string | undefined, error: NuntwistError): void;
    /** End all watches.
     * @param {NuntwistError} error
     * @param {boolean} isRefused whether to call their `onError` */
    end(error: NuntwistError, isRefused: boolean): void;
}

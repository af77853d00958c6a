import { NuntwistError } from "./errors.js";
import type { Connection } from "./connection.js";
export type Call = {
    method: string;
    /**
     * They belong to the call; the page cannot change them.
     */
    params: any;
    /**
     * The key is yet to be made from this prefix and the time.
     */
    prefix?: string;
    /**
     * Whether it is a write that an earlier socket has carried.
     */
    isRepeated?: boolean;
    /**
     * Whether it has no number, so that it must not be sent twice.
     */
    isPlain?: boolean;
    /**
     * Whether it is an attempt of an `update`.
     */
    isUpdate?: boolean;
    /**
     * The user who made it before a reload, until a login confirms
     * that the user is the same.
     */
    owner?: string | null;
};
export type Request = Call & {
    id: number;
    resolve: (result: any) => void;
    reject: (error: any) => void;
    once?: number;
    socket?: WebSocket;
    sent?: number;
    isStored?: boolean;
};
/** Throw `too_large` if no further call may wait. @param {number} count the calls that wait */
export declare const checkRoom: (count: number) => void;
/** The operations of a call; a call that is no transaction has one.
 * @param {Call} call @returns {any[]} */
export declare const operationsOf: ({ method, params }: Call) => any[];
/** The requests of a session. Each is repeated on every new socket until it is answered. */
export declare class Requests {
    #private;
    /** The requests without an answer, in order, by id. @type {Map<number, Request>} */
    waiting: Map<number, Request>;
    /** @param {Connection} connection
     * @param {() => void} beforeSending It may send what has to precede the waiting requests. */
    constructor(connection: Connection, beforeSending: () => void);
    /** Ask until there is an answer. The promise settles at the `settle` after that answer.
     * @param {Call} call @param {AbortSignal} [signal] @returns {Promise<any>} */
    call(call: Call, signal?: AbortSignal): Promise<any>;
    /** Give up a request, unless it is answered. @param {Request} request @param {any} error */
    fail(request: Request, error: any): void;
    /** Go on after a login. */
    resume(): void;
    /** Send the requests that wait, in order, as far as the node takes them.
     *
     * A write gets its number when it is first sent. The node runs it only if each earlier number
     * is done or covered by `answered`. A write that was sent and then given up leaves a gap, so the
     * writes behind it wait until those before it are answered. */
    send(): void;
    /** Take an answer of the node; gives its request, if that still waited.
     * @param {{id: number, result?: any, error?: any}} answer */
    receive({ id, result, error }: {
        id: number;
        result?: any;
        error?: any;
    }): Request | undefined;
    /** Send a refused request as a new one, unless an earlier socket may have delivered it.
     * @param {number} id */
    notDone(id: number): void;
    /** Settle the promises of the answered requests. */
    settle(): void;
    /** Settle all promises, because no answer will come any more. @param {NuntwistError} error */
    end(error: NuntwistError): void;
}
/** Carries the writes that were never sent across a reload, in `sessionStorage`.
 *
 * They are stored when the page is left, and the next page of the tab takes them out when it
 * connects. So the storage is empty while a page runs, and a duplicated tab inherits nothing. */
export declare class StoredWrites {
    #private;
    /** Whether the page is being left, so that each new write has to be stored too. */
    isLeaving: boolean;
    /** @param {string} database It tells the databases of an origin apart.
     * @param {Requests} requests */
    constructor(database: string, requests: Requests);
    /** Take the writes of earlier pages out of the storage. @returns {Call[]} */
    take(): Call[];
    /** Store the writes that were never sent. They are not sent from here until `reclaim`.
     * @param {string | null | undefined} user the user of this page; without one, only the writes of
     *   earlier pages are stored
     * @param {Iterable<string>} ephemeralKeys Writes to them end with the page, as the keys do. */
    store(user: string | null | undefined, ephemeralKeys: Iterable<string>): void;
    /** Take the stored writes back after a stay in the back/forward cache. */
    reclaim(): void;
}

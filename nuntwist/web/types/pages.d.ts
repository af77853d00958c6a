import type { NuntwistError } from "./errors.js";
import type { OnCallError, PagedList } from "./nuntwist.js";
import type { CallResult } from "./wire.js";
import type { Watches } from "./watches.js";
export type LoadedPage = {
    size: number;
    after: string;
    until?: string;
    rows: Map<string, any>;
    received: number;
    state: "queued" | "requested" | "subscribed" | "refused";
    turn: number;
    stop?: () => void;
    scanned?: number;
    fromCache?: boolean;
    latest: {
        result?: CallResult;
    };
    error?: NuntwistError;
};
/** The pages of one call of `watchPages`. */
export declare class Pages {
    #private;
    /** @param {Watches} watches @param {{name: string, args: object, size: number}} call
     * @param {(list: PagedList<any>) => void} callback @param {OnCallError} onError */
    constructor(watches: Watches, call: {
        name: string;
        args: object;
        size: number;
    }, callback: (list: PagedList<any>) => void, onError: OnCallError);
    /** Forget all pages, and load the first one again. */
    restart(): void;
    /** End all subscriptions. */
    stop(): void;
    /** Stop waiting for the rate. If the connection has ended, the queued pages then fail. */
    skipWait(): void;
    /** Request the refused pages again. If there are none, load `size` more items. */
    loadMore: () => void;
}

import type { NuntwistError } from "./errors.js";
import type { OnCallError, PagedList } from "./nuntwist.js";
import type { Watches } from "./watches.js";
export type LoadedPage = {
    size: number;
    after: string;
    until?: string;
    rows: Map<string, any>;
    received: number;
    state: "queued" | "requested" | "subscribed" | "refused";
    stop?: () => void;
    fromCache?: boolean;
    error?: NuntwistError;
};
/** @import { NuntwistError } from "./errors.js" */
/** @import { OnCallError, PagedList, PagingStatus } from "./nuntwist.js" */
/** @import { Watches } from "./watches.js" */
/** `until` is undefined before the first result, and empty at the end of the list. `rows` has the
 * items by id, and `received` numbers the results in their order of arrival. A page is `queued`
 * until its subscription is `requested`, and is then `subscribed` or `refused`.
 * @typedef {{size: number, after: string, until?: string, rows: Map<string, any>, received: number,
 *   state: "queued" | "requested" | "subscribed" | "refused", stop?: () => void,
 *   fromCache?: boolean, error?: NuntwistError}} LoadedPage */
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
    /** Request the refused pages again. If there are none, load the next page. */
    loadMore: () => void;
}

import type { Call, PendingRequest } from "./requests.js";
/** @import { Call, PendingRequest } from "./requests.js" */
/** With `throttle`, one write or message of a key is sent in this interval. */
export declare const THROTTLE_MS = 50;
/** A key waits while this many of its writes or messages have no response, so that a slow line does
 * not fill with outdated values. */
export declare const MAX_UNANSWERED = 10;
/** Throw `invalid` if a throttled write cannot be combined with others.
 * @param {any} operation */
export declare const checkThrottled: (operation: any) => void;
/** The throttled writes of a session. */
export declare class Throttle {
    #private;
    /** @param {() => void} onDue Called when an interval has ended. */
    constructor(onDue: () => void);
    /** Record a new request. @param {PendingRequest} request */
    add(request: PendingRequest): void;
    /** Find the open write into which a throttled call can be combined, and the value of both.
     * @param {Call} call @returns {{request: PendingRequest, value: any} | undefined} */
    combination({ method, params }: Call): {
        request: PendingRequest;
        value: any;
    } | undefined;
    /** Whether an open write must still wait.
     * @param {PendingRequest} request
     * @param {PendingRequest[]} earlier the writes before it, which have no response */
    holds(request: PendingRequest, earlier: PendingRequest[]): boolean;
    /** Combine no more calls into a write, because it is about to be sent.
     * @param {PendingRequest} request */
    close(request: PendingRequest): void;
    /** Combine no more calls into the waiting writes, and let them be sent at once. */
    closeAll(): void;
    /** Begin the interval of a key. @param {string} key */
    noteSent(key: string): void;
}
/** Tells the developer once what a rate limit does to a drag, and what helps. */
export declare class ThrottleAdvice {
    #private;
    /** Record a `set` or `merge` without the option. @param {PendingRequest} request */
    count(request: PendingRequest): void;
    /** Warn once that a rate limit delays throttled writes. @param {PendingRequest} request */
    noteDelay({ isThrottled, params }: PendingRequest): void;
    /** Suggest the option once, if a rate limit has refused a burst.
     * @param {PendingRequest} request */
    noteRefusal(request: PendingRequest): void;
}

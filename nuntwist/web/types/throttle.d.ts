import type { Call, Request } from "./requests.js";
/** @import { Call, Request } from "./requests.js" */
/** With `throttle`, one write or message of a key is sent in this interval. */
export declare const THROTTLE_MS = 50;
/** Throw `invalid` if the parameters of a throttled write cannot be combined with others.
 * @param {string} method @param {any} params */
export declare const checkThrottled: (method: string, params: any) => void;
/** The throttled writes of a session. */
export declare class Throttle {
    #private;
    /** @param {() => void} onDue Called when an interval has ended. */
    constructor(onDue: () => void);
    /** Record a new request. @param {Request} request */
    add(request: Request): void;
    /** Find the open write into which a throttled call can be combined, and the value of both.
     * @param {Call} call @returns {{request: Request, value: any} | undefined} */
    combination({ method, params }: Call): {
        request: Request;
        value: any;
    } | undefined;
    /** Whether an open write must still wait.
     * @param {Request} request @param {Request[]} earlier the writes before it, which have no response */
    holds(request: Request, earlier: Request[]): boolean;
    /** Combine no more calls into a write, because it is about to be sent. @param {Request} request */
    close(request: Request): void;
    /** Combine no more calls into the waiting writes, and let them be sent at once. */
    closeAll(): void;
    /** Begin the interval of a key. @param {string} key */
    noteSent(key: string): void;
}
/** Tells the developer once what a rate limit does to a drag, and what helps. */
export declare class ThrottleAdvice {
    #private;
    /** Record a `set` or `merge` without the option. @param {Request} request */
    count(request: Request): void;
    /** Warn once that a rate limit delays throttled writes. @param {Request} request */
    noteDelay({ isThrottled, params }: Request): void;
    /** Suggest the option once, if a rate limit has refused a burst. @param {Request} request */
    noteRefusal(request: Request): void;
}

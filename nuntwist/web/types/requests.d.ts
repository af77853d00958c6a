import { NuntwistError } from "./errors.js";
import type { ClientConnection } from "./connection.js";
import type { Outbox } from "./outbox.js";
import type { AnyParams, AnyResult, WireResponse, WriteParams } from "./wire.js";
export type Call = {
    method: string;
    /**
     * A private copy, which the application cannot change.
     */
    params: AnyParams;
    /**
     * For `add`: the key is generated from this prefix and the time.
     */
    prefix?: string;
    /**
     * When the write was made, on the node's clock.
     */
    time?: number;
    /**
     * When the call was made, on the device's clock, which all tabs share.
     * The queue is sorted by this timestamp.
     */
    stamp?: number;
    /**
     * Whether it gets no sequence number and is never retried.
     */
    isUnnumbered?: boolean;
    /**
     * Whether it is a write that the outbox stores.
     */
    isStored?: boolean;
    /**
     * Whether it is an attempt of an `update`.
     */
    isUpdate?: boolean;
    /**
     * Whether its method has the option `throttle`.
     */
    mayThrottle?: boolean;
    /**
     * Whether that option is on. A rate limit then delays it, which
     * begins a backlog.
     */
    isThrottled?: boolean;
    /**
     * Whether it is a write that has waited for a connection, or is
     * behind a write that waits. A rate limit then delays it and does not fail it.
     */
    isBacklog?: boolean;
};
export type Attempts = {
    /**
     * The sequence number of a write. It never changes after it is assigned.
     */
    once?: number;
    /**
     * When the request was first sent. Without it, no attempt can have run.
     */
    sent?: number;
    /**
     * The connection's retry token at the time `sent`.
     */
    retryToken?: string;
    /**
     * The secret of the session to which `once` belongs, if another page
     * has sent the write.
     */
    session?: string;
};
export type StoredCall = Call & Attempts;
export type RequestState = "queued" | "sent" | "resent" | "early";
export type PendingRequest = Call & Attempts & {
    id: number;
    stamp: number;
    state: RequestState;
    isHeld?: boolean;
    hasSkipped?: boolean;
    isInRenewal?: boolean;
    resolve: (result: any) => void;
    reject: (error: any) => void;
};
export type NumberedWrite = PendingRequest & {
    once: number;
};
/** Throw `too_large` if the queue is full. @param {number} count the number of pending calls */
export declare const checkRoom: (count: number) => void;
/** The operations of a call; only a transaction has more than one.
 * @param {Call} call @returns {AnyParams[]} */
export declare const operationsOf: ({ method, params }: Call) => AnyParams[];
/** Compare calls or operations by the time at which the application made them.
 * @param {{stamp?: number}} left @param {{stamp?: number}} right */
export declare const byStamp: (left: {
    stamp?: number;
}, right: {
    stamp?: number;
}) => number;
/** Return "write" or "read" if a call is a classic command that sets that concern.
 * @param {Call} call */
export declare const concernOf: ({ method, params: { text } }: Call) => string | undefined;
/** Whether an operation depends on the version or the existence of its key.
 * @param {WriteParams} operation */
export declare const hasCondition: ({ if_version, if_exists }: WriteParams) => boolean;
/** The requests of a session. Each is retried on every new socket until it has a response. */
export declare class Requests {
    #private;
    /** The pending requests, in order, by id. @type {Map<WireResponse["id"], PendingRequest>} */
    waiting: Map<WireResponse["id"], PendingRequest>;
    /** @param {ClientConnection} connection @param {Outbox} outbox
     * @param {() => void} beforeSending Called first, to send what must precede the queued requests.
     * @param {(call: Call) => void} onCall Called before a call is queued. */
    constructor(connection: ClientConnection, outbox: Outbox, beforeSending: () => void, onCall: (call: Call) => void);
    /** Send a request, with retries. Its promise settles after `confirm` and `settle`.
     * @param {Call} call @param {AbortSignal} [signal] @returns {Promise<AnyResult>} */
    call(call: Call, signal?: AbortSignal): Promise<AnyResult>;
    /** Combine a throttled call into a waiting write, if possible. Returns the parameters of that
     * write, which then have the value of both.
     * @param {Call} call */
    combine(call: Call): AnyParams | undefined;
    /** Send the throttled writes without waiting, and combine no more calls into them. */
    releaseThrottled(): void;
    /** Return the timestamp that orders a new call in the queue. */
    nextStamp(): number;
    /** Insert writes that were taken over from closed tabs into the queue, by timestamp.
     * @param {StoredCall[]} calls @returns {Promise<AnyResult>[]} their results */
    adopt(calls: StoredCall[]): Promise<AnyResult>[];
    /** After a login, generate the keys of the `add` calls that have waited for the node's time. Mark
     * the queued requests as backlog, so that a rate limit delays them and does not fail them. */
    resume(): void;
    /** Send the queued requests that may be sent now. */
    send(): void;
    /** Handle a response; returns its request, unless that was abandoned or is queued again.
     * @param {WireResponse} response
     * @param {number} watchCount how many `watch` requests were sent so far */
    receive({ id, result, error }: WireResponse, watchCount: number): void | PendingRequest;
    /** Record that the node has not run the attempt in flight, and that the request is retried.
     * @param {WireResponse["id"]} id
     * @param {number} [pause] After a rate limit: for how many milliseconds no write is sent. Without
     *   it, `lost` or `receive` queues the request again. */
    notDone(id: WireResponse["id"], pause?: number): void;
    /** Queue the requests in flight again, because their socket is lost. */
    lost(): void;
    /** Let the next `settle` include the responses so far, unless they wait for a watch.
     * @param {number} appliedCount how many `watch` requests have their data */
    confirm(appliedCount: number): void;
    /** Settle the promises of the requests whose responses are confirmed. */
    settle(): void;
    /** Settle all promises, because no more responses will arrive. @param {NuntwistError} error */
    end(error: NuntwistError): void;
    /** Whether a request waits that may change data. */
    hasNonReads(): boolean;
    /** Whether a new write would queue behind writes that have waited for a connection. Those are at
     * the front of the queue, so only the first write is checked. */
    hasBacklog(): boolean | undefined;
    /** Generate a key that sorts by the node's time, and after all earlier keys of this session.
     * @param {string} prefix */
    newKey(prefix: string): string;
    /** Mark the pending requests, so that a rate limit delays them and does not fail them. */
    makeBacklog(): void;
}

import { NuntwistError } from "./errors.js";
import type { Connection } from "./connection.js";
import type { Outbox } from "./outbox.js";
export type Call = {
    method: string;
    /**
     * A private copy, which the page cannot change.
     */
    params: any;
    /**
     * For `add`: the key is generated from this prefix and the time.
     */
    prefix?: string;
    /**
     * Whether it is a write that was also sent on an earlier socket.
     */
    isRepeated?: boolean;
    /**
     * Whether it has no sequence number, so that it cannot be retried.
     */
    isPlain?: boolean;
    /**
     * Whether it is a write that the outbox keeps.
     */
    isStored?: boolean;
    /**
     * Whether it is an attempt of an `update`.
     */
    isUpdate?: boolean;
    /**
     * Whether to treat it as a write that has waited for a connection.
     */
    isBacklog?: boolean;
    /**
     * When the page has made the write, on the node's clock.
     */
    time?: number;
    /**
     * When the page has made the call, on the device's clock, which all tabs
     * share. The queue is in the order of the stamps.
     */
    stamp?: number;
    /**
     * The sequence number of a write.
     */
    once?: number;
    /**
     * When it was first sent. Without it, the write has certainly not run.
     */
    sent?: number;
    /**
     * The secret of the session to which `once` belongs, if another page
     * has sent the write.
     */
    session?: string;
};
export type Request = Call & {
    id: number;
    stamp: number;
    resolve: (result: any) => void;
    reject: (error: any) => void;
    socket?: WebSocket;
    early?: WebSocket;
    isEarly?: boolean;
};
/** Throw `too_large` if the queue is full. @param {number} count the number of unanswered calls */
export declare const checkRoom: (count: number) => void;
/** The operations of a call; only a transaction has more than one.
 * @param {Call} call @returns {any[]} */
export declare const operationsOf: ({ method, params }: Call) => any[];
/** Compare calls or operations by their stamps.
 * @param {{stamp?: number}} left @param {{stamp?: number}} right */
export declare const byStamp: (left: {
    stamp?: number;
}, right: {
    stamp?: number;
}) => number;
/** The requests of a session. Each is repeated on every new socket until it is answered. */
export declare class Requests {
    #private;
    /** The requests without an answer, in order, by id. @type {Map<number, Request>} */
    waiting: Map<number, Request>;
    /** @param {Connection} connection @param {Outbox} outbox
     * @param {() => void} beforeSending Called first, to send what must precede the queued requests.
     */
    constructor(connection: Connection, outbox: Outbox, beforeSending: () => void);
    /** Send a request, with retries. Its promise settles in the first `settle()` after the
     * response.
     * @param {Call} call @param {AbortSignal} [signal] @returns {Promise<any>} */
    call(call: Call, signal?: AbortSignal): Promise<any>;
    /** The stamp of a call that is made now. */
    nextStamp(): number;
    /** Reject and abandon a request, unless it is answered. @param {Request} request @param {any}
     * error */
    fail(request: Request, error: any): void;
    /** Merge the writes that the page has adopted into the queue.
     * @param {Call[]} calls @returns {Promise<any>[]} their answers */
    adopt(calls: Call[]): Promise<any>[];
    /** After a login, generate the keys of the `add` calls that have waited for the node's time. Mark
     * the queued requests as backlog, so that a rate limit delays them and does not fail them. */
    resume(): void;
    /** Send the queued requests in order, until the most writes are in flight.
     *
     * A write gets its sequence number when it is first sent. The node runs it only if each earlier
     * number has run or is at most `answered`, the client's cumulative acknowledgement. A write that
     * was sent and then abandoned leaves a gap in the numbers, so the writes after the gap wait until
     * those before it are answered. So do the writes after those of another session. */
    send(): void;
    /** Handle a response; returns its request, unless that was abandoned or is sent again.
     * @param {{id: number, result?: any, error?: any}} answer */
    receive({ id, result, error }: {
        id: number;
        result?: any;
        error?: any;
    }): void | Request;
    /** Mark a refused request as unsent, unless it may have run on an earlier socket.
     * @param {number} id
     * @param {number} [pause] After a rate limit: for how many milliseconds no write is sent. */
    notDone(id: number, pause?: number): void;
    /** Settle the promises of the answered requests. */
    settle(): void;
    /** Settle all promises, because no answer will come any more. @param {NuntwistError} error */
    end(error: NuntwistError): void;
    /** Whether a new write would queue behind writes that have waited for a connection. Those are at
     * the front of the queue, so only the first write is checked. */
    hasBacklog(): boolean | undefined;
    /** Generate a key that sorts by the node's time, and after all earlier keys of this session.
     * @param {string} prefix */
    newKey(prefix: string): string;
}

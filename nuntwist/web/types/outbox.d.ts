import type { ClientConnection } from "./connection.js";
import type { PendingRequest, StoredCall } from "./requests.js";
import type { RecordKey } from "./storage.js";
export type Stored = {
    key: RecordKey;
    call: StoredCall;
    /**
     * In the state `marking`,
     * the write waits until its record is marked as sent. If the mark cannot be stored, the state
     * becomes `dropping`, and the write waits until its record is deleted instead.
     */
    state: "unsent" | "marking" | "sent" | "dropping" | "deleted";
    /**
     * Incremented on each change, to detect changes during a commit.
     */
    version: number;
    /**
     * Whether IndexedDB may have the record.
     */
    isTried?: boolean;
    /**
     * Whether IndexedDB has confirmed the record.
     */
    isCommitted?: boolean;
    /**
     * Whether its value has changed since the record was made.
     */
    isRevised?: boolean;
    /**
     * Whether the record was ever written to the journal, the
     * fallback store in `localStorage`.
     */
    isJournaled?: boolean;
};
export type OutboxEvents = {
    /**
     * Writes of other pages are now this page's.
     */
    onAdopted: (calls: StoredCall[]) => void;
    /**
     * Writes that had to wait for the storage may be sent.
     */
    onReady: () => void;
    /**
     * Another page has adopted this page's writes, or may have.
     */
    onTaken: () => void;
    /**
     * New writes may not survive the page.
     */
    onFailure: (reason: any) => void;
};
/** Whether this environment has IndexedDB and Web Locks, which an outbox needs. */
export declare const hasStorage: () => boolean;
/** The stored writes of one session. */
export declare class Outbox {
    #private;
    /** Fulfilled when the adoptions in progress have ended. Its value is true if the last one failed.
     * @type {Promise<boolean>} */
    loaded: Promise<boolean>;
    /** @param {import("./users.js").Users} users
     * @param {boolean} isDurable false if writes wait only in memory
     * @param {ClientConnection} connection @param {OutboxEvents} events */
    constructor(users: import("./users.js").Users, isDurable: boolean, connection: ClientConnection, events: OutboxEvents);
    /** Whether the page must not send, because the stored writes are still being read. */
    get isLoading(): boolean;
    /** Return the timestamp that orders a new request in the queue. It is the device's time, but
     * never less than the previous timestamp. */
    nextStamp(): number;
    /** Take over the unfinished writes that closed tabs of the same user have left in storage. Does
     * nothing until the user is known. */
    adopt(): void;
    /** Store a write at the end of this task. @param {PendingRequest} request */
    add(request: PendingRequest): void;
    /** Whether a write may be in the storage, where a later page would find it.
     * @param {StoredCall} call */
    has({ params }: StoredCall): boolean;
    /** Return whether a request may be sent now. A write that is stored as unsent must first be
     * marked as sent in storage. In that case this returns false, and `onReady` is called when the
     * mark is stored.
     * @param {PendingRequest} request */
    maySend(request: PendingRequest): boolean;
    /** Replace the value of a write that `maySend` has not seen yet. Returns false, and changes
     * nothing, if another page may have adopted its record.
     * @param {PendingRequest} request @param {any} value */
    revise({ params }: PendingRequest, value: any): boolean;
    /** Mark a write as unsent because the node has not run it. It is then sent as a new write,
     * which the node accepts even if it has lost the session.
     * @param {PendingRequest} request */
    markUnsent({ params }: PendingRequest): void;
    /** Delete the record of a write that has a response or is abandoned.
     * @param {PendingRequest} request */
    remove(request: PendingRequest): void;
    /** Save the stored writes and release them, so that another tab or session can take them over.
     * This is called when the page is frozen or unloaded, or the connection has ended. */
    leave(): void;
    /** Delete this session's writes, and those that other pages of the user have left.
     * @returns {Promise<StoredCall[]>} those of the writes that no promise waits for */
    discard(): Promise<StoredCall[]>;
}

import type { Connection } from "./connection.js";
import type { Call, Request } from "./requests.js";
import type { RecordKey } from "./storage.js";
export type Stored = {
    key: RecordKey;
    call: Call;
    /**
     * A write that is `marking`
     * is sent when its mark is stored. If that fails it is `dropping`, and is sent when its record is
     * deleted.
     */
    state: "unsent" | "marking" | "sent" | "dropping" | "deleted";
    /**
     * It counts the changes, so that a commit can tell if it has the last.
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
     * Whether the journal has ever had a change of the record.
     */
    isJournaled?: boolean;
};
export type OutboxEvents = {
    /**
     * Writes of other pages are now this page's.
     */
    onAdopted: (calls: Call[]) => void;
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
/** Whether this environment has what an outbox needs. */
export declare const hasStorage: () => boolean;
/** The stored writes of one session. */
export declare class Outbox {
    #private;
    /** It is fulfilled when the adoptions in progress have ended, with whether the last has failed.
     * @type {Promise<boolean>} */
    loaded: Promise<boolean>;
    /** @param {import("./users.js").Users} users
     * @param {boolean} isDurable false if writes wait only in memory
     * @param {Connection} connection @param {OutboxEvents} events */
    constructor(users: import("./users.js").Users, isDurable: boolean, connection: Connection, events: OutboxEvents);
    /** Whether the page must not send, because the stored writes are still being read. */
    get isLoading(): boolean;
    /** The stamp of a new request: the time of this device, except that it never goes back. */
    nextStamp(): number;
    /** Adopt the writes that pages of the same user have left, if the user is known. */
    adopt(): void;
    /** Store a write at the end of this task. @param {Request} request */
    add(request: Request): void;
    /** Whether a later page may find a write. @param {Call} call */
    has({ params }: Call): boolean;
    /** Whether a request may be sent now. If it is stored as unsent, it is marked as sent first, and
     * `onReady` follows. @param {Request} request */
    maySend(request: Request): boolean;
    /** Record that the node has not run a write, so that the write does not expire.
     * @param {Request} request */
    markUnsent({ params }: Request): void;
    /** Delete the record of a write that is answered or abandoned. @param {Request} request */
    remove(request: Request): void;
    /** Let other sessions adopt the writes, because the page is left or the connection has ended. */
    leave(): void;
    /** Delete this session's writes, and those that other pages of the user have left.
     * @returns {Promise<Call[]>} those of the writes that no promise waits for */
    discard(): Promise<Call[]>;
}

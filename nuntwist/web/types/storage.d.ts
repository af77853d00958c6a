import type { StoredCall } from "./requests.js";
export type RecordKey = [owner: string, stamp: number, holder: string, serial: number];
export type Change = (Partial<StoredCall> & {
    version?: number;
}) | null;
/** Reject with STALLED if the storage makes no progress. This counts timer ticks and not elapsed
 * time, so that a period in which the page was suspended does not count.
 * @template T @param {Promise<T>} step @returns {Promise<T>} */
export declare const unlessStalled: <T>(step: Promise<T>) => Promise<T>;
/** Run a transaction, which begins at once if the database is open. The promise is fulfilled when
 * it has committed. After a failure, the next transaction opens the database again.
 * @param {(store: IDBObjectStore) => void} run
 * @param {{mode?: IDBTransactionMode, durability?: IDBTransactionDurability}} [options] */
export declare const transact: (run: (store: IDBObjectStore) => void, { mode, durability }?: {
    mode?: IDBTransactionMode;
    durability?: IDBTransactionDurability;
}) => Promise<void>;
/** Run a step, and repeat it once if it fails, because a closed database can usually be reopened.
 * @template T @param {() => Promise<T>} step */
export declare const withRetry: <T>(step: () => Promise<T>) => Promise<T>;
/** The result of a function, or undefined if it throws. @template T @param {() => T} action */
export declare const attempt: <T>(action: () => T) => T | undefined;
/** Return the key of a record's receipt, a marker which shows that the record was inserted. The
 * first part of this key is empty, unlike that of any record, so no page mistakes a receipt for a
 * write.
 * @param {RecordKey} key */
export declare const receiptOf: ([, ...rest]: RecordKey) => (string | number)[];
/** Read a stored write, and pass it to `call` together with whether its receipt (the marker that it
 * was once inserted) exists.
 * @param {IDBObjectStore} store @param {RecordKey} key
 * @param {(record: Change | undefined, hasReceipt: boolean) => void} call */
export declare const readRecord: (store: IDBObjectStore, key: RecordKey, call: (record: Change | undefined, hasReceipt: boolean) => void) => void;
/** Insert a record together with its receipt, a marker that stays if another tab takes over the
 * record. The transaction fails if the receipt already exists.
 * @param {IDBObjectStore} store @param {RecordKey} key @param {object} record */
export declare const insertRecord: (store: IDBObjectStore, key: RecordKey, record: object) => void;
/** Delete the receipts (markers of inserted writes) that are older than both `RECEIPT_MS` and the
 * oldest journal entry in `localStorage`.
 * @param {IDBObjectStore} store */
export declare const pruneReceipts: (store: IDBObjectStore) => void;
/** The fallback store for pending writes, in `localStorage`. Each write has its own entry, so that
 * tabs never overwrite each other's data. */
export declare const journal: {
    /** @returns {RecordKey[]} */
    keys(): RecordKey[];
    /** @param {RecordKey} key @returns {Change | undefined} */
    read(key: RecordKey): Change | undefined;
    /** Returns whether the change was stored. @param {RecordKey} key @param {Change} change */
    write(key: RecordKey, change: Change): boolean;
    /** @param {RecordKey} key */
    remove(key: RecordKey): void;
};

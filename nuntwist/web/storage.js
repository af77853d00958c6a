// The two stores of the outbox: IndexedDB, and a journal in `localStorage`.
//
// IndexedDB can fail, hang or close at any time, and WebKit discards the transactions of a page that
// is being left. The journal is synchronous, and keeps the changes that IndexedDB has not committed
// in these cases. The page that adopts the records applies the changes.
//
// Each record is inserted together with a receipt, which stays when the record is adopted. A write
// in the journal that has a receipt is not inserted again, so a journal can safely be read twice.

/** @import { StoredCall } from "./requests.js" */
/** The key of a stored write: the database and user, a time that orders the writes, the page that
 * holds the write, and a number that orders that page's writes within one millisecond.
 * @typedef {[owner: string, stamp: number, holder: string, serial: number]} RecordKey */
/** The stored form of a pending write. Its copy in the journal (`localStorage`) omits `method`,
 * `params` and `time` if IndexedDB has their newest form, and is null if the write was deleted. If both stores
 * have a copy, the higher `version` wins.
 * @typedef {Partial<StoredCall> & {version?: number} | null} Change */

const WRITES = "writes";
const JOURNAL = "nuntwist journal ";
/** The storage counts as failed when it has completed no request for this time. */
const STALLED_SECONDS = 5;
/** The minimum time for which a receipt (the marker that a write was inserted into IndexedDB) is
 * kept. A crash can bring back a deleted `localStorage` copy of the write, and the receipt prevents
 * a second insertion. */
const RECEIPT_MS = 7 * 86_400_000;
/** When a page's journal entries in `localStorage` reach this many characters, it adds no more
 * entries that contain a write's data. The remaining space is left for the application, and for the
 * small entries that mark a write as sent or deleted. */
const MAX_JOURNAL_LENGTH = 2_000_000;
/** The error of a step that has timed out. */
const STALLED = "the storage does not respond";

/** The open database, which all sessions of the page share. @type {IDBDatabase | undefined} */
let outboxes;
/** @type {Promise<IDBDatabase> | undefined} */
let opening;
/** The number of completed requests, which distinguishes a long transaction from a stalled one. */
let storageProgress = 0;

/** Reject with STALLED if the storage makes no progress. This counts timer ticks and not elapsed
 * time, so that a period in which the page was suspended does not count.
 * @template T @param {Promise<T>} step @returns {Promise<T>} */
export const unlessStalled = (step) =>
  new Promise((resolve, reject) => {
    let progress = storageProgress;
    let idleSeconds = 0;
    const timer = setInterval(() => {
      idleSeconds = progress === storageProgress ? idleSeconds + 1 : 0;
      progress = storageProgress;
      if (idleSeconds < STALLED_SECONDS) return;
      clearInterval(timer);
      reject(STALLED);
    }, 1000);
    step.then(resolve, reject).then(() => clearInterval(timer));
  });

/** Open the database, unless that is in progress. Its version must never be raised, because that
 * would close it in the open tabs of older releases. */
const openOutboxes = () => {
  opening ??= unlessStalled(
    new Promise((resolve, reject) => {
      const request = indexedDB.open("nuntwist outbox");
      request.onupgradeneeded = () => request.result.createObjectStore(WRITES);
      request.onerror = () => reject(request.error);
      request.onsuccess = () => {
        const database = request.result;
        database.onversionchange = () => database.close();
        outboxes = database;
        resolve(database);
      };
    }),
  ).finally(() => {
    opening = undefined;
  });
  return opening;
};

/** Run a transaction, which begins at once if the database is open. The promise is fulfilled when
 * it has committed. After a failure, the next transaction opens the database again.
 * @param {(store: IDBObjectStore) => void} run
 * @param {{mode?: IDBTransactionMode, durability?: IDBTransactionDurability}} [options] */
export const transact = async (run, { mode = "readwrite", durability } = {}) => {
  /** @type {IDBDatabase} */
  const database = outboxes ?? (await openOutboxes());
  /** @type {IDBTransaction | undefined} */
  let transaction;
  const committed = new Promise((resolve, reject) => {
    transaction = database.transaction(WRITES, mode, { durability });
    transaction.oncomplete = resolve;
    transaction.onabort = () => reject(transaction?.error);
    transaction.addEventListener("success", () => storageProgress++, true);
    run(transaction.objectStore(WRITES));
  });
  try {
    await unlessStalled(committed);
  } catch (error) {
    if (outboxes === database) outboxes = undefined;
    attempt(() => transaction?.abort());
    database.close();
    throw error;
  }
};

/** Run a step, and repeat it once if it fails, because a closed database can usually be reopened.
 * @template T @param {() => Promise<T>} step */
export const withRetry = (step) =>
  step().catch((error) => (error === STALLED ? Promise.reject(error) : step()));

/** The result of a function, or undefined if it throws. @template T @param {() => T} action */
export const attempt = (action) => {
  try {
    return action();
  } catch {
    // `localStorage` may be full, forbidden or missing, and a transaction may have ended.
  }
};

/** Return the key of a record's receipt, a marker which shows that the record was inserted. The
 * first part of this key is empty, unlike that of any record, so no page mistakes a receipt for a
 * write.
 * @param {RecordKey} key */
export const receiptOf = ([, ...rest]) => ["", ...rest];

/** Read a stored write, and pass it to `call` together with whether its receipt (the marker that it
 * was once inserted) exists.
 * @param {IDBObjectStore} store @param {RecordKey} key
 * @param {(record: Change | undefined, hasReceipt: boolean) => void} call */
export const readRecord = (store, key, call) => {
  const record = store.get(key);
  const receipt = store.getKey(receiptOf(key));
  receipt.onsuccess = () => {
    try {
      call(record.result, !!receipt.result);
    } catch {
      // The promise of the transaction reports the failure.
      attempt(() => store.transaction.abort());
    }
  };
};

/** Insert a record together with its receipt, a marker that stays if another tab takes over the
 * record. The transaction fails if the receipt already exists.
 * @param {IDBObjectStore} store @param {RecordKey} key @param {object} record */
export const insertRecord = (store, key, record) => {
  store.add(0, receiptOf(key));
  store.put(record, key);
};

/** Delete the receipts (markers of inserted writes) that are older than both `RECEIPT_MS` and the
 * oldest journal entry in `localStorage`.
 * @param {IDBObjectStore} store */
export const pruneReceipts = (store) => {
  let oldest = Date.now() - RECEIPT_MS;
  for (const [, stamp] of journal.keys()) oldest = Math.min(oldest, stamp);
  store.delete(IDBKeyRange.bound([""], ["", oldest]));
};

/** The lengths of this page's journal items by name, and their sum. @type {Map<string, number>} */
const journalLengths = new Map();
let journalLength = 0;

/** @param {RecordKey} key */
const journalName = (key) => JOURNAL + JSON.stringify(key);

/** The fallback store for pending writes, in `localStorage`. Each write has its own entry, so that
 * tabs never overwrite each other's data. */
export const journal = {
  /** @returns {RecordKey[]} */
  keys() {
    const names = attempt(() => Object.keys(localStorage)) ?? [];
    return names
      .filter((name) => name.startsWith(JOURNAL))
      .map((name) => JSON.parse(name.slice(JOURNAL.length)));
  },

  /** @param {RecordKey} key @returns {Change | undefined} */
  read(key) {
    const text = attempt(() => localStorage.getItem(journalName(key)));
    return text ? JSON.parse(text) : undefined;
  },

  /** Returns whether the change was stored. @param {RecordKey} key @param {Change} change */
  write(key, change) {
    const name = journalName(key);
    const text = JSON.stringify(change);
    const length = name.length + text.length;
    const total = journalLength + length - (journalLengths.get(name) ?? 0);
    if (change?.params && total > MAX_JOURNAL_LENGTH) return false;
    return !!attempt(() => {
      localStorage.setItem(name, text);
      journalLengths.set(name, length);
      journalLength = total;
      return true;
    });
  },

  /** @param {RecordKey} key */
  remove(key) {
    const name = journalName(key);
    journalLength -= journalLengths.get(name) ?? 0;
    journalLengths.delete(name);
    attempt(() => localStorage.removeItem(name));
  },
};

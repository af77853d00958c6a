// The outbox: a page's pending writes in IndexedDB, from which a later page can finish them.
//
// Each record belongs to one page, its holder, whose name is part of the record's key. The holder
// keeps a Web Lock while it has records. If that lock is gone, another page adopts the records: it
// moves them to keys with its own name, in one transaction. A page marks a record as sent only if
// it still holds the record, so no write is sent under two sequence numbers. storage.js explains
// the journal and the receipts.

import { insertRecord, journal, pruneReceipts, readRecord, receiptOf } from "./storage.js";
import { transact, unlessStalled, withRetry } from "./storage.js";

/** @import { ClientConnection } from "./connection.js" */
/** @import { PendingRequest, StoredCall } from "./requests.js" */
/** @import { RecordKey } from "./storage.js" */
/** A stored write.
 * @typedef {object} Stored
 * @property {RecordKey} key
 * @property {StoredCall} call
 * @property {"unsent" | "marking" | "sent" | "dropping" | "deleted"} state In the state `marking`,
 *   the write waits until its record is marked as sent. If the mark cannot be stored, the state
 *   becomes `dropping`, and the write waits until its record is deleted instead.
 * @property {number} version Incremented on each change, to detect changes during a commit.
 * @property {boolean} [isTried] Whether IndexedDB may have the record.
 * @property {boolean} [isCommitted] Whether IndexedDB has confirmed the record.
 * @property {boolean} [isRevised] Whether its value has changed since the record was made.
 * @property {boolean} [isJournaled] Whether the record was ever written to the journal, the
 *   fallback store in `localStorage`. */
/** The callbacks of an outbox.
 * @typedef {object} OutboxEvents
 * @property {(calls: StoredCall[]) => void} onAdopted Writes of other pages are now this page's.
 * @property {() => void} onReady Writes that had to wait for the storage may be sent.
 * @property {() => void} onTaken Another page has adopted this page's writes, or may have.
 * @property {(reason: any) => void} onFailure New writes may not survive the page. */

/** The pause before IndexedDB is tried again after a failure. It doubles up to the maximum. */
const RETRY_STORAGE_MS = 500;
const MAX_RETRY_STORAGE_MS = 30_000;

/** Settles when `signOut` has deleted the stored writes. The next session waits for it, because it
 * may have the same user and would otherwise adopt those writes.
 * @type {Promise<unknown>} */
let discarding = Promise.resolve();

/** Whether this environment has IndexedDB and Web Locks, which an outbox needs. */
export const hasStorage = () => !!(globalThis.indexedDB && globalThis.navigator?.locks);

/** Whether a write waits for the storage before it is sent. @param {Stored} stored */
const awaitsStorage = ({ state }) => state === "marking" || state === "dropping";

/** @param {Stored} stored */
const needsDeletion = ({ state }) => state === "deleted" || state === "dropping";

/** The stored writes of one session. */
export class Outbox {
  /** Fulfilled when the adoptions in progress have ended. Its value is true if the last one failed.
   * @type {Promise<boolean>} */
  loaded = Promise.resolve(false);

  #users;
  #connection;
  #events;
  /** Whether writes are stored. */
  #isDurable;
  /** The database and user, as in a record's key. It is empty until the user is known. */
  #owner = "";
  #stamp = 0;
  /** The timestamp of the last write that was given a sequence number. Writes that are taken over
   * from closed tabs must be queued after that write. */
  #numberedStamp = 0;
  #serial = 0;
  /** The number of unfinished calls of `#load`. */
  #loading = 0;
  /** The stored writes, by their `params`, which a call and its request share.
   * @type {Map<object, Stored>} */
  #stored = new Map();
  /** The new writes that have not been given a record key yet.
   * @type {Set<PendingRequest>} */
  #added = new Set();
  /** The writes whose last change IndexedDB has not committed. @type {Set<Stored>} */
  #unsaved = new Set();
  /** The writes in `#unsaved` whose last change `#flush` has not begun to save.
   * @type {Set<Stored>} */
  #changed = new Set();
  #runningSaves = 0;
  #willFlush = false;
  /** While IndexedDB fails, the timer of the next attempt. Changes go to the journal meanwhile.
   * @type {any} */
  #retry;
  #retryMs = RETRY_STORAGE_MS;
  /** Whether this page is taking over the stored writes of closed tabs. It must hold its Web Lock
   * meanwhile, or another tab could take them too. */
  #isAdopting = false;
  /** `#isAway` is true while the page is frozen or being unloaded. `#wasAway` stays true
   * afterwards. */
  #isAway = false;
  #wasAway = false;
  /** Whether the page has resumed from a freeze, and is still checking if another tab took over its
   * stored writes meanwhile. */
  #isUnsure = false;
  /** Releases the Web Lock that tells other tabs that this page is alive.
   * @type {((value?: any) => void) | undefined} */
  #unlock;

  /** @param {import("./users.js").Users} users
   * @param {boolean} isDurable false if writes wait only in memory
   * @param {ClientConnection} connection @param {OutboxEvents} events */
  constructor(users, isDurable, connection, events) {
    this.#users = users;
    this.#isDurable = isDurable;
    this.#connection = connection;
    this.#events = events;
    if (!isDurable) return;
    for (const type of ["pagehide", "freeze"]) connection.on(type, () => this.leave());
    for (const type of ["pageshow", "resume"]) connection.on(type, () => this.#reclaim());
    this.adopt();
  }

  /** Whether the page must not send, because the stored writes are still being read. */
  get isLoading() {
    return this.#loading > 0;
  }

  /** Return the timestamp that orders a new request in the queue. It is the device's time, but
   * never less than the previous timestamp. */
  nextStamp() {
    this.#stamp = Math.max(Date.now(), this.#stamp);
    return this.#stamp;
  }

  /** Take over the unfinished writes that closed tabs of the same user have left in storage. Does
   * nothing until the user is known. */
  adopt() {
    const { owner } = this.#connection;
    if (owner === undefined || !this.#isDurable) return;
    this.#owner = this.#users.scope + JSON.stringify(owner);
    this.#flushSoon();
    // Cap the timestamps of the writes that are taken over, so that they are sent before all later
    // requests even if the clock was set back.
    const latest = this.nextStamp() - 1;
    const isQueued = this.isLoading;
    const earlierDiscards = discarding;
    this.#load(async (hasFailed) => {
      // If this attempt waited for an earlier one that failed, skip it, so that requests do not
      // wait a second time for a storage that hangs.
      if (isQueued && hasFailed) return;
      await earlierDiscards;
      const calls = await withRetry(() => this.#takeOrphans(latest));
      if (!this.#connection.ended) this.#events.onAdopted(calls);
    });
  }

  /** Store a write at the end of this task. @param {PendingRequest} request */
  add(request) {
    if (!this.#isDurable || this.#users.isTemporary) return;
    this.#added.add(request);
    this.#flushSoon();
  }

  /** Whether a write may be in the storage, where a later page would find it.
   * @param {StoredCall} call */
  has({ params }) {
    const stored = this.#stored.get(params);
    return !!stored && (stored.isTried || stored.isJournaled || !this.#retry);
  }

  /** Return whether a request may be sent now. A write that is stored as unsent must first be
   * marked as sent in storage. In that case this returns false, and `onReady` is called when the
   * mark is stored.
   * @param {PendingRequest} request */
  maySend(request) {
    if (request.method !== "get")
      this.#numberedStamp = Math.max(this.#numberedStamp, request.stamp);
    const stored = this.#stored.get(request.params);
    if (!stored) return true;
    stored.call = request;
    // Do not mark a write as sent while the page is unloading. It might never be sent, and a write
    // that is marked can end as `outcome_unknown`.
    if (stored.state === "unsent" && !this.#isAway) this.#change(stored, "marking");
    return stored.state === "sent";
  }

  /** Replace the value of a write that `maySend` has not seen yet. Returns false, and changes
   * nothing, if another page may have adopted its record.
   * @param {PendingRequest} request @param {any} value */
  revise({ params }, value) {
    const stored = this.#stored.get(params);
    if (stored && (this.#isAway || this.#isUnsure)) return false;
    params.value = value;
    if (!stored) return true;
    stored.isRevised = true;
    this.#change(stored, stored.state);
    return true;
  }

  /** Mark a write as unsent because the node has not run it. It is then sent as a new write,
   * which the node accepts even if it has lost the session.
   * @param {PendingRequest} request */
  markUnsent({ params }) {
    const stored = this.#stored.get(params);
    if (stored) this.#change(stored, "unsent");
  }

  /** Delete the record of a write that has a response or is abandoned.
   * @param {PendingRequest} request */
  remove(request) {
    this.#added.delete(request);
    const stored = this.#stored.get(request.params);
    if (stored) this.#change(stored, "deleted");
  }

  /** Save the stored writes and release them, so that another tab or session can take them over.
   * This is called when the page is frozen or unloaded, or the connection has ended. */
  leave() {
    // If a write was marked as sent but never actually sent, mark it as unsent again. A sent write
    // can end as `outcome_unknown`.
    for (const stored of this.#stored.values()) {
      if (stored.state !== "unsent" && !stored.call.sent) this.#change(stored, "unsent");
    }
    this.#isAway = true;
    this.#wasAway = true;
    for (const stored of this.#unsaved) this.#journal(stored);
    // If another tab may have taken over this page's records while it was frozen, do not store the
    // writes made since then. The next session submits those writes again.
    if (this.#isUnsure && this.#connection.ended) this.#added.clear();
    this.#flush();
  }

  /** Delete this session's writes, and those that other pages of the user have left.
   * @returns {Promise<StoredCall[]>} those of the writes that no promise waits for */
  async discard() {
    // Writes whose promises are still pending are reported through those promises. An ended session
    // has already told its callers that their writes stay stored, so return its writes too.
    if (!this.#connection.ended) {
      for (const stored of this.#stored.values()) this.#change(stored, "deleted");
    }
    this.#stored.clear();
    this.#added.clear();
    if (!this.#owner) return [];
    const calls = this.#discardOrphans();
    discarding = calls;
    return calls;
  }

  async #discardOrphans() {
    await this.loaded;
    this.#unsaved.clear();
    return withRetry(() => this.#takeOrphans())
      .catch(() => this.#discardJournal())
      .catch(() => []);
  }

  /** Delete the writes that closed tabs have left in the journal (the fallback store in
   * `localStorage`), for use when IndexedDB fails. Keep the entries that only mark an IndexedDB
   * record as sent or deleted: without them, that write would run a second time. */
  async #discardJournal() {
    const calls = [];
    for (const key of await this.#orphansAmong([])) {
      const change = journal.read(key);
      if (change?.params && journal.write(key, null))
        calls.push(/** @type {StoredCall} */ (change));
    }
    return calls;
  }

  /** Run a step after the earlier ones, and hold back all requests until it has ended.
   * @param {(hasFailed: boolean) => Promise<void>} step */
  async #load(step) {
    this.#loading++;
    this.loaded = this.loaded.then(step).then(
      () => false,
      (error) => {
        this.#fail(error);
        return true;
      },
    );
    await this.loaded;
    this.#loading--;
    if (!this.isLoading) this.#isAdopting = false;
    this.#events.onReady();
    this.#flush();
  }

  /** Find the records whose page has closed, among `recordKeys` and the journal. Returns their
   * keys, oldest first.
   * @param {RecordKey[]} recordKeys */
  async #orphansAmong(recordKeys) {
    const all = [...recordKeys, ...journal.keys().filter(([owner]) => owner === this.#owner)];
    if (!all.length) return [];
    const keys = new Map(all.map((key) => [`${key}`, key]));
    for (const { key } of [...this.#stored.values(), ...this.#unsaved]) keys.delete(`${key}`);
    // Query the Web Locks only after reading the record keys. A tab that is still open then either
    // holds its lock, or has already deleted those records.
    const { held = [], pending = [] } = await unlessStalled(navigator.locks.query());
    const alive = new Set([...held, ...pending].map(({ name }) => name));
    // Include records under this page's own name that it does not track. An earlier takeover may
    // have committed although it reported a failure.
    alive.delete(this.#holder);
    return [...keys.values()]
      .filter(([, , holder]) => !alive.has(holder))
      .sort((left, right) => left[1] - right[1] || left[3] - right[3]);
  }

  /** Take over the stored writes of closed tabs, with any changes from the journal in
   * `localStorage` applied. Returns the writes, oldest first.
   * @param {number} [latest] The upper limit for their timestamps. If it is omitted, the writes are
   *   deleted instead of taken over.
   * @returns {Promise<StoredCall[]>} */
  async #takeOrphans(latest) {
    const range = IDBKeyRange.bound([this.#owner], [this.#owner, []]);
    /** @type {IDBRequest | undefined} */
    let listing;
    await transact(
      (store) => {
        listing = store.getAllKeys(range);
      },
      { mode: "readonly" },
    );
    const orphans = await this.#orphansAmong(listing?.result);
    if (!orphans.length || (latest && this.#connection.ended)) return [];
    /** @type {Stored[]} */
    const taken = [];
    /** @param {IDBObjectStore} store @param {RecordKey} old */
    const take = (store, old) =>
      readRecord(store, old, (record, hasReceipt) => {
        const change = journal.read(old);
        store.delete(old);
        // Skip a record that was deleted, or that another page has adopted first.
        if (change === null || (!record && (hasReceipt || !change?.params))) return;
        if (!hasReceipt) store.add(0, receiptOf(old));
        const stamp = Math.max(Math.min(old[1], latest ?? 0), this.#numberedStamp);
        const isChanged = change && (change.version ?? 0) >= (record?.version ?? 0);
        const copies = isChanged ? { ...record, ...change } : { ...change, ...record };
        const { method, params, time } = copies;
        const { session, once, sent, retryToken } = { ...(isChanged ? change : record) };
        const mark = sent && { session, once, sent, retryToken };
        const call = /** @type {StoredCall} */ ({ method, params, time, stamp, ...mark });
        const stored = { ...this.#newStored(call), isTried: true, isCommitted: true };
        if (latest) insertRecord(store, stored.key, call);
        taken.push(stored);
      });
    this.#isAdopting = true;
    this.#updateLock();
    await transact(
      (store) => {
        for (const old of orphans) take(store, old);
        pruneReceipts(store);
      },
      { durability: "strict" },
    );
    orphans.forEach(journal.remove);
    if (!this.#connection.ended) {
      for (const stored of taken) this.#stored.set(stored.call.params, stored);
    }
    return taken.map(({ call }) => call);
  }

  /** When a frozen page resumes, take its Web Lock again, and check that no other tab has taken
   * over its stored writes. */
  #reclaim() {
    if (!this.#isAway) return;
    this.#isAway = false;
    this.#updateLock();
    if (!this.#hasRecords) return this.#events.onReady();
    this.#isUnsure = true;
    this.#load(async () => {
      // Another tab would have taken over all of this page's records at once, so it is enough to
      // check one record.
      const first = [...this.#stored.values()].find(({ call }) => this.has(call));
      const writes = new Set(first ? [first, ...this.#unsaved] : this.#unsaved);
      // If the check fails, assume that another tab has taken over the writes, because sending them
      // from both tabs could run them twice.
      await this.#save(writes).catch((error) =>
        first ? this.#events.onTaken() : this.#fail(error),
      );
      this.#isUnsure = false;
    });
  }

  /** Whether the storage may have records with this page's name. */
  get #hasRecords() {
    return this.#isAdopting || this.#stored.size + this.#unsaved.size > 0;
  }

  /** The name that identifies this page as the owner of stored writes. It is part of each record's
   * key, and is the name of the page's Web Lock. */
  get #holder() {
    return `nuntwist ${this.#connection.id}`;
  }

  /** @param {StoredCall} call @returns {Stored} */
  #newStored(call) {
    /** @type {RecordKey} */
    const key = [this.#owner, call.stamp ?? 0, this.#holder, this.#serial++];
    return { key, call, state: call.sent ? "sent" : "unsent", version: 0 };
  }

  /** @param {Stored} stored @param {Stored["state"]} state */
  #change(stored, state) {
    stored.state = state;
    stored.version++;
    if (state === "deleted") this.#stored.delete(stored.call.params);
    this.#unsaved.add(stored);
    this.#changed.add(stored);
    this.#flushSoon();
  }

  #flushSoon() {
    // A page that is being left may not run its microtasks.
    if (this.#isAway) return this.#flush();
    if (!this.#willFlush) queueMicrotask(() => this.#flush());
    this.#willFlush = true;
  }

  /** Begin to save the changes. A new write never waits, because it may already be sent and shown.
   * Changes of existing records wait for the running transactions, and then share one, because a
   * drag or a burst of responses makes more of them than IndexedDB can commit singly. */
  #flush() {
    this.#willFlush = false;
    const canAdd = this.#owner && (this.#isAway || !this.#isUnsure);
    const added = canAdd ? [...this.#added] : [];
    for (const request of added) {
      const stored = this.#newStored(request);
      this.#added.delete(request);
      this.#stored.set(request.params, stored);
      this.#unsaved.add(stored);
      this.#changed.add(stored);
    }
    this.#updateLock();
    const isUrgent = added.length > 0 || this.#isAway || this.#retry;
    if (!this.#changed.size || (this.#runningSaves && !isUrgent)) return;
    const changed = this.#changed;
    this.#changed = new Set();
    if (!this.#retry) this.#save(changed).catch((error) => this.#fail(error));
    if (this.#retry || this.#isAway) this.#fallBack(changed);
  }

  /** Write the present state of some writes to IndexedDB. @param {Set<Stored>} writes */
  async #save(writes) {
    const versions = new Map([...writes].map((stored) => [stored, stored.version]));
    const batch = [...writes];
    // Flush to disk when a write is marked as sent. If a power failure undid the mark, the write
    // would run a second time.
    const isStrict = batch.some((stored) => awaitsStorage(stored) || stored.isJournaled);
    /** @param {IDBObjectStore} store */
    const run = (store) => {
      const areIssued = batch.map((stored) => this.#write(store, stored));
      // Commit explicitly, because an automatic commit needs the page to keep running, and the page
      // may be unloading.
      if (areIssued.every(Boolean)) store.transaction.commit();
    };
    this.#runningSaves++;
    try {
      await withRetry(() => transact(run, { durability: isStrict ? "strict" : "default" }));
    } finally {
      this.#runningSaves--;
      if (this.#changed.size) this.#flushSoon();
    }
    for (const [stored, version] of versions) {
      stored.isCommitted = true;
      if (stored.version !== version) continue;
      this.#unsaved.delete(stored);
      if (stored.isJournaled) journal.remove(stored.key);
      this.#release(stored);
    }
    this.#updateLock();
    if (isStrict) this.#events.onReady();
  }

  /** Write or delete one record in IndexedDB. Returns false if the change is deferred until a read
   * has confirmed that no other tab has taken over the record.
   * @param {IDBObjectStore} store @param {Stored} stored */
  #write(store, stored) {
    const { key, state, isTried, isJournaled } = stored;
    if (state === "deleted") {
      store.delete(key);
      if (!isJournaled) store.delete(receiptOf(key));
      return true;
    }
    const record = this.#recordOf(stored);
    stored.isTried = true;
    // A write that was never saved to IndexedDB or `localStorage` cannot have been taken over by
    // another tab, so insert it without checking.
    if (!isTried && !isJournaled && state !== "dropping") {
      insertRecord(store, key, record);
      return true;
    }
    readRecord(store, key, (found, hasReceipt) => {
      const isMissed = stored.isCommitted || (isJournaled && journal.read(key) === undefined);
      // A tab that takes over a record deletes it, but leaves its receipt (a small marker record).
      // If both are missing, the record was never committed, or the user has cleared the website's
      // data. But if this page was frozen, the record may have been taken over and its receipt may
      // have expired since.
      const isTaken = !found && (hasReceipt || (this.#wasAway && isMissed));
      if (stored.state === "deleted") store.delete(key);
      else if (isTaken) this.#events.onTaken();
      else if (state === "dropping") {
        store.delete(key);
        store.delete(receiptOf(key));
      } else if (found) store.put(record, key);
      else insertRecord(store, key, record);
    });
    return false;
  }

  /** Build the record that stores a write. @param {Stored} stored */
  #recordOf({ call, state, version }) {
    const { method, params, time, once } = call;
    const { session = this.#connection.secret, sent = Date.now() } = call;
    const retryToken = call.sent ? call.retryToken : this.#connection.retryToken;
    const mark = state !== "unsent" && { session, once, sent, retryToken };
    return { method, params, time, version, ...mark };
  }

  /** Save the current state of a write in the journal (the fallback store in `localStorage`);
   * returns whether that succeeded.
   * @param {Stored} stored */
  #journal(stored) {
    const { method, params, time, ...mark } = this.#recordOf(stored);
    const hasParams = stored.isCommitted && !stored.isRevised;
    const change = hasParams ? mark : { method, params, time, ...mark };
    const isGone = needsDeletion(stored);
    if (isGone && !stored.isTried) {
      // The write never reached IndexedDB, so no deletion needs to be recorded. Remove its journal
      // entry, so that a long IndexedDB outage does not fill `localStorage`.
      journal.remove(stored.key);
      this.#unsaved.delete(stored);
      return true;
    }
    const isWritten = journal.write(stored.key, isGone ? null : change);
    stored.isJournaled ||= isWritten;
    return isWritten;
  }

  /** Save changes in the journal (`localStorage`) instead of IndexedDB, and release the writes that
   * were waiting to be marked as sent. A write whose record can be neither marked nor deleted must
   * wait, because a later page would run it again.
   * @param {Set<Stored>} writes */
  #fallBack(writes) {
    for (const stored of writes) {
      if (this.#journal(stored)) this.#release(stored);
      else if (stored.state === "marking") this.#change(stored, "dropping");
    }
    if (!this.#isAway) this.#events.onReady();
  }

  /** Allow a write to be sent, now that its record is durably marked as sent or deleted.
   * @param {Stored} stored */
  #release(stored) {
    if (stored.state === "marking") {
      if (this.#connection.canWrite) stored.state = "sent";
      else this.#change(stored, "unsent");
    }
    if (stored.state !== "dropping") return;
    stored.state = "deleted";
    this.#stored.delete(stored.call.params);
  }

  /** Hold this page's Web Lock while the page is active and has stored writes, and release it
   * otherwise. Nothing waits until the lock is granted, because a page that is unloading has no
   * time for that. */
  #updateLock() {
    if (!this.#hasRecords || this.#isAway) {
      this.#unlock?.();
      this.#unlock = undefined;
    } else if (!this.#unlock) {
      const released = new Promise((resolve) => {
        this.#unlock = resolve;
      });
      navigator.locks.request(this.#holder, () => released).catch(this.#events.onFailure);
    }
  }

  /** Handle an IndexedDB failure: save changes in `localStorage` for now, and schedule a retry.
   * @param {any} reason */
  #fail(reason) {
    // Ignore failures while the page is frozen or unloading: browsers abort its transactions then,
    // and `leave` has already saved the changes in `localStorage`.
    if (this.#isAway) return;
    this.#events.onFailure(reason);
    if (this.#retry) return;
    this.#retry = setTimeout(() => this.#recover(), this.#retryMs);
    this.#retryMs = Math.min(2 * this.#retryMs, MAX_RETRY_STORAGE_MS);
    this.#fallBack(this.#unsaved);
  }

  /** After an IndexedDB failure, try to save the unsaved changes. If that works, look again for
   * writes that closed tabs have left. */
  async #recover() {
    if (this.#connection.ended) return;
    try {
      // Run the deletions first, because they can succeed on a full disk.
      const gone = [...this.#unsaved].filter(needsDeletion);
      await this.#save(new Set(gone));
      await this.#save(this.#unsaved);
    } catch (error) {
      this.#retry = undefined;
      return this.#fail(error);
    }
    this.#retry = undefined;
    this.#changed = new Set(this.#unsaved);
    this.adopt();
  }
}

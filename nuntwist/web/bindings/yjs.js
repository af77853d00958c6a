// A provider for Yjs. types/yjs.d.ts documents it; see also docs/guide/shared-text.md.

import { Awareness } from "y-protocols/awareness";
import * as Y from "yjs";
import { addListener, keepWatching } from "./watching.js";
import { shareAwareness } from "./yjs-awareness.js";
import { ConfirmedUpdates } from "./yjs-losses.js";
import { decode, documentOf, isApplied, join, parseName, planFold, split } from "./yjs-updates.js";
import { MAX_FOLD_OPERATIONS, TIME_LENGTH } from "./yjs-updates.js";
import { failure, invalid, isTemporary, NuntwistError, safely } from "../errors.js";

/** @import { Database, Metadata, Write } from "../types/nuntwist.js" */
/** @import { ProviderOptions } from "../types/yjs.js" */
/** @import { Update } from "./yjs-updates.js" */

const DEFAULTS = { batchMs: 200, maxBytes: 64 * 1024, fold: true, connect: true };
/** The pause after a refusal without `retry_after_ms`, and between consecutive folds. A fold
 * replaces several stored updates with one merged update. */
const PAUSE_MS = 1000;
/** The batch interval while offline. It is longer, so that the outbox stores fewer writes. */
const OFFLINE_BATCH_MS = 1000;
/** Missing updates are reported as lost only after this delay. When a linked site (another server
 * that replicates the database) merges updates, their removal may be replicated before the merged
 * update. */
const LOSS_DELAY_MS = 2000;
/** The page events at which batched edits are written at once. The page may never run again after
 * `pagehide` or `visibilitychange`; `pageshow` means that it has resumed. */
const LIFECYCLE = ["pagehide", "visibilitychange", "pageshow"];

/** @param {string} prefix @param {unknown} doc @param {ProviderOptions} options */
function settingsOf(prefix, doc, { awareness, ...options }) {
  // Yjs does not export its version, but old versions lack this function.
  if (!Y.decodeUpdate) console.warn("nuntwist/yjs needs Yjs 13.6");
  if (typeof prefix !== "string" || !/^[^*]*[^*/]$/.test(prefix)) {
    throw invalid("prefix", 'must be a key such as "notes/1"');
  }
  if (!(doc instanceof Y.Doc)) throw invalid("doc", "must be a Y.Doc of the same copy of Yjs");
  /** @type {Record<string, unknown>} */
  const settings = { ...DEFAULTS };
  for (const [name, value] of Object.entries(options)) {
    if (!Object.hasOwn(DEFAULTS, name)) throw invalid(name, "is not an option");
    const type = typeof settings[name];
    settings[name] = value ?? settings[name];
    if (typeof settings[name] !== type) throw invalid(name, `must be a ${type}`);
  }
  if (!(Number(settings.maxBytes) >= 256)) throw invalid("maxBytes", "must be at least 256");
  return /** @type {typeof DEFAULTS} */ (settings);
}

export class NuntwistProvider {
  synced = false;
  /** @type {"connecting" | "connected" | "disconnected"} */
  status = "disconnected";

  #db;
  #prefix;
  #settings;
  #ownsAwareness;
  /** The user whose edits this provider sends; undefined until the first one is known. */
  #user;
  /** @type {Map<string, Map<Function, {isOnce: boolean}>>} */
  #listeners = new Map();
  /** The functions that `destroy` calls to clean up. The list is empty afterwards.
   * @type {(() => void)[]} */
  #cleanups;
  /** The watch of the stored updates. It exists from `connect` to `disconnect`.
   * @type {{end: () => void} | undefined} */
  #watch;
  /** @type {(() => void) | undefined} */
  #stopAwareness;
  /** Whether the watch has a result from the node. */
  #isLoaded = false;
  #isRefused = false;
  /** A dummy read that is sent after each connect. Its response shows that the watch has caught up,
   * and sets `#isCurrent`.
   * @type {Promise<unknown> | undefined} */
  #syncing;
  /** Whether the watch has caught up with the node on the present connection. */
  #isCurrent = false;
  #confirmed = new ConfirmedUpdates();
  /** The confirmed updates that the node lacked at the last check. @type {Update[]} */
  #lost = [];
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #lossTimer;
  #isLossReported = false;
  /** Whether any writes were queued while offline. They may include edits from an earlier page. */
  #hadBacklog;
  /** The content that the document had before this provider was created.
   * @type {Uint8Array | undefined} */
  #initial;
  /** The well-formed updates, by the name of their first key. @type {Map<string, Update>} */
  #updates = new Map();
  /** The keys that the node has not confirmed. @type {Set<string>} */
  #pending = new Set();
  /** The edits for the next write, with those that the node has refused. @type {Uint8Array[]} */
  #batch = [];
  /** The parts of long updates (which are split over several keys) that the node has refused, as
   * names and values to retry.
   * @type {[string, string][]} */
  #parts = [];
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  /** No batch is sent before this time, because the node has refused a write. */
  #pausedUntil = 0;
  /** Whether the page is being left, so that no timer will run. */
  #isLeaving = false;
  #isFolding = false;
  /** The maximum number of operations in a transaction that merges stored updates (a fold). It is
   * halved when the node refuses a fold as too large; 0 disables folding. */
  #foldOperations;
  /** While the node lacks updates, new edits wait only in memory. @param {Event} event */
  #askBeforeLeaving = (event) => {
    if (this.#batch.length) event.preventDefault();
  };

  /** @param {Database} db @param {string} prefix @param {Y.Doc} doc
   * @param {ProviderOptions} [options] */
  constructor(db, prefix, doc, options = {}) {
    this.#settings = settingsOf(prefix, doc, options);
    this.#db = db;
    this.#user = db.user;
    this.#hadBacklog = db.pending > 0;
    this.#prefix = `${prefix}/updates/`;
    this.#foldOperations = this.#settings.fold ? MAX_FOLD_OPERATIONS : 0;
    this.#ownsAwareness = !options.awareness;
    this.prefix = prefix;
    this.doc = doc;
    this.awareness = options.awareness ?? new Awareness(doc);
    if (doc.store.clients.size) this.#initial = Y.encodeStateAsUpdate(doc);

    /** @param {Uint8Array} update @param {unknown} origin */
    const onUpdate = (update, origin) => origin === this || this.#enqueue(update);
    const destroy = () => this.destroy();
    /** @param {Event} event */
    const flush = ({ type }) => {
      if (type !== "visibilitychange") this.#isLeaving = type === "pagehide";
      this.#flush(true);
    };
    doc.on("update", onUpdate);
    doc.on("destroy", destroy);
    for (const type of LIFECYCLE) globalThis.addEventListener?.(type, flush, true);
    this.#cleanups = [
      () => doc.off("update", onUpdate),
      () => doc.off("destroy", destroy),
      () => LIFECYCLE.forEach((type) => globalThis.removeEventListener?.(type, flush, true)),
      () => globalThis.removeEventListener?.("beforeunload", this.#askBeforeLeaving),
      addListener(db, "status", () => this.#refresh()),
      addListener(db, "user", () => this.#checkUser()),
      addListener(db, "pending", () => {
        this.#hadBacklog ||= db.status !== "online";
      }),
      addListener(db, "error", (error, write) => this.#recover(error, write)),
    ];
    this.once("synced", () => this.#checkBacklog());
    if (this.#settings.connect) this.connect();
  }

  /** @param {string} event @param {Function} listener */
  on(event, listener, isOnce = false) {
    const listeners = this.#listeners.get(event) ?? new Map();
    this.#listeners.set(event, listeners.set(listener, { isOnce }));
  }

  /** @param {string} event @param {Function} listener */
  once(event, listener) {
    this.on(event, listener, true);
  }

  /** @param {string} event @param {Function} listener */
  off(event, listener) {
    this.#listeners.get(event)?.delete(listener);
  }

  connect() {
    if (this.#watch || !this.#cleanups.length) return;
    this.#isRefused = false;
    this.#watch = keepWatching(this.#db, `${this.#prefix}*`, undefined, {
      onResult: (values, changed, _, metadata) => this.#receive(values, changed, metadata),
      onError: (error) => {
        this.#isLoaded = false;
        this.#isRefused = true;
        // Forget the updates, because a restarted watch does not report the keys removed meanwhile.
        this.#updates.clear();
        this.#refresh();
        this.#report(error);
      },
      onOtherUser: () => {
        this.#isLoaded = false;
      },
    });
    this.#flush();
    // Emit the first status in a microtask, because the application can add listeners only after
    // the constructor has returned.
    queueMicrotask(() => this.#refresh());
  }

  disconnect() {
    this.#flush(true);
    this.#watch?.end();
    this.#watch = undefined;
    this.#isLoaded = false;
    this.#updates.clear();
    this.#refresh();
  }

  resend() {
    const lost = this.#lost;
    // Treat the lost updates as new edits from now on, so that a failure is retried or reported.
    this.#confirmed.forget(lost);
    for (const { bytes } of lost) this.#batch.push(bytes);
    this.#endLoss();
    this.#refresh();
  }

  destroy() {
    if (!this.#cleanups.length) return;
    for (const cleanup of this.#cleanups.splice(0)) cleanup();
    this.disconnect();
    if (this.#ownsAwareness) this.awareness.destroy();
  }

  /** @param {string} event @param {unknown} news */
  #emit(event, news) {
    for (const [listener, { isOnce }] of [...(this.#listeners.get(event) ?? [])]) {
      if (isOnce) this.off(event, listener);
      safely(() => listener(news));
    }
  }

  /** @param {NuntwistError} error */
  #report(error) {
    if (this.#listeners.get("error")?.size) this.#emit("error", error);
    else console.error(`nuntwist: the document ${this.prefix}:`, error);
  }

  /** Bring `status`, `synced` and the awareness in line with the connection and the watch. */
  #refresh() {
    const db = this.#db;
    const isRefused = this.#isRefused || this.#isUserSuspended();
    const isOver = !this.#watch || isRefused || !["online", "connecting"].includes(db.status);
    const status = isOver ? "disconnected" : db.status === "online" ? "connected" : "connecting";
    if (status !== this.status) {
      this.status = status;
      this.#stopAwareness?.();
      this.#stopAwareness = undefined;
      if (status === "connected") {
        this.#stopAwareness = shareAwareness(db, `${this.prefix}/awareness/`, this.awareness, {
          origin: this,
          batchMs: this.#settings.batchMs,
          onError: (error) => this.#isRefused || this.#report(error),
        });
      }
      this.#flush(true);
      this.#emit("status", { status });
    }
    if (this.status !== "connected" || !this.#isLoaded) {
      this.#syncing = undefined;
      this.#isCurrent = false;
      this.#stopLossTimer();
      return this.#setSynced(false);
    }
    if (this.#isCurrent) return this.#checkForLoss();
    // A watch does not report when it has resumed after a reconnect, so send a read: its response
    // arrives after the watch has resumed.
    this.#syncing ??= db
      .get(`${this.#prefix}-`)
      .catch(() => {})
      .then(() => {
        if (this.#syncing !== syncing) return;
        this.#isCurrent = true;
        this.#checkForLoss();
      });
    const syncing = this.#syncing;
  }

  /** Set `synced` unless the node lacks updates that it had confirmed. Report an error if they stay
   * missing. */
  #checkForLoss() {
    const lost = this.#confirmed.findLost(this.#updates, this.doc);
    if (lost.length) {
      this.#lost = lost;
      globalThis.addEventListener?.("beforeunload", this.#askBeforeLeaving);
      this.#lossTimer ??= setTimeout(() => this.#reportLoss(), LOSS_DELAY_MS);
    } else {
      this.#endLoss();
    }
    this.#setSynced(!lost.length);
  }

  /** Report an error if loaded updates cannot be applied because they depend on updates that the
   * node lacks. For a page without an offline cache, that is the only sign that its edits made
   * offline will not appear. */
  #checkBacklog() {
    if (!this.#hadBacklog || !this.#cleanups.length) return;
    const waiting = [...this.#updates.values()].filter((update) => !isApplied(update, this.doc));
    if (!waiting.length) return;
    const timer = setTimeout(() => {
      const update = waiting.find((candidate) => !isApplied(candidate, this.doc));
      if (!update) return;
      const key = this.#prefix + update.names[0];
      const message = `the edits in ${key} are not shown, because the node lacks earlier updates`;
      this.#report(new NuntwistError({ message, data: { kind: "invalid", key } }));
    }, LOSS_DELAY_MS);
    this.#cleanups.push(() => clearTimeout(timer));
  }

  #reportLoss() {
    if (this.#isLossReported) return;
    this.#isLossReported = true;
    const message =
      "the node has lost confirmed updates, so edits are not saved: " +
      "call resend(), or load the node's version into a new Y.Doc";
    this.#report(failure("updates_lost", message));
  }

  #endLoss() {
    if (!this.#lost.length) return;
    this.#lost = [];
    this.#isLossReported = false;
    globalThis.removeEventListener?.("beforeunload", this.#askBeforeLeaving);
    this.#stopLossTimer();
    this.#flushLater();
  }

  #stopLossTimer() {
    clearTimeout(this.#lossTimer);
    this.#lossTimer = undefined;
  }

  /** @param {boolean} synced */
  #setSynced(synced) {
    if (synced === this.synced) return;
    this.synced = synced;
    if (synced && this.#initial) {
      // Apply the initial content to a copy of the stored document. The copy's `update` event then
      // has only the content that is not stored yet, and is not emitted if there is none.
      const stored = documentOf([...this.#updates.values()], this.doc);
      const initial = this.#initial;
      this.#initial = undefined;
      stored.on("update", (update) => this.#enqueue(update));
      Y.applyUpdate(stored, initial);
    }
    this.#emit("synced", synced);
    this.#emit("sync", synced);
  }

  /** Whether the anonymous user was logged out because the access rules no longer allow anonymous
   * users. The same user returns if the rules allow them again. */
  #isUserSuspended() {
    return this.#db.user === null && !!this.#user?.startsWith("anon:");
  }

  /** Destroy the provider when the user changes, so that one user's edits are not sent as
   * another's. */
  #checkUser() {
    const { user } = this.#db;
    if (this.#user === undefined) this.#user = user;
    if (user === this.#user || user === undefined) return this.#flush(true);
    if (this.#isUserSuspended()) {
      this.#refresh();
      return this.#report(failure("unauthorized", "edits wait until the rules set auth.anonymous"));
    }
    this.destroy();
    this.#report(failure("unauthorized", "the user has changed"));
  }

  /** Apply the changed keys to the document.
   * @param {Map<string, unknown>} values @param {Set<string>} changed @param {Metadata} metadata */
  #receive(values, changed, { pending, fromCache }) {
    this.#pending = pending;
    this.#isLoaded = !fromCache;
    this.#isRefused = false;
    const firstNames = new Set();
    for (const key of this.#updates.size ? changed : values.keys()) {
      const name = key.slice(this.#prefix.length);
      const { id, count } = parseName(name);
      firstNames.add(id === name ? name : `${id}.0.${count}`);
    }
    /** @type {NuntwistError[]} */
    const errors = [];
    const apply = () => {
      for (const name of firstNames) {
        this.#updates.delete(name);
        try {
          const update = join(name, (part) => values.get(this.#prefix + part));
          if (!update) continue;
          Y.applyUpdate(this.doc, update.bytes, this);
          this.#updates.set(name, update);
        } catch (/** @type {any} */ cause) {
          const key = this.#prefix + name;
          const message = `the malformed update ${key} is skipped: ${cause.message}`;
          if (changed.has(key) || !this.synced) {
            errors.push(new NuntwistError({ message, data: { kind: "invalid", key } }));
          }
        }
      }
    };
    // Observers run at the end of the transaction, so their exceptions are not blamed on an update.
    if (firstNames.size) safely(() => Y.transact(this.doc, apply, this, false));
    for (const update of this.#storedUpdates()) this.#confirmed.add(update);
    for (const error of errors) this.#report(error);
    this.#refresh();
  }

  /** Return the updates whose keys have all been confirmed by the node. */
  #storedUpdates() {
    return [...this.#updates.values()].filter(({ names }) =>
      names.every((name) => !this.#pending.has(this.#prefix + name)),
    );
  }

  /** @param {Uint8Array} update */
  #enqueue(update) {
    // An edit depends on the content that the document had before this provider was created, so
    // write that content in the same batch.
    if (this.#initial) this.#batch.push(this.#initial);
    this.#initial = undefined;
    this.#batch.push(update);
    if (this.#isLeaving) this.#flush(true);
    else this.#flushLater();
  }

  #flushLater() {
    const least = this.status === "connected" ? this.#pausedUntil - Date.now() : OFFLINE_BATCH_MS;
    this.#timer ??= setTimeout(() => this.#flush(), Math.max(this.#settings.batchMs, least));
  }

  /** Write the batched edits. Also retry the first refused part of a long update, or all refused
   * parts if `hasAllParts` is set.
   * @param {boolean} [hasAllParts] */
  #flush(hasAllParts) {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    if (!this.#watch || this.#db.user !== this.#user) return;
    // Hold back edits that depend on lost updates, because other pages would apply only their
    // deletions. But if the page is unloading before the loss was reported, save them anyway.
    if (this.#isLossReported || (this.#lost.length && !hasAllParts)) return;
    const writes = this.#parts.splice(0, hasAllParts ? Infinity : 1);
    if (this.#batch.length) {
      const bytes = Y.mergeUpdates(this.#batch.splice(0));
      writes.push(...split(this.#db.newKey(""), bytes, this.#settings.maxBytes));
    }
    for (const [name, value] of writes) this.#write(name, value);
  }

  /** @param {string} name @param {string} value */
  async #write(name, value) {
    try {
      await this.#db.set(this.#prefix + name, value, { if_exists: false });
    } catch (/** @type {any} */ error) {
      // The write requires a new key, so a conflict means that an earlier attempt has already
      // stored it.
      if (error.kind !== "conflict") return this.#keep(error, name, value);
    }
    this.#confirmed.addPart(name, value);
    this.#refresh();
    if (this.#parts.length) this.#flushLater();
    this.#fold();
  }

  /** Keep a failed write for another attempt, because Yjs cannot apply the same author's later
   * edits without it.
   * @param {NuntwistError} error @param {string} name @param {string} value */
  #keep(error, name, value) {
    if (error.data.stored) return;
    const pause = error.data.retry_after_ms ?? PAUSE_MS;
    if (!this.#cleanups.length) {
      // Retry a temporary failure even after the editor has closed, so that its last edits are
      // saved.
      if (!isTemporary(error)) return this.#report(error);
      const retry = () =>
        this.#db.user === this.#user ? this.#write(name, value) : this.#report(error);
      return void setTimeout(retry, pause);
    }
    // Merge the failed update into the next batch, so that retries add no writes under a rate
    // limit.
    if (parseName(name).count === 1) this.#batch.push(decode(value));
    else this.#parts.push([name, value]);
    this.#pausedUntil = Date.now() + pause;
    if (isTemporary(error)) this.#flushLater();
    else this.#report(error);
  }

  /** Retry a failed write that a closed tab had left in the browser's storage, if it is an update
   * of this document.
   * @param {NuntwistError} error @param {Write} write */
  #recover(error, { method, params: { key, value } }) {
    // Retry only this document's updates, and not after an error which means that the node already
    // has the write or that the user has discarded it.
    if (method !== "set" || !key.startsWith(this.#prefix) || !isTemporary(error)) return;
    this.#keep(error, key.slice(this.#prefix.length), value);
  }

  /** Merge stored updates into larger ones, repeatedly, until the document has only a few. */
  async #fold() {
    if (this.#isFolding) return;
    this.#isFolding = true;
    while (this.synced && this.#foldOperations) {
      let pause = PAUSE_MS * (1 + Math.random());
      try {
        const operations = this.#nextFold();
        if (!operations) break;
        // Unlike `transaction`, a request is not stored in the outbox, and is not shown as pending.
        await this.#db.request("transaction", { operations });
        if (operations.length < MAX_FOLD_OPERATIONS) pause = 0;
      } catch (/** @type {any} */ error) {
        if (error.kind === "too_large" && this.#foldOperations > 5) {
          this.#foldOperations /= 2;
        } else if (error.kind !== "conflict" && !isTemporary(error)) {
          this.#foldOperations = 0;
          // Do not report `forbidden`: access rules for untrusted editors deliberately forbid
          // removing updates, which merging requires.
          if (!["forbidden", "closed"].includes(error.kind)) this.#report(error);
        }
        pause += error.data?.retry_after_ms ?? 0;
      }
      await new Promise((resolve) => setTimeout(resolve, pause));
    }
    this.#isFolding = false;
  }

  /** Return the operations of a transaction that replaces several stored updates with a merged one;
   * undefined if there is nothing worth merging. */
  #nextFold() {
    const { maxBytes } = this.#settings;
    const fold = planFold(this.#storedUpdates(), this.doc, this.#foldOperations, maxBytes);
    if (!fold) return undefined;
    // Start the merged update's key with the timestamp of the oldest update that it replaces, so
    // that it sorts in the same position. Yjs loads updates fastest in their original order.
    const [oldest] = fold.updates.map(({ id }) => id).sort();
    const id = oldest.slice(0, TIME_LENGTH) + this.#db.newKey("");
    const added = split(id, fold.bytes, maxBytes);
    const removed = fold.updates.flatMap(({ names }) => names);
    return [
      ...added.map(([name, value]) => ({ key: this.#prefix + name, value, if_exists: false })),
      // Require that each key still exists, so that only one of two concurrent folds succeeds.
      ...removed.map((name) => ({ op: "remove", key: this.#prefix + name, if_exists: true })),
    ];
  }
}

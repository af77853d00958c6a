// A collection for TanStack DB. types/tanstack.d.ts documents it; see also docs/guide/react.md.

import { keepWatching } from "./watching.js";
import { failure, invalid } from "../errors.js";
import { checked, COUNT_OPTIONS, requireFinalStar, rounded, TRACK_WRITE } from "../values.js";

/** @import { Database, Operation } from "../types/nuntwist.js" */
/** @typedef {Record<string, any>} Row */
/** @typedef {import("@tanstack/db").PendingMutation<Row>} Mutation */
/** @typedef {import("@tanstack/db").SyncConfig<Row, string>["sync"]} Sync */
/** @typedef {import("../types/tanstack.js").CollectionSettings} CollectionSettings */

/** The fields of a row that are not stored: its id, and those that TanStack DB adds to it. */
const NOT_STORED = new Set([
  "id",
  "$key",
  "$collectionId",
  "$origin",
  "$synced",
  "$hasPendingWrites",
]);

/** @param {any} value @returns {value is Row} */
const isPlainObject = (value) =>
  typeof value === "object" &&
  value !== null &&
  [Object.prototype, null].includes(Object.getPrototypeOf(value));

/** @param {Row} row */
const storedValueOf = (row) =>
  Object.fromEntries(Object.entries(row).filter(([name]) => !NOT_STORED.has(name)));

/** The names of the fields that differ. @param {Row} before @param {Row} after */
const changedFields = (before, after) =>
  Object.keys({ ...before, ...after }).filter(
    (name) => JSON.stringify(before[name]) !== JSON.stringify(after[name]),
  );

/** Whether a value has a number with so many digits that JavaScript may have rounded it.
 * @param {any} value @returns {boolean} */
const hasLongNumber = (value) =>
  typeof value === "number"
    ? Math.abs(value) > Number.MAX_SAFE_INTEGER || Number(value.toPrecision(15)) !== value
    : typeof value === "object" && Object.values(value ?? {}).some(hasLongNumber);

/**
 * Compute the merge patch (RFC 7396) that turns one object into another.
 * @param {Row} before @param {Row} after
 * @returns {Row | undefined} undefined if a field becomes null, which no patch can express, or if
 *   the patch would replace an array whose numbers may be rounded
 */
function patchBetween(before, after) {
  const patch = new Map();
  for (const name of changedFields(before, after)) {
    const old = before[name];
    const value = after[name];
    if (value === null || (Array.isArray(value) && hasLongNumber(old))) return undefined;
    if (isPlainObject(value)) {
      const inner = patchBetween(isPlainObject(old) ? old : {}, value);
      if (!inner) return undefined;
      patch.set(name, inner);
    } else {
      patch.set(name, value ?? null);
    }
  }
  return Object.fromEntries(patch);
}

/**
 * Apply the difference between two objects to a stored value, and keep its other fields.
 * @param {any} stored @param {Row} before @param {Row} after @returns {Row}
 */
function withChanges(stored, before, after) {
  const fields = new Map(isPlainObject(stored) ? Object.entries(stored) : []);
  for (const name of changedFields(before, after)) {
    const old = before[name];
    const value = after[name];
    const isNested = isPlainObject(old) && isPlainObject(value);
    fields.set(name, isNested ? withChanges(fields.get(name), old, value) : value);
  }
  return Object.fromEntries(fields);
}

/**
 * Translate a mutation of TanStack DB into an operation of a transaction.
 * @param {string} prefix @param {Mutation} mutation
 * @returns {Operation | undefined} undefined for an update that needs the stored value
 */
function operationOf(prefix, { type, key: id, original, modified }) {
  // The id becomes part of a key. A numeric id would come back from the node as a string, which
  // TanStack DB would treat as a different row.
  if (typeof id !== "string") throw new TypeError(`the id of a row must be a string: ${id}`);
  const key = prefix + id;
  if (type === "delete") return { op: "remove", key };
  const value = storedValueOf(modified);
  if (type === "insert") return { op: "set", key, value, if_exists: false };
  // A patch preserves concurrent changes to other fields.
  const patch = patchBetween(storedValueOf(original), value);
  return patch && { op: "merge", key, value: patch, if_exists: true };
}

/**
 * Read the stored value of a row, and make the compare-and-set that applies an update to it.
 * @param {Database} db @param {string} key @param {Mutation} mutation
 * @returns {Promise<Operation>}
 */
async function replacementOf(db, key, mutation) {
  let entry;
  while (!entry) {
    entry = await db.request("get", { key }).catch((error) => {
      // The connection was lost. A read can safely be repeated.
      if (error.kind !== "outcome_unknown") throw error;
    });
  }
  if (!entry.version) throw failure("conflict", `${key} was removed`);
  if (rounded.has(entry)) throw failure("invalid", `JavaScript would round a number in ${key}`);
  const [before, after] = [mutation.original, mutation.modified].map(storedValueOf);
  const value = withChanges(entry.value, before, after);
  return { op: "set", key, value, if_version: entry.version, keep_ttl: true };
}

/**
 * Write mutations as one transaction. It is repeated if a row changes after it was read.
 * @param {Database} db @param {string} prefix @param {Mutation[]} mutations
 */
async function readAndWrite(db, prefix, mutations) {
  let versions = "";
  let conflict;
  for (;;) {
    const operations = await Promise.all(
      mutations.map(
        (mutation) =>
          operationOf(prefix, mutation) ?? replacementOf(db, prefix + mutation.key, mutation),
      ),
    );
    const before = versions;
    versions = operations.map(({ if_version }) => if_version).join(" ");
    // After a conflict, retry only if a row that was read has a new version. Otherwise another
    // mutation, such as an insert of an existing row, caused the conflict, and a retry would fail
    // too.
    if (conflict && versions === before) throw conflict;
    try {
      return await db.transaction(operations);
    } catch (/** @type {any} */ error) {
      if (error.kind !== "conflict") throw error;
      conflict = error;
    }
  }
}

/**
 * Make the function that writes the mutations of a collection. TanStack DB drops its optimistic
 * state when that function settles. The client calls the watch before it settles a write, so the
 * row does not return to its old value in between.
 * @param {string} prefix @param {CollectionSettings} settings
 * @returns {(params: {transaction: {mutations: Mutation[]}}) => Promise<void>}
 */
function persistOf(prefix, { db, pattern }) {
  /** The last unfinished write of each row that could not be sent at once. Later writes of the row
   * wait for it, so that they keep their order. @type {Map<string, Promise<unknown>>} */
  const delayed = new Map();

  return async ({ transaction: { mutations } }) => {
    if (!db) throw new TypeError(`the collection of ${pattern} has no database to write to`);
    const operations = mutations.flatMap((mutation) => operationOf(prefix, mutation) ?? []);
    const earlier = mutations.flatMap(({ key }) => delayed.get(key) ?? []);
    if (operations.length === mutations.length && !earlier.length) {
      return void (await db.transaction(operations));
    }
    const write = Promise.allSettled(earlier).then(() => readAndWrite(db, prefix, mutations));
    for (const { key } of mutations) delayed.set(key, write);
    try {
      await /** @type {any} */ (db)[TRACK_WRITE](write);
    } finally {
      for (const { key } of mutations) if (delayed.get(key) === write) delayed.delete(key);
    }
  };
}

/** An active watch. @typedef {{retry: () => void, isTruncated: () => boolean}} Running */

/**
 * Make the function with which TanStack DB starts the watch. That function returns another one,
 * which ends the watch.
 * @param {string} prefix @param {CollectionSettings} settings
 * @param {Set<Running>} running The set of active watches, in which this one is kept
 *   until it ends. @returns {Sync}
 */
function syncOf(prefix, { db, pattern, query }, running) {
  return ({ collection, begin, write, commit, markReady, markError }) => {
    // TanStack DB does not export its version, but old versions lack this function.
    if (!markError) console.warn("nuntwist/tanstack needs @tanstack/db 0.15 or later");
    if (!db) return;
    /** The values that the collection has, by key. @type {Map<string, Row>} */
    let synced = new Map();
    let hasWarned = false;
    let truncated = false;

    /** @param {Map<string, any>} state */
    function show(state) {
      const objects = new Map([...state].filter(([, value]) => isPlainObject(value)));
      if (objects.size < state.size && !hasWarned) {
        hasWarned = true;
        const count = state.size - objects.size;
        console.warn(`nuntwist: ${count} of the values of ${pattern} are not objects, so not rows`);
      }
      begin();
      for (const key of synced.keys()) {
        if (!objects.has(key)) write({ type: "delete", key: key.slice(prefix.length) });
      }
      for (const [key, value] of objects) {
        // A watch passes the same object until the key changes.
        if (synced.get(key) === value) continue;
        const row = { ...value, id: key.slice(prefix.length) };
        write({ type: synced.has(key) ? "update" : "insert", value: row });
      }
      synced = objects;
      commit();
    }

    const watch = keepWatching(db, pattern, query, {
      onResult(state, _changed, _prefixes, metadata) {
        truncated = metadata.truncated;
        show(state);
        markReady();
      },
      onError(error) {
        // Remove all rows: the user may have lost the permission to read them, and they would no
        // longer be updated.
        show(new Map());
        truncated = false;
        if (collection.status === "error") return;
        console.warn(`nuntwist: the collection of ${pattern} failed: ${error.message}`);
        markError?.(error);
      },
    });
    const active = { retry: watch.retry, isTruncated: () => truncated };
    running.add(active);
    return () => {
      running.delete(active);
      watch.end();
    };
  };
}

/**
 * @param {CollectionSettings} settings
 * @returns {import("@tanstack/db").CollectionConfig<Row, string>}
 */
export function nuntwistCollectionOptions(settings) {
  const { pattern, query } = checked({ pattern: settings?.pattern }, settings, "db pattern query");
  requireFinalStar(pattern);
  if (!("db" in settings)) throw invalid("db", "is missing");
  checked({}, query, `${COUNT_OPTIONS} limit last`);
  const prefix = pattern.slice(0, -1);
  const persist = persistOf(prefix, settings);
  /** @type {Set<Running>} */
  const running = new Set();

  return {
    getKey: (row) => row.id,
    sync: { sync: syncOf(prefix, settings, running), rowUpdateMode: "full" },
    onInsert: persist,
    onUpdate: persist,
    onDelete: persist,
    utils: {
      retry: () => running.forEach((watch) => watch.retry()),
      isTruncated: () => [...running].some((watch) => watch.isTruncated()),
    },
  };
}

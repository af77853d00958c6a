// A collection for TanStack DB. types/tanstack.d.ts documents it; see also docs/guide/react.md.

/** @typedef {Record<string, any>} Row */
/** @typedef {import("@tanstack/db").PendingMutation<Row>} Mutation */
/** @typedef {import("@tanstack/db").SyncConfig<Row, string>["sync"]} Sync */
/** @typedef {import("./types/tanstack.js").CollectionSettings} CollectionSettings */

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

/**
 * Compute the merge patch (RFC 7396) that turns one object into another.
 * @param {Row} before @param {Row} after
 * @returns {Row | undefined} undefined if a field becomes null, which no patch can express
 */
function patchBetween(before, after) {
  const patch = new Map();
  for (const name of Object.keys({ ...before, ...after })) {
    const [old, value] = [before[name], after[name]];
    if (JSON.stringify(old) === JSON.stringify(value)) continue;
    if (value === null) return undefined;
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
 * Translate a mutation of TanStack DB into an operation of a transaction.
 * @param {string} prefix @param {Mutation} mutation
 * @returns {import("./types/nuntwist.js").Operation}
 */
function operationOf(prefix, { type, key: id, original, modified }) {
  // A number would come back from the node as a string, and so as another row.
  if (typeof id !== "string") throw new TypeError(`the id of a row must be a string: ${id}`);
  const key = prefix + id;
  if (type === "delete") return { op: "remove", key };
  const value = storedValueOf(modified);
  if (type === "insert") return { op: "set", key, value, if_exists: false };
  // A patch preserves concurrent changes to other fields.
  const patch = patchBetween(storedValueOf(original), value);
  if (patch) return { op: "merge", key, value: patch, if_exists: true };
  return { op: "set", key, value, if_exists: true, keep_ttl: true };
}

/**
 * Make the function with which TanStack DB starts the watch. That function returns another one,
 * which ends the watch.
 * @param {string} prefix @param {CollectionSettings} settings @returns {Sync}
 */
function syncOf(prefix, { db, pattern, query = {} }) {
  return ({ begin, write, commit, markReady, markError }) => {
    /** The values that the collection has, by key. @type {Map<string, Row>} */
    let synced = new Map();
    let hasWarned = false;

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
        // A watch gives the same object until the key changes.
        if (synced.get(key) === value) continue;
        const row = { ...value, id: key.slice(prefix.length) };
        write({ type: synced.has(key) ? "update" : "insert", value: row });
      }
      synced = objects;
      commit();
    }

    return db?.watch(
      pattern,
      query,
      (state) => {
        show(state);
        markReady();
      },
      (error) => {
        // The page may no longer read these rows, and they would not stay current.
        show(new Map());
        markError(error);
      },
    );
  };
}

/**
 * @param {CollectionSettings} settings
 * @returns {import("@tanstack/db").CollectionConfig<Row, string>}
 */
export function nuntwistCollectionOptions(settings) {
  const { db, pattern } = settings;
  if (!pattern.endsWith("*")) {
    throw new TypeError(`the pattern of a collection must end with "*": ${pattern}`);
  }
  const prefix = pattern.slice(0, -1);

  /**
   * TanStack DB drops its optimistic state when this settles. The client calls the watch before it
   * settles a write, so the row does not return to its old value in between.
   * @param {{transaction: {mutations: Mutation[]}}} params
   */
  async function persist({ transaction }) {
    if (!db) throw new TypeError(`the collection of ${pattern} has no database to write to`);
    await db.transaction(transaction.mutations.map((one) => operationOf(prefix, one)));
  }

  return {
    getKey: (row) => row.id,
    sync: { sync: syncOf(prefix, settings), rowUpdateMode: "full" },
    onInsert: persist,
    onUpdate: persist,
    onDelete: persist,
  };
}

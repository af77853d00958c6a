// Hooks for React. types/react.d.ts documents them, and docs/guide/react.md shows their use.

import { useMemo, useSyncExternalStore } from "react";

/** @typedef {import("./types/nuntwist.js").Database} Database */
/** @typedef {import("./types/react.js").Watched<unknown>} Watched */

/** @type {Watched} */
const LOADING = { data: undefined, prefixes: undefined, error: undefined, loading: true };
/** @type {Watched} */
const SKIPPED = { ...LOADING, loading: false };

/**
 * Make the store of one watch, in the form that `useSyncExternalStore` takes. The watch begins
 * only when React subscribes, so a render that React discards or runs on a server costs nothing.
 * @param {Database | null | undefined} db
 * @param {string | null | undefined} pattern
 * @param {object} options
 */
function watchStore(db, pattern, options) {
  const isSkipped = pattern === null || pattern === undefined;
  const initial = isSkipped ? SKIPPED : LOADING;
  let current = initial;

  /** @param {() => void} notify */
  function subscribe(notify) {
    if (!db || isSkipped) return () => {};
    /** @param {Partial<Watched>} result */
    const show = (result) => {
      current = { ...SKIPPED, ...result };
      notify();
    };
    const begin = () => {
      try {
        return db.watch(
          pattern,
          options,
          (data, _changed, prefixes) => show({ data, prefixes }),
          (error) => show({ error }),
        );
      } catch (/** @type {any} */ error) {
        // `watch` throws if an option is not JSON. Report that like any other error.
        show({ error });
        return () => {};
      }
    };
    let end = begin();
    // Restart the watch for each new user, who may read what the previous one could not.
    const unfollow = follow(db, "onuser", () => {
      if (db.user !== undefined) return;
      end();
      show(LOADING);
      end = begin();
    });
    return () => {
      unfollow();
      end();
    };
  }

  return { subscribe, read: () => current, readOnServer: () => initial };
}

/**
 * @param {Database | null | undefined} db
 * @param {string | null | undefined} pattern
 * @param {object} [options]
 */
export function useWatch(db, pattern, options = {}) {
  // An inline object is new in each render, so the options are compared by their content.
  const content = JSON.stringify(options, Object.keys(options).sort());
  // Make a new store when the arguments change, so that the old watch's data is never returned.
  const store = useMemo(() => watchStore(db, pattern, { ...options }), [db, pattern, content]);
  return useSyncExternalStore(store.subscribe, store.read, store.readOnServer);
}

/** @typedef {"onstatus" | "onuser"} Callback */
/**
 * The subscribed components of each database. They share its `onstatus` and `onuser` callbacks.
 * @type {Record<Callback, WeakMap<Database, Set<() => void>>>}
 */
const followers = { onstatus: new WeakMap(), onuser: new WeakMap() };

/** @param {Database} db @param {Callback} callback @param {() => void} notify */
function follow(db, callback, notify) {
  const listeners = followers[callback].get(db) ?? new Set();
  if (!followers[callback].has(db)) {
    followers[callback].set(db, listeners);
    const previous = db[callback];
    db[callback] = (/** @type {any} */ news) => {
      for (const listener of [...listeners]) if (listeners.has(listener)) listener();
      previous(news);
    };
  }
  listeners.add(notify);
  return () => void listeners.delete(notify);
}

/** @param {Database | null | undefined} db @param {Callback} callback */
function useSubscribe(db, callback) {
  return useMemo(
    () => (/** @type {() => void} */ notify) => (db ? follow(db, callback, notify) : () => {}),
    [db, callback],
  );
}

/** @param {Database | null | undefined} db */
export function useStatus(db) {
  return useSyncExternalStore(
    useSubscribe(db, "onstatus"),
    () => db?.status ?? "connecting",
    () => "connecting",
  );
}

/** @type {string[]} */
const NO_ROLES = [];

/** @param {Database | null | undefined} db */
export function useUser(db) {
  const subscribe = useSubscribe(db, "onuser");
  const user = useSyncExternalStore(
    subscribe,
    () => db?.user,
    () => undefined,
  );
  const roles = useSyncExternalStore(
    subscribe,
    () => db?.roles ?? NO_ROLES,
    () => NO_ROLES,
  );
  return { user, roles };
}

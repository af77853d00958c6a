// This file is written by hand, because `npm run types` runs without the peer dependencies.

import type { Database, NuntwistError, Query, Status } from "./nuntwist.js";

/** What `useWatch` returns. It is the same object until something in it changes. */
export interface Watched<Data> {
  /** The current state. It is undefined while loading, after an error, and for a missing key. */
  data: Data | undefined;
  /** The sub-prefixes of a `shallow` query, each with its number of keys. */
  prefixes: Map<string, number> | undefined;
  /** Why the watch was refused; it has then ended. A lost connection is not an error. */
  error: NuntwistError | undefined;
  /**
   * Whether the first state has yet to arrive. It is true in server-side rendering, unless no
   * pattern is given.
   */
  loading: boolean;
}

type Nothing = null | undefined;

/**
 * Keep the number of keys that match a query current.
 * @param db Without a database, the result is `loading`.
 * @param pattern Without a pattern, nothing is watched and the result is not `loading`.
 * @param options They are compared by content, so the object may be written inline.
 */
export function useWatch(
  db: Database | Nothing,
  pattern: string | Nothing,
  options: Query & { count: true },
): Watched<number>;
/**
 * Keep the keys of a pattern current, as a Map in the order of the keys or of the query.
 * @param db Without a database, the result is `loading`.
 * @param pattern Without a pattern, nothing is watched and the result is not `loading`.
 * @param options They are compared by content, so the object may be written inline.
 */
export function useWatch<Value = any>(
  db: Database | Nothing,
  pattern: `${string}*` | Nothing,
  options?: Query,
): Watched<Map<string, Value>>;
/** Keep the result of a query current, as a Map in its order. */
export function useWatch<Value = any>(
  db: Database | Nothing,
  pattern: string | Nothing,
  options: Query,
): Watched<Map<string, Value>>;
/**
 * Keep the value of one key current.
 * @param db Without a database, the result is `loading`.
 * @param key Without a key, nothing is watched and the result is not `loading`.
 */
export function useWatch<Value = any>(
  db: Database | Nothing,
  key: string | Nothing,
): Watched<Value>;

/**
 * Follow the status of a connection. It is `connecting` on a server and without a database.
 * The hook sets `db.onstatus`, and keeps calling the function that was there before.
 */
export function useStatus(db: Database | Nothing): Status;

/**
 * Follow the user of a connection. `user` is undefined until the login, also on a server.
 * The hook sets `db.onuser`, as `useWatch` does, and keeps calling the function that was there.
 */
export function useUser(db: Database | Nothing): Pick<Database, "user" | "roles">;

export {};

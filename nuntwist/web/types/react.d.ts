// This file is written by hand. `npm run types` does not cover the bindings.

import type { Accounts, AccountState } from "./accounts.js";
import type { Database, NuntwistError, Problem, Query, Status } from "./nuntwist.js";
import type { PagedList, PagingOptions } from "./nuntwist.js";
import type { PagedArguments, PagedItem, PagedName } from "./typed.js";
import type { AnyDatabase, HasSchema, Known, StoredValue } from "./typed.js";
import type { CallParameters, FunctionArguments, FunctionResult } from "./typed.js";
import type { QueryName, TypedQuery, WatchedValue } from "./typed.js";

/**
 * What `useWatch` returns. It is the same object until something in it changes.
 *
 * Hooks with the same arguments share one subscription, and a new one starts with the result of a
 * mounted one. While `<Activity>` hides a component, its hooks watch nothing. It reappears with its
 * last results, or is `loading` if the user has changed meanwhile.
 */
export interface Watched<Data> {
  /** The current state. It is undefined while loading, after an error, and for a missing key. */
  data: Data | undefined;
  /** The sub-prefixes of a `shallow` query, each with its number of keys. */
  prefixes: Map<string, number> | undefined;
  /** The keys of the result that have pending writes of this page. */
  pending: ReadonlySet<string>;
  /** Whether the result comes from the cache or the previous `limit`, and is not confirmed yet. */
  fromCache: boolean;
  /**
   * True only for an incomplete result that an earlier release has cached. A query without `limit`
   * or `last` that matches more than 1,000 keys has the `error` `too_large`.
   */
  truncated: boolean;
  /**
   * Why the watch was refused. A lost connection is not an error. The hook tries again for a new
   * user, and after `forbidden` also when the user gains the right.
   *
   * The error is `invalid` if the arguments differ in every render, as with `from: Date.now()`, or
   * if a bound or a value in `where` is undefined. To wait for such a value, pass `null` as the
   * pattern.
   */
  error: NuntwistError | undefined;
  /**
   * Whether the first state has yet to arrive. It is true in server-side rendering, unless no
   * pattern is given.
   */
  loading: boolean;
  /** Begin a refused watch again. Without an `error`, it does nothing. */
  retry: () => void;
}

export interface HookOptions {
  /**
   * Keep the last result while that of a new pattern or new options is `loading`. The result of
   * another database or user is never kept.
   */
  keepPreviousData?: boolean;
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
  options: Query & HookOptions & { count: true },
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
  options?: Query & HookOptions,
): Watched<Map<string, Value>>;
/**
 * Keep the value of one key current.
 * @param db Without a database, the result is `loading`.
 * @param key Without a key, nothing is watched and the result is not `loading`.
 */
export function useWatch<Value = any>(
  db: Database | Nothing,
  key: string | Nothing,
  options?: HookOptions & { [Name in keyof Query]?: never },
): Watched<Value>;
/** Keep the result of a query current, as a Map in its order. */
export function useWatch<Value = any>(
  db: Database | Nothing,
  pattern: string | Nothing,
  options: Query & HookOptions,
): Watched<Map<string, Value>>;
/** Keep the number of keys that match a query current, checked against a schema. */
export function useWatch<Schema, Key extends string>(
  db: HasSchema<Schema> | Nothing,
  pattern: Known<Schema, Key> | Nothing,
  options: TypedQuery<Schema, Key> & HookOptions & { count: true },
): Watched<number>;
/** Keep a key or the keys of a pattern current, with the types of a schema. */
export function useWatch<Schema, Key extends string>(
  db: HasSchema<Schema> | Nothing,
  pattern: Known<Schema, Key> | Nothing,
  options?: HookOptions & { [Name in keyof Query]?: never },
): Watched<WatchedValue<Schema, Key, never>>;
/** Keep the result of a query current, with the types of a schema. */
export function useWatch<Schema, Key extends string>(
  db: HasSchema<Schema> | Nothing,
  pattern: Known<Schema, Key> | Nothing,
  options: TypedQuery<Schema, Key> & HookOptions,
): Watched<Map<string, StoredValue<Schema, Key>>>;

/** What `useCall` returns. `error` is also set until a run of the function succeeds again. */
export type WatchedCall<Data> = Omit<Watched<Data>, "prefixes" | "pending" | "truncated">;

/**
 * Keep the result of a query function current. Pending writes do not show in it. An object or an
 * array in `data` stays the same object for as long as its content does, even if it moves in a
 * list, so `React.memo` renders only the rows that have changed.
 * @param db Without a database, the result is `loading`.
 * @param name Without a name, nothing is watched and the result is not `loading`.
 * @param args They are compared by content. With `null`, nothing is watched either.
 */
export function useCall<Value = any>(
  db: Database | Nothing,
  name: string | Nothing,
  args?: object | null,
  options?: HookOptions,
): WatchedCall<Value>;
/** Keep the result of a query function current, with the types of a schema. */
export function useCall<Schema, Name extends QueryName<Schema> & string>(
  db: HasSchema<Schema> | Nothing,
  name: Name | Nothing,
  ...rest: CallParameters<FunctionArguments<Schema, Name> | null, HookOptions>
): WatchedCall<FunctionResult<Schema, Name>>;

/**
 * Page through a query function, and keep all loaded pages current. Unchanged items stay the same
 * objects. Each hook loads its own pages, and begins again when an argument changes.
 * @param args The arguments except `page`, compared by content. With `null`, or without a database
 * or a name, nothing is watched and the status is `loading`.
 */
export function usePages<Item = any>(
  db: Database | Nothing,
  name: string | Nothing,
  args: object | null,
  options?: PagingOptions,
): PagedList<Item>;
/** Page through a query function, with the types of a schema. */
export function usePages<Schema, Name extends PagedName<Schema> & string>(
  db: HasSchema<Schema> | Nothing,
  name: Name | Nothing,
  args: PagedArguments<Schema, Name> | null,
  options?: PagingOptions,
): PagedList<PagedItem<Schema, Name>>;

/**
 * Keep the URL of a key's file current. `data` is undefined while the key has no file. The URL is
 * renewed about once an hour, and an `<audio>` or `<video>` that plays it keeps its position.
 * @param key Without a key, nothing is watched and the result is not `loading`.
 */
export function useFileUrl(
  db: AnyDatabase | Nothing,
  key: string | Nothing,
): Omit<WatchedCall<string>, "fromCache">;

/**
 * Follow the status of a connection. It is `connecting` on a server and without a database.
 */
export function useStatus(db: AnyDatabase | Nothing): Status;

/**
 * Follow why a connection is not online. It is undefined on a server and without a database.
 */
export function useProblem(db: AnyDatabase | Nothing): Problem | undefined;

/**
 * Follow the user of a connection. `user` is undefined until the login, also on a server.
 */
export function useUser(db: AnyDatabase | Nothing): Pick<Database, "user" | "roles">;

/**
 * Follow who is signed in. `status` is `loading` until that is known, also on a server. It stays
 * so if the first visit of a browser cannot log in, and `useProblem` then says why.
 */
export function useAccount(accounts: Pick<Accounts, "state" | "subscribe">): AccountState;

export {};

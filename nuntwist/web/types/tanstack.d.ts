// This file is written by hand. `npm run types` does not cover the bindings.

import type { CollectionConfig } from "@tanstack/db";
import type { Database, Query } from "./nuntwist.js";
import type { HasSchema, InputValue, Known, StoredValue, TypedQuery } from "./typed.js";

export interface CollectionSettings {
  /** Without a database, as on a server, the collection stays `loading`. */
  db: Database | null | undefined;
  /** The keys of the collection, such as `cards/*`. */
  pattern: `${string}*`;
  /** A live query that limits the collection to some of these keys. */
  query?: Omit<Query, "shallow">;
}

/**
 * Make the options for `createCollection` of TanStack DB.
 *
 * A row is the value of a key with the field `id`, which is the key without the beginning of the
 * pattern, and is not stored in the value. Values that are not objects are left out.
 *
 * Each call of `insert`, `update` or `delete` is one transaction on the node. If the node refuses
 * it, TanStack DB rolls it back, and `isPersisted.promise` fails with a `NuntwistError`. `insert`
 * fails as `conflict` if the key exists. `update` merges the changed fields, and fails if the key
 * was removed. A merge cannot set a field to null, and could round the long numbers of an array.
 * Such an update reads the row and writes it back with compare-and-set, so offline it waits in
 * memory.
 *
 * If the node refuses the watch, the collection becomes empty and has the status `error`. It
 * tries again for a new user, and after `forbidden` also when the user gains the right.
 * `collection.utils.retry()` tries again at once. A query without `limit` or `last` fails in the
 * same way when more than 1,000 keys match, so `collection.utils.isTruncated()` is true only for an
 * incomplete result that an earlier release has cached.
 *
 * @throws TypeError if the pattern does not end with `*`.
 * @throws NuntwistError of the kind `invalid` for an unknown setting or option of the query.
 */
export function nuntwistCollectionOptions<Value extends object = Record<string, any>>(
  settings: CollectionSettings,
): RowOptions<Value>;
/**
 * Make the options with the types of a schema. The fields that the node writes are optional,
 * because a row lacks them while it is being inserted.
 */
export function nuntwistCollectionOptions<Schema, Key extends `${string}*`>(settings: {
  db: HasSchema<Schema> | null | undefined;
  pattern: Known<Schema, Key>;
  query?: Omit<TypedQuery<Schema, Key>, "shallow">;
}): RowOptions<InputValue<Schema, Key> & Partial<StoredValue<Schema, Key>>>;

export type RowOptions<Value> = CollectionConfig<
  Value & { id: string },
  string,
  never,
  { retry: () => void; isTruncated: () => boolean }
> & { schema?: never; utils: { retry: () => void; isTruncated: () => boolean } };

// The types of `connect<Schema>()`; see docs/guide/types.md. Nothing in this file runs.
//
// `S` is the schema that `nun-db types` writes, and `K` is the type of a key or of a pattern.

import type { UploadOptions, WriteOptions } from "./nuntwist.js";
import type {
  Bound,
  Database,
  OnError,
  Options,
  Query,
  WatchCallback,
  Updated,
} from "./nuntwist.js";
import type { OnCallError, OnResult, PagedList, PagingOptions } from "./nuntwist.js";

/** The type of the property `Name`, taken from each member of the union `T`. */
type Part<T, Name> = T extends unknown ? T[Name & keyof T] : never;

type SegmentMatches<Given, Segment> = Segment extends `{${string}}`
  ? Given extends "" | `${string}${"/" | "*" | "{" | "}"}${string}`
    ? false
    : true
  : Given extends Segment
    ? true
    : false;

/** Whether the key `K` matches a key template such as `rooms/{id}`, or, if `K` is a pattern,
 * whether some of its keys could. It compares one segment at a time, because the type
 * `rooms/${string}` alone would include `rooms/1/x`. */
type Matches<K, Template> = K extends `${infer Given}/${infer Rest}`
  ? Template extends `${infer Segment}/${infer Others}`
    ? SegmentMatches<Given, Segment> extends true
      ? Matches<Rest, Others>
      : false
    : false
  : K extends `${infer Start}*`
    ? Template extends `${Start | "{"}${string}`
      ? true
      : false
    : Template extends `${string}/${string}`
      ? false
      : SegmentMatches<K, Template>;

type Matching<Keys, K> = {
  [Template in keyof Keys]: Matches<K, Template> extends true ? Keys[Template] : never;
}[keyof Keys];

type Unchecked = { value: any; input: any; order_by: string; where: string[] };

/** The schema's entries for a key or a pattern. `?${K}` extends `K` only if `K` can begin with any
 * string. Such a key could match any template, so it is not checked. */
type Entry<S, K> = K extends string
  ? `?${K}` extends K
    ? Unchecked
    : Matching<Part<S, "keys">, K>
  : never;

type Unmatched<S, K> = K extends string ? ([Entry<S, K>] extends [never] ? K : never) : never;

/** `Given` if `K` matches a template, and else a sentence that the compiler shows in its error. */
export type Known<S, K, Given = K> = [Unmatched<S, K>] extends [never]
  ? Given
  : `No template of the rules matches ${NoInfer<Unmatched<S, K>>}`;

export type KnownKey<S, K> = [Extract<K, `${string}*`>] extends [never]
  ? Known<S, K>
  : "This call takes a key, not a pattern";
type KnownPrefix<S, Prefix extends string> = Known<S, `${Prefix}${string}`, Prefix>;

/** A value as it is read, with the fields that the node writes. */
export type StoredValue<S, K> = Part<Entry<S, K>, "value">;
/** A value as it is written or published. */
export type InputValue<S, K> = Part<Entry<S, K>, "input">;
/** The values that a write accepts. Read-only arrays and objects are allowed, because a write
 * copies its value. */
type Accepted<S, K> = DeepReadonly<InputValue<S, K>>;
type DeepReadonly<T> = T extends object ? { readonly [Name in keyof T]: DeepReadonly<T[Name]> } : T;
type CounterKey<S, K> = [
  Extract<InputValue<S, K>, number> | Extract<number, InputValue<S, K>>,
] extends [never]
  ? "This call takes a key that holds a number"
  : KnownKey<S, K>;

/** The type of a merge patch for `T`. An array must be given in full, because a merge replaces it.
 * Only optional fields may be null, which removes them. */
type StrictPatch<T> = T extends readonly unknown[]
  ? T
  : T extends object
    ? { [Name in keyof T]?: StrictPatch<T[Name]> | ({} extends Pick<T, Name> ? null : never) }
    : T;

/** The values by which the field at a dotted path can be filtered. */
type FieldAt<T, Path> = unknown extends T
  ? Bound
  : Path extends "."
    ? Extract<T, Bound> | (undefined extends T ? null : never)
    : Path extends `${infer Name}.${infer Rest}`
      ? FieldAt<FieldOf<T, Name>, Rest>
      : Path extends `${infer Name}[]`
        ? FieldAt<ElementOf<Name extends "" ? T : FieldOf<T, Name>>, ".">
        : FieldAt<FieldOf<T, Path>, ".">;
type ElementOf<T> = unknown extends T ? T : T extends readonly (infer Element)[] ? Element : never;
type FieldOf<T, Name> = T extends unknown ? (Name extends keyof T ? T[Name] : undefined) : never;

/** The type of a query's `where`. `List` is a union of the field lists that the access rules allow.
 * A filter must have all fields of one list, and no other field. */
type Filter<T, List, All = Part<List, number>> = List extends string[]
  ? { [Path in List[number]]: FieldAt<T, Path> } & {
      [Path in Exclude<All, List[number]> & string]?: never;
    }
  : never;

/** The options of a query, with the sort fields and filters that the rules allow. */
export type TypedQuery<S, K> = Omit<Query, "order_by" | "where"> & {
  order_by?: Part<Entry<S, K>, "order_by">;
  where?: Filter<StoredValue<S, K>, Part<Entry<S, K>, "where">>;
};

/** The result of a watch: a Map if `K` is a pattern, and otherwise the key's value or `Missing`. */
export type WatchedValue<S, K, Missing = undefined> = K extends `${string}*`
  ? Map<string, StoredValue<S, K>>
  : StoredValue<S, K> | Missing;

type TypedOperation<S, K> = Omit<Options, "signal"> & { key: KnownKey<S, K> } & (
    | { op?: "set"; value: Accepted<S, K> }
    | { op: "merge"; value: KeyPatch<S, K> }
    | { op: "increment"; key: CounterKey<S, K>; by?: number }
    | { op: "remove" | "check" }
  );

/** `K`, if the values of such keys have a file. */
export type FileKey<S, K> = "file" extends keyof StoredValue<S, K> ? KnownKey<S, K> : never;
/** A merge patch for the key `K`, which may also remove, rename or move a file. */
type KeyPatch<S, K> = "file" extends keyof StoredValue<S, K>
  ? StrictPatch<Accepted<S, K>> &
      ("file" extends keyof Accepted<S, K>
        ? unknown
        : { file?: { id?: string; name?: string } | null })
  : StrictPatch<Accepted<S, K>>;

type Abortable = Pick<Options, "signal">;
type Signature<S, Name> = Part<Part<S, "functions" | "queries">, Name>;
/** The names of the transaction functions. */
export type TransactionName<S> = keyof Part<S, "functions">;
/** The names of the query functions. A schema without any has no `queries`. */
export type QueryName<S> = S extends { queries: infer Queries } ? keyof Queries : never;
/** The names of the query functions and the transaction functions. */
export type FunctionName<S> = QueryName<S> | TransactionName<S>;
export type FunctionArguments<S, Name> = Part<Signature<S, Name>, "args">;
export type FunctionResult<S, Name> = Part<Signature<S, Name>, "returns">;
/** The names of the query functions that return a page of results. */
export type PagedName<S, Name = QueryName<S>> = Name extends string
  ? FunctionResult<S, Name> extends { items: unknown[]; ids: string[]; end: string }
    ? Name
    : never
  : never;
export type PagedArguments<S, Name> = Omit<FunctionArguments<S, Name>, "page">;
export type PagedItem<S, Name> = ElementOf<Part<FunctionResult<S, Name>, "items">>;
/** The last parameters of a call. `args` may be omitted if the function requires no argument. */
export type CallParameters<Args, CallOptions = Abortable> = {} extends Args
  ? [args?: Args, options?: CallOptions]
  : [args: Args, options?: CallOptions];

/** The methods of `Database` that a schema restricts. `Database` describes them in full. */
interface TypedMethods<S> {
  /** The value of a key on the node; undefined if there is none. */
  get<K extends string>(
    key: KnownKey<S, K>,
    options?: Abortable,
  ): Promise<StoredValue<S, K> | undefined>;
  /** When a key expires, in milliseconds since 1970; undefined if it has no TTL or is missing. */
  expiresAt<K extends string>(
    key: KnownKey<S, K>,
    options?: Abortable,
  ): Promise<number | undefined>;
  /** Run a query once. If `limit` leaves entries out, pass `next` as `after` to get them. */
  query<K extends string>(
    pattern: Known<S, K>,
    options?: Omit<TypedQuery<S, K>, "last"> & Abortable,
  ): Promise<{
    entries: Map<string, StoredValue<S, K>>;
    prefixes: Map<string, number>;
    next?: string;
  }>;
  /** The number of keys that match a query. */
  count<K extends string>(
    pattern: Known<S, K>,
    options?: Pick<TypedQuery<S, K>, "where" | "order_by" | "from" | "to" | "equal"> & Abortable,
  ): Promise<number>;
  /** Set a key; returns its version. */
  set<K extends string>(
    key: KnownKey<S, K>,
    value: Accepted<S, K>,
    options?: WriteOptions,
  ): Promise<string>;
  /** Merge fields into the object stored at a key, and keep its other fields; returns the key's new
   * version. */
  merge<K extends string>(
    key: KnownKey<S, K>,
    value: KeyPatch<S, K>,
    options?: WriteOptions,
  ): Promise<string>;
  /** Upload a file, and merge `value` into its key; returns the key's version. */
  upload<K extends string>(
    key: FileKey<S, K>,
    file: Blob,
    options?: Omit<UploadOptions, "value"> & { value?: StrictPatch<Accepted<S, K>> },
  ): Promise<string>;
  /** A URL of a key's file, which works for one to two hours. */
  fileUrl<K extends string>(key: FileKey<S, K>, options?: Abortable): Promise<string>;
  /** Add to a whole number; returns the sum. */
  increment<K extends string>(
    key: CounterKey<S, K>,
    by?: number,
    options?: Options,
  ): Promise<number>;
  /** Remove a key. */
  remove<K extends string>(
    key: KnownKey<S, K>,
    options?: Parameters<Database["remove"]>[1],
  ): Promise<void>;
  /** Remove all keys of a pattern, in transactions of 1,000 keys. */
  removeMatching<K extends string>(
    pattern: Known<S, K>,
    options?: Abortable,
  ): ReturnType<Database["removeMatching"]>;
  /** Apply several operations atomically; returns the sums of the increments. */
  transaction<const Keys extends readonly string[]>(
    operations: { [Index in keyof Keys]: TypedOperation<S, Keys[Index]> },
    options?: Abortable,
  ): ReturnType<Database["transaction"]>;
  /** Run the command of a plugin. Commands are not in the schema. */
  call<Name extends string>(
    name: Exclude<Name, FunctionName<S>>,
    key: string,
    value?: any,
    options?: Abortable,
  ): Promise<any>;
  /** Run a function of the application, once and in order with the writes; returns its result. */
  call<Name extends TransactionName<S>>(
    name: Name,
    ...rest: CallParameters<FunctionArguments<S, Name>>
  ): Promise<FunctionResult<S, Name>>;
  /** Run a query function once; returns its result. */
  readCall<Name extends QueryName<S>>(
    name: Name,
    ...rest: CallParameters<FunctionArguments<S, Name>>
  ): Promise<FunctionResult<S, Name>>;
  /** Watch the result of a query function; returns a function that ends the watch. */
  watchCall<Name extends QueryName<S>>(
    name: Name,
    args: FunctionArguments<S, Name>,
    callback: OnResult<FunctionResult<S, Name>>,
    onError?: OnCallError,
  ): () => void;
  /** Page through a query function; returns a function that ends the watch. */
  watchPages<Name extends PagedName<S>>(
    name: Name,
    args: PagedArguments<S, Name>,
    options: PagingOptions,
    callback: (list: PagedList<PagedItem<S, Name>>) => void,
    onError?: OnCallError,
  ): () => void;
  /** Change a value with compare-and-set: `change` is called again after a concurrent write. */
  update<K extends string, const Result extends Updated<Accepted<S, K>>>(
    key: KnownKey<S, K>,
    change: (value: StoredValue<S, K> | undefined) => Result | Promise<Result>,
    options?: Parameters<Database["update"]>[2],
  ): Promise<InputValue<S, K> | undefined>;
  /** Add a value under a new key that begins with a prefix; returns the key. */
  add<Prefix extends string>(
    prefix: KnownPrefix<S, Prefix>,
    value: Accepted<S, `${Prefix}${string}`>,
    options?: Options,
  ): Promise<`${Prefix}${string}`>;
  /** A new key that begins with a prefix, as `add` would make it. */
  newKey<Prefix extends string>(prefix: KnownPrefix<S, Prefix>): `${Prefix}${string}`;
  /** Send a value to the clients that listen to a key now. It is not stored. */
  publish<K extends string>(
    key: KnownKey<S, K>,
    value: Accepted<S, K>,
    options?: Abortable & { throttle?: boolean },
  ): Promise<void>;
  /** Watch the number of keys that match a query; returns a function that ends the watch. */
  watch<K extends string>(
    pattern: Known<S, K>,
    query: TypedQuery<S, K> & { count: true },
    callback: WatchCallback<number>,
    onError?: OnError,
  ): () => void;
  /** Watch a key, or all keys of a pattern; returns a function that ends the watch. */
  watch<K extends string>(
    pattern: Known<S, K>,
    callback: WatchCallback<WatchedValue<S, K>>,
    onError?: OnError,
  ): () => void;
  /** Watch a query; returns a function that ends the watch. */
  watch<K extends string>(
    pattern: Known<S, K>,
    query: TypedQuery<S, K>,
    callback: WatchCallback<Map<string, StoredValue<S, K>>>,
    onError?: OnError,
  ): () => void;
  /** Receive the messages of a key or a pattern; returns a function that unsubscribes. */
  listen<K extends string>(
    pattern: Known<S, K>,
    callback: (key: string, value: InputValue<S, K>, from: string) => void,
    onError?: OnError,
  ): () => void;
}

/** A database with or without a schema. */
export type AnyDatabase = Omit<Database, keyof TypedMethods<unknown>>;

/** Lets the bindings, such as the React hooks, infer the schema type from a database. */
export interface HasSchema<S> {
  /** This property exists only for the compiler. */
  readonly "~schema": S;
}

export interface Typed<S> extends AnyDatabase, HasSchema<S>, TypedMethods<S> {}

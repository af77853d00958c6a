// Hooks for React. types/react.d.ts documents them, and docs/guide/react.md shows their use.

// Importing a hook by name would fail with an old React, before the check below.
import * as React from "react";
import { copyOfData, shareInherited, shareUnchanged } from "./structural-sharing.js";
import { addListener, keepSubscribed, watchFileUrl } from "./watching.js";
import { invalid, isAboutRights } from "../errors.js";
import { checked, cloneOf, copyOf } from "../values.js";

/** @import { Subscribe } from "./watching.js" */
/** @import { Database, PagedList } from "../types/nuntwist.js" */
/** @typedef {import("../types/react.js").Watched<unknown>} Watched */
/**
 * What a hook remembers of its earlier watches.
 * @typedef {object} History
 * @property {number} unseen How many watches have had a result since one was last rendered.
 * @property {Record<string, unknown>} [args] The arguments of the last of those watches.
 * @property {{session: string | undefined, result: Watched}} [shown] The last rendered result.
 */

/**
 * What distinguishes the hooks.
 * @typedef {object} HookOptions
 * @property {boolean} [keepPreviousData]
 * @property {(previous: any, next: any) => any} [share] Keeps the unchanged parts of `data`.
 * @property {boolean} [isPrivate] Whether the result belongs to one hook, as loaded pages do.
 */
/**
 * The mounted hooks that have the same arguments.
 * @typedef {object} Group
 * @property {number} size
 * @property {{session?: string, result: Watched}} [latest] The latest result of any of them.
 * @property {boolean} [isAwaited] Whether another such hook was rendered, and is not mounted yet.
 */

const { useEffect, useLayoutEffect, useMemo, useRef, useState, useSyncExternalStore } = React;
// The version number proves nothing, because Preact has this hook and may still report 17.
if (!useSyncExternalStore) {
  throw new Error(`nuntwist/react needs React 18 or later, not ${React.version}`);
}

/** The groups of each database, by their arguments. @type {WeakMap<Database, Map<string, Group>>} */
const groups = new WeakMap();

/** If this many consecutive watches get a result that is never rendered, the hook reports that its
 * arguments change in every render. */
const MAX_UNSEEN = 5;

/** @type {Omit<Watched, "retry">} */
const EMPTY = {
  data: undefined,
  prefixes: undefined,
  pending: new Set(),
  fromCache: false,
  truncated: false,
  error: undefined,
  loading: false,
};

/** The kind of effect that runs before the browser draws a page that `Activity` reveals. React 18
 * warns of layout effects on a server, and needs none, because it has no `Activity`. */
const useEffectBeforePaint = parseInt(React.version) >= 19 ? useLayoutEffect : useEffect;

/** Serialise an option for comparison. Values that the client treats differently get different
 * texts.
 * @param {any} value */
const textOf = (value) => {
  const plain = value?.toJSON?.() ?? value;
  // `String` throws for an object without a prototype.
  const text = Object(plain) === plain ? Object.prototype.toString.call(plain) : String(plain);
  return `${typeof plain} ${text}`;
};

/** Serialise a `where` filter for comparison, ignoring the order of its fields.
 * @param {any} where */
const filterTextOf = (where) => {
  const fields = Object.entries(where ?? {}).map(([path, value]) => [path, textOf(value)]);
  return textOf(where) + JSON.stringify(fields.sort());
};

/**
 * Serialise each option, so that options can be compared between renders. An undefined option is
 * left out, except for `where`, `from`, `to` and `equal`: the client refuses those if they are
 * undefined.
 * @param {Record<string, any> | string} options
 */
const textsOf = (options) =>
  Object.entries(options)
    .filter(([name, value]) => value !== undefined || /^(where|from|to|equal)$/.test(name))
    .map(([name, value]) => [name, name === "where" ? filterTextOf(value) : textOf(value)])
    .sort();

/** Serialise each argument of a query function, so that they can be compared between renders.
 * @param {any} args */
function argumentTextsOf(args) {
  try {
    const fields = Object.entries(copyOf(checked({ args }).args));
    return fields.map(([name, value]) => [`args.${name}`, JSON.stringify(value)]).sort();
  } catch (error) {
    // `watchCall` throws the same error, which the hook then returns.
    return [["args", String(error)]];
  }
}

/**
 * Return an error if the hook's arguments change in every render, and otherwise undefined. Each
 * result would then cause a render that starts a new watch, so the hook would never finish loading.
 * @param {History} history @param {Record<string, unknown>} args
 */
function instabilityOf({ unseen, args: before = {} }, args) {
  if (unseen < MAX_UNSEEN) return undefined;
  const name = Object.keys({ ...before, ...args }).find(
    (argument) => before[argument] !== args[argument],
  );
  return invalid(name ?? "options", "changes in every render: keep it in useState or useMemo");
}

/** Add a hook to its group; `leave` removes it. @param {Database} db @param {string} name */
function joinGroup(db, name) {
  const byName = groups.get(db) ?? new Map();
  /** @type {Group} */
  const group = byName.get(name) ?? { size: 0 };
  groups.set(db, byName.set(name, group));
  group.size++;
  group.isAwaited = false;
  function leave() {
    group.size--;
    if (!group.size) byName.delete(name);
  }
  return { group, leave };
}

/**
 * Make the store of one watch, in the form that `useSyncExternalStore` takes. The watch begins
 * only when React subscribes, so a render that React discards or runs on a server costs nothing.
 * Until then, the store has the result of an equal hook, such as that of the previous route.
 * @param {Database | null | undefined} db
 * @param {Subscribe | undefined} start undefined to watch nothing
 * @param {string[][]} texts the name and the text of each argument @param {History} history
 * @param {HookOptions} options
 */
function watchStore(db, start, texts, history, { share = shareInherited(), isPrivate }) {
  const isSkipped = !start;
  const args = { db, ...Object.fromEntries(texts) };
  const instability = isSkipped ? undefined : instabilityOf(history, args);
  /** @type {ReturnType<typeof keepSubscribed> | undefined} */
  let watch;
  const groupName = isSkipped || isPrivate || instability ? undefined : JSON.stringify(texts);
  /** @type {ReturnType<typeof joinGroup> | undefined} */
  let membership;
  /** The result of an equal hook from which `current` was made. @type {Watched | undefined} */
  let inherited;
  let notify = () => {};
  let isSubscribed = false;
  let hasResult = false;
  /** The `db.id` to which the hook's own result belongs. @type {string | undefined} */
  let session;

  /** @param {Partial<Watched>} result */
  function show(result) {
    if (!result.loading && !hasResult) {
      hasResult = true;
      Object.assign(history, { unseen: history.unseen + 1, args });
    }
    current = { ...EMPTY, ...result, retry };
    session = db?.id;
    if (membership) membership.group.latest = { session, result: current };
    notify();
  }

  /** Return the result. Before the watch begins, take it from the group, and tell the group to keep
   * its subscription for this hook. */
  function read() {
    if (!db || watch) return current;
    // The user has changed while `Activity` was hiding the component.
    if (session && session !== db.id) current = initial;
    if (!groupName || membership || hasResult) return current;
    const group = groups.get(db)?.get(groupName);
    if (group) group.isAwaited = true;
    const latest = group?.latest;
    const result = latest?.session === db.id ? latest?.result : undefined;
    if (result !== inherited) current = inherit(result);
    inherited = result;
    return current;
  }

  /** @param {Watched | undefined} result of another hook @returns {Watched} */
  function inherit(result) {
    const hasData = result && !result.loading && !result.error;
    return hasData ? { ...result, data: copyOfData(result.data), retry } : initial;
  }

  function begin() {
    if (!db || !start) return;
    // The group may have a newer result than at the render, or the user may have changed.
    current = read();
    if (groupName) membership = joinGroup(db, groupName);
    watch = keepSubscribed(db, start, {
      onResult: (data, _changed, prefixes, metadata) =>
        show({ data: share(current.data, data), prefixes, ...metadata }),
      onError: (error) => show({ error }),
      onOtherUser: () => show({ loading: true }),
    });
  }

  function retry() {
    if (!current.error || !isSubscribed) return;
    history.unseen = 0;
    show({ loading: true });
    if (watch) watch.retry();
    else begin();
  }

  /** @param {() => void} onChange */
  function subscribe(onChange) {
    notify = onChange;
    isSubscribed = true;
    let isMounting = !watch;
    queueMicrotask(() => {
      isMounting = false;
    });
    if (!instability && !watch) begin();
    return () => {
      isSubscribed = false;
      notify = () => {};
      // StrictMode subscribes again at once. A second watch would count against a function's rate.
      // An equal hook also subscribes at once if this commit mounts it, and takes over.
      if (isMounting || membership?.group.isAwaited) queueMicrotask(endIfUnused);
      else endIfUnused();
    };
  }

  function endIfUnused() {
    if (isSubscribed) return;
    watch?.end();
    watch = undefined;
    membership?.leave();
    membership = undefined;
  }

  /** @type {Watched} */
  const initial = { ...EMPTY, error: instability, loading: !isSkipped && !instability, retry };
  let current = initial;
  return { subscribe, instability, read, readOnServer: () => initial };
}

/**
 * @param {Database | null | undefined} db
 * @param {string | null | undefined} pattern
 * @param {Record<string, any> | null} [options]
 * @returns {Watched}
 */
export function useWatch(db, pattern, options) {
  const { keepPreviousData, ...rest } = options ?? {};
  // Options that are not an object are passed on as text, which the client refuses.
  const query = typeof (options ?? {}) === "object" ? rest : String(options);
  const texts = [["pattern", textOf(pattern)], ...textsOf(query)];
  /** @type {Subscribe | undefined} */
  const start =
    pattern == null
      ? undefined
      : (db, onResult, onError) => db.watch(pattern, /** @type {any} */ (query), onResult, onError);
  const result = useResult(db, start, texts, { keepPreviousData });
  useWarning("useWatch", pattern, result.error);
  return result;
}

/**
 * @param {Database | null | undefined} db
 * @param {string | null | undefined} name
 * @param {object | null} [args]
 * @param {{keepPreviousData?: boolean} | null} [options]
 */
export function useCall(db, name, args = {}, options) {
  const { keepPreviousData, ...unknown } = options ?? {};
  const texts = [["name", textOf(name)], ...argumentTextsOf(args), ...textsOf(unknown)];
  /** @type {Subscribe | undefined} */
  let start;
  if (name != null && args !== null) {
    start = (db, /** @type {Function} */ onResult, onError) => {
      checked({}, options, "keepPreviousData");
      return db.watchCall(
        name,
        args,
        (value, metadata) => onResult(value, undefined, undefined, metadata),
        onError,
      );
    };
  }
  const result = useResult(db, start, texts, { keepPreviousData, share: shareUnchanged });
  useWarning("useCall", name, result.error);
  return result;
}

/**
 * @param {Database | null | undefined} db
 * @param {string | null | undefined} name
 * @param {object | null} [args]
 * @param {{size?: number} | null} [options]
 */
export function usePages(db, name, args = {}, options) {
  const texts = [["name", textOf(name)], ...argumentTextsOf(args), ...textsOf(options ?? {})];
  /** @type {Subscribe | undefined} */
  let start;
  if (name != null && args !== null) {
    start = (db, /** @type {Function} */ onResult, onError) =>
      db.watchPages(
        name,
        args,
        options ?? {},
        // Only a refusal of access replaces the list, and is retried like that of any other hook.
        (list) => (list.error && isAboutRights(list.error)) || onResult(list),
        (error) => isAboutRights(error) && onError(error),
      );
  }
  const { data, error, retry } = useResult(db, start, texts, {
    share: shareItems,
    isPrivate: true,
  });
  const list = /** @type {PagedList<unknown> | undefined} */ (data);
  useWarning("usePages", name, error ?? list?.error);
  return useMemo(() => {
    const status = error ? "failed" : "loading";
    return list ?? { items: [], status, error, fromCache: false, loadMore: retry };
  }, [list, error, retry]);
}

/** Keep the unchanged items of a list. They are copied first, because the client passes the items
 * of an unchanged page again, and a component may have modified them.
 * @param {PagedList<unknown> | undefined} previous @param {PagedList<unknown>} next */
function shareItems(previous, next) {
  return { ...next, items: shareUnchanged(previous?.items, cloneOf(next.items)) };
}

/** @param {Database | null | undefined} db @param {string | null | undefined} key */
export function useFileUrl(db, key) {
  /** @type {Subscribe | undefined} */
  const start =
    key == null ? undefined : (db, onResult, onError) => watchFileUrl(db, key, onResult, onError);
  const result = useResult(db, start, [["key", textOf(key)]]);
  useWarning("useFileUrl", key, result.error);
  return result;
}

/**
 * Write a hook's error to the console, because a page that reads only `data` would seem to load
 * for ever. A render or a retry with the same error does not repeat the warning.
 * @param {string} hook @param {unknown} subject the key, the pattern or the name of the function
 * @param {Error | undefined} error
 */
function useWarning(hook, subject, error) {
  const lastWarningRef = useRef("");
  useEffect(() => {
    if (!error) return;
    const call = typeof subject === "string" ? `${hook}("${subject}")` : hook;
    const warning = `nuntwist: ${call} failed: ${error.message}`;
    if (warning !== lastWarningRef.current) console.warn(warning);
    lastWarningRef.current = warning;
  }, [hook, subject, error]);
}

/**
 * Return the current result of a watch, which begins again when `db` or `texts` changes.
 * @param {Database | null | undefined} db @param {Subscribe | undefined} start
 * @param {string[][]} texts @param {HookOptions} [options]
 * @returns {Watched}
 */
function useResult(db, start, texts, options = {}) {
  const [history] = useState(() => /** @type {History} */ ({ unseen: 0 }));
  // An inline object is new in each render, so the arguments are compared by their content.
  const content = JSON.stringify([!start, texts]);
  // Make a new store when the arguments change, so that the old watch's data is never returned.
  // oxlint-disable-next-line react/exhaustive-deps
  const store = useMemo(() => watchStore(db, start, texts, history, options), [db, content]);
  const result = useSyncExternalStore(store.subscribe, store.read, store.readOnServer);
  // `db.id` changes with the database and the user. It keeps `keepPreviousData` from showing the
  // data of one database or user to another.
  const session = db?.id;
  useRecheck(session, () => db?.id);
  useEffect(() => {
    if (result.loading || (result.error && result.error === store.instability)) return;
    Object.assign(history, { unseen: 0, shown: { session, result } });
    // `session` is deliberately not a dependency: when the user changes, this effect must not
    // record the old result as the new user's.
    // oxlint-disable-next-line react/exhaustive-deps
  }, [result]);
  const { shown } = history;
  const showsPrevious = options.keepPreviousData && result.loading && shown?.session === session;
  const previous = showsPrevious ? shown?.result : undefined;
  return useMemo(
    () =>
      previous ? { ...previous, error: undefined, loading: true, retry: result.retry } : result,
    [previous, result],
  );
}

/**
 * Render again if a rendered value is outdated. A component that `Activity` hides has no
 * subscriptions. React reveals it as it was, and may draw a frame before it subscribes again.
 * @template Value @param {Value} rendered @param {() => Value} read
 */
function useRecheck(rendered, read) {
  const [, renderAgain] = useState({});
  useEffectBeforePaint(() => {
    if (read() !== rendered) renderAgain({});
  });
}

/** Call `useSyncExternalStore`, and keep its value current when `Activity` reveals the component.
 * @type {typeof useSyncExternalStore} */
function useCurrent(subscribe, read, readOnServer) {
  const value = useSyncExternalStore(subscribe, read, readOnServer);
  useRecheck(value, read);
  return value;
}

/** @param {Database | null | undefined} db @param {"status" | "problem" | "user"} event */
function useSubscribe(db, event) {
  return useMemo(
    () => (/** @type {() => void} */ notify) => (db ? addListener(db, event, notify) : () => {}),
    [db, event],
  );
}

/** @param {Database | null | undefined} db */
export function useStatus(db) {
  return useCurrent(
    useSubscribe(db, "status"),
    () => db?.status ?? "connecting",
    () => "connecting",
  );
}

/** @param {Database | null | undefined} db */
export function useProblem(db) {
  return useCurrent(
    useSubscribe(db, "problem"),
    () => db?.problem,
    () => undefined,
  );
}

/** @type {string[]} */
const NO_ROLES = [];

/** @param {Database | null | undefined} db */
export function useUser(db) {
  const subscribe = useSubscribe(db, "user");
  const user = useCurrent(
    subscribe,
    () => db?.user,
    () => undefined,
  );
  const roles = useCurrent(
    subscribe,
    () => db?.roles ?? NO_ROLES,
    () => NO_ROLES,
  );
  return { user, roles };
}

/** @type {import("../types/accounts.js").AccountState} */
const ACCOUNT_ON_SERVER = { status: "loading", email: null, name: null, picture: null };

/** @param {Pick<import("../types/accounts.js").Accounts, "state" | "subscribe">} accounts */
export function useAccount(accounts) {
  return useCurrent(
    accounts.subscribe,
    () => accounts.state,
    () => ACCOUNT_ON_SERVER,
  );
}

// Pages through a query, and keeps the shown results current.

import { isCancelled } from "../ui/ui.js";

/** @import { Database, Query } from "../../nuntwist.js" */
/** The shown results. `changed` is empty in the first update. `more` says whether keys follow.
 * @typedef {{entries: Map<string, any>, prefixes: Map<string, number>, changed: Set<string>,
 *   more: boolean}} Page */

/** Fetch only the first response to a query, where `db.query` would continue up to its limit.
 * @param {Database} db @param {Query & {pattern: string}} query @param {AbortSignal} signal */
export async function firstResponse(db, query, signal) {
  for (;;) {
    try {
      return await db.request("get", { ...query, after: query.after ?? undefined }, { signal });
    } catch (/** @type {any} */ error) {
      // The connection was lost, and a read is safe to repeat.
      if (error.kind !== "outcome_unknown") throw error;
    }
  }
}

/** Watch a page of up to `limit` keys and sub-prefixes.
 *
 * The result of a live query has no size limit in bytes, but the response to `get` has one. So
 * run the query once first, and watch only as many keys as fitted into its response.
 * @param {Database} db @param {string} prefix @param {Query & {limit: number}} query
 * @param {{signal: AbortSignal, onPage: (page: Page) => void, onError: (error: any) => void}} to */
export async function watchPage(db, prefix, query, { signal, onPage, onError }) {
  const pattern = `${prefix}*`;
  let response;
  try {
    response = await firstResponse(db, { ...query, pattern }, signal);
    signal.throwIfAborted();
  } catch (error) {
    if (!isCancelled(error)) onError(error);
    return;
  }
  const fitting = response.entries.length + (response.prefixes?.length ?? 0);
  const isCut = response.next !== undefined && fitting > 0 && fitting < query.limit;
  const limit = isCut ? fitting : query.limit;
  let isFirst = true;
  /** @type {import("../../nuntwist.js").WatchCallback<Map<string, any>>} */
  const onResult = (entries, changed, prefixes) => {
    const more = entries.size + prefixes.size >= limit;
    onPage({ entries, prefixes, changed: isFirst ? new Set() : changed, more });
    isFirst = false;
  };
  signal.addEventListener("abort", db.watch(pattern, { ...query, limit }, onResult, onError));
}

/** The cursor of the results that follow a full `Page`; undefined if there are none.
 * @param {Database} db @param {string} prefix @param {Query} query @param {Page} page */
export async function cursorAfter(db, prefix, query, { entries, prefixes }) {
  return (await db.query(`${prefix}*`, { ...query, limit: entries.size + prefixes.size })).next;
}

/** Make a child controller, which aborts when `signal` does. @param {AbortSignal} signal */
export function within(signal) {
  const inner = new AbortController();
  signal.addEventListener("abort", () => inner.abort(), { signal: inner.signal });
  return inner;
}

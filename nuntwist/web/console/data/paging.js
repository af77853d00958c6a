// One page of a query, kept current.

import { isCancelled } from "../ui/ui.js";

/** @import { Database, Query } from "../../nuntwist.js" */
/** `changed` is empty in the first one. `more` tells whether further keys follow.
 * @typedef {{entries: Map<string, any>, prefixes: Map<string, number>, changed: Set<string>,
 *   more: boolean}} Page */

/** Watch a page of up to `limit` items.
 *
 * The window of a live query has no limit in bytes, but an answer to `query` has. So this asks once
 * first, and watches only as many keys as that answer had room for.
 * @param {Database} db @param {string} prefix @param {Query & {limit: number}} query
 * @param {{signal: AbortSignal, onPage: (page: Page) => void, onError: (error: any) => void}} to */
export async function watchPage(db, prefix, query, { signal, onPage, onError }) {
  const pattern = `${prefix}*`;
  let answer;
  try {
    answer = await db.query(pattern, { ...query, signal });
    signal.throwIfAborted();
  } catch (error) {
    if (!isCancelled(error)) onError(error);
    return;
  }
  const fitting = answer.entries.size + answer.prefixes.size;
  const isCut = answer.next !== undefined && fitting > 0 && fitting < query.limit;
  const limit = isCut ? fitting : query.limit;
  let isFirst = true;
  /** @type {import("../../nuntwist.js").Tell<Map<string, any>>} */
  const tell = (entries, changed, prefixes) => {
    const more = entries.size + prefixes.size >= limit;
    onPage({ entries, prefixes, changed: isFirst ? new Set() : changed, more });
    isFirst = false;
  };
  signal.addEventListener("abort", db.watch(pattern, { ...query, limit }, tell, onError));
}

/** The cursor of the page after one that has `limit` items; undefined if none follows.
 * @param {Database} db @param {string} prefix @param {Query} query @param {Page} page */
export async function cursorAfter(db, prefix, query, { entries, prefixes }) {
  return (await db.query(`${prefix}*`, { ...query, limit: entries.size + prefixes.size })).next;
}

/** Make a controller that is also aborted with a signal. @param {AbortSignal} signal */
export function within(signal) {
  const inner = new AbortController();
  signal.addEventListener("abort", () => inner.abort(), { signal: inner.signal });
  return inner;
}

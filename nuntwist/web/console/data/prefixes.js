// Finds the prefixes of one level of the tree.
//
// A shallow query lists a level's plain keys among its prefixes, so a window may be full of keys
// and have no prefix. A search then skips those keys, and a second window begins where it ends.
// Only the windows are kept current.

import { isCancelled } from "../ui/ui.js";
import { cursorAfter, firstResponse, watchPage } from "./paging.js";

/** @import { Database, Query } from "../../nuntwist.js" */
/** @import { Page } from "./paging.js" */
/** The prefixes that were found, each with its number of keys. If `more` is true, keys follow that
 * were not looked at, and `next` returns their cursor. `isSearching` says that the search runs.
 * `hasGap` says that skipped keys are not watched, so that a new prefix among them is missed.
 * @typedef {{prefixes: Map<string, number>, more: boolean, isSearching: boolean, hasGap: boolean,
 *   next: () => Promise<string | undefined>}} Found */

/** How many keys and prefixes a window has. */
const WINDOW_ITEMS = 100;
/** How many of them the search reads at a time. */
const BATCH_ITEMS = 1_000;
/** The search downloads the values that it skips, so it stops at either of these limits. */
const MAX_SKIPPED_KEYS = 10_000;
const MAX_SKIPPED_CHARACTERS = 2 << 20;

/** Skip plain keys; returns the options of a query that begins where the search has ended.
 * @param {Database} db @param {string} parent @param {string | undefined} after
 * @param {AbortSignal} signal @returns {Promise<Pick<Query, "after" | "from">>} */
async function skipKeys(db, parent, after, signal) {
  let keys = 0;
  let characters = 0;
  while (keys < MAX_SKIPPED_KEYS && characters < MAX_SKIPPED_CHARACTERS) {
    const query = { pattern: `${parent}*`, shallow: true, limit: BATCH_ITEMS, after };
    const { entries, prefixes, more, next } = await firstResponse(db, query, signal);
    if (prefixes.length) return { from: prefixes[0].prefix };
    if (!more) return entries.length ? { from: entries.at(-1).key } : { after };
    keys += entries.length;
    characters += JSON.stringify(entries).length;
    after = next;
  }
  return { after };
}

/** Watch the first prefixes of a level that follow a cursor.
 * @param {Database} db @param {string} parent @param {string | undefined} after
 * @param {{signal: AbortSignal, onFound: (found: Found) => void,
 *   onError: (error: any) => void}} to */
export function watchPrefixes(db, parent, after, { signal, onFound, onError }) {
  /** The windows in the order of their keys. @type {{query: Query, page: Page}[]} */
  const windows = [];
  let hasSearched = false;
  let isSearching = false;
  const report = () => {
    const prefixes = new Map(windows.flatMap(({ page }) => [...page.prefixes]));
    const { query, page } = windows[windows.length - 1];
    if (!prefixes.size && page.more && !hasSearched) search();
    const next = () => cursorAfter(db, parent, query, page);
    const hasGap = windows.length > 1 && windows[0].page.more;
    onFound({ prefixes, more: page.more, isSearching, hasGap, next });
  };
  /** @param {number} place @param {Query} start */
  const watchWindow = (place, start) => {
    const query = { ...start, shallow: true, limit: WINDOW_ITEMS };
    /** @param {Page} page */
    const onPage = (page) => {
      windows[place] = { query, page };
      if (place > 0) isSearching = false;
      report();
    };
    watchPage(db, parent, query, { signal, onPage, onError });
  };
  const search = async () => {
    hasSearched = true;
    isSearching = true;
    try {
      watchWindow(1, await skipKeys(db, parent, after, signal));
    } catch (error) {
      if (isCancelled(error)) return;
      isSearching = false;
      report();
      onError(error);
    }
  };
  watchWindow(0, { after });
}

// A list that consists of the pages of a query function, each with an ordinary subscription.
//
// A new page has only a cursor at its start. When its result names an `end`, the page is subscribed
// again with that as `until`, and the node only confirms the result. A result that ends before `until` splits the page in the same way.
//
// Splits alone would add pages without end. So small neighbours are joined, and trailing pages are
// dropped when the list holds far more than its user has loaded.

import { failure, isAboutRights, safely } from "./errors.js";

/** @import { NuntwistError } from "./errors.js" */
/** @import { OnCallError, PagedList, PagingStatus } from "./nuntwist.js" */
/** @import { CallResult, ErrorData } from "./wire.js" */
/** @import { Watches } from "./watches.js" */
/** `until` is undefined before the first result, and empty at the end of the list. `rows` has the
 * items by id, and `received` numbers the results in their order of arrival. A page is `queued`
 * until its subscription is `requested`, and is then `subscribed` or `refused`. `turn` is its place
 * in that queue. `scanned` is the number of its rows with those that the function has left out; it
 * is known only while the page is current. `latest` has its last result as the node sent it.
 * @typedef {{size: number, after: string, until?: string, rows: Map<string, any>, received: number,
 *   state: "queued" | "requested" | "subscribed" | "refused", turn: number, stop?: () => void,
 *   scanned?: number, fromCache?: boolean, latest: {result?: CallResult},
 *   error?: NuntwistError}} LoadedPage */

/** The largest `size` that a node accepts. */
const MAX_PAGE_SIZE = 100;
/** How many pages one load may add in its search for `size` items. */
const MAX_PAGES_PER_LOAD = 32;
/** A list keeps two pages of items more than was loaded, and at least this many. */
const MIN_SPARE_ITEMS = 30;
/** The most subscriptions that wait for their first result. With two, the next page can load while
 * the previous one is subscribed again. More would only compete for the function's rate. */
const MAX_REQUESTED = 2;

/** The items of some pages, by id. Pages update apart, so a row that has moved can be in two of
 * them. The later result wins.
 * @param {LoadedPage[]} pages */
const mergedRows = (pages) => {
  const merged = new Map();
  const receivedById = new Map();
  for (const { rows, received } of pages) {
    for (const [id, item] of rows) {
      if (receivedById.get(id) > received) continue;
      receivedById.set(id, received);
      merged.delete(id);
      merged.set(id, item);
    }
  }
  return merged;
};

/** The pages of one call of `watchPages`. */
export class Pages {
  #watches;
  #call;
  #callback;
  #onError;
  /** @type {LoadedPage[]} */
  #pages = [];
  #results = 0;
  #turns = 0;
  /** Pages are added while there are fewer than `#minItems` items and `#pageBudget` pages.
   * Writes may later split the list into twice that many pages. */
  #minItems = 0;
  #pageBudget = 0;
  /** A page is dropped if those before it have this many items. */
  #maxItems = 0;
  /** No page is enlarged beyond this size. It is lowered when the run of a page fails. */
  #maxSize = MAX_PAGE_SIZE;
  /** Whether the node has accepted a cursor since the list began. If not, beginning again after an
   * unknown cursor could repeat forever. */
  #hasValidCursor = false;
  /** Ends the wait for the function's rate. @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;

  /** @param {Watches} watches @param {{name: string, args: object, size: number}} call
   * @param {(list: PagedList<any>) => void} callback @param {OnCallError} onError */
  constructor(watches, call, callback, onError) {
    this.#watches = watches;
    this.#call = call;
    this.#callback = callback;
    this.#onError = onError;
    this.#begin();
  }

  /** Forget all pages, and load the first one again. */
  restart() {
    this.stop();
    this.#begin();
    this.#show();
  }

  /** End all subscriptions. */
  stop() {
    this.#watches.lists.delete(this);
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#remove(0);
  }

  /** Stop waiting for the rate. If the connection has ended, the queued pages then fail. */
  skipWait() {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#requestNext();
  }

  /** Request the refused pages again. If there are none, load `size` more items. */
  loadMore = () => {
    const refused = this.#pages.filter(({ state }) => state === "refused");
    const end = this.#pages.at(-1)?.until;
    if (refused.length) refused.forEach((page) => this.#queue(page));
    else if (end && !this.#denial()) this.#load(end);
    else return;
    this.#requestNext();
    this.#show();
  };

  #begin() {
    this.#watches.lists.add(this);
    this.#hasValidCursor = false;
    this.#maxItems = 0;
    this.#load("");
    this.#requestNext();
  }

  /** Begin to load `size` more items, and allow the list to keep them. @param {string} after */
  #load(after) {
    const { size } = this.#call;
    this.#minItems = this.#count() + size;
    this.#keepAtLeast(this.#minItems);
    this.#pageBudget = this.#pages.length + MAX_PAGES_PER_LOAD;
    this.#append(after, size);
  }

  /** @param {number} loaded the number of items that a few new ones must not push out */
  #keepAtLeast(loaded) {
    const spare = Math.max(2 * this.#call.size, MIN_SPARE_ITEMS);
    this.#maxItems = Math.max(this.#maxItems, loaded + spare);
  }

  /** @param {string} after @param {number} size */
  #append(after, size) {
    const turn = this.#turns++;
    const rows = new Map();
    this.#pages.push({ size, after, rows, received: 0, state: "queued", turn, latest: {} });
  }

  /** @param {LoadedPage} page */
  #queue(page, turn = this.#turns++) {
    page.stop?.();
    Object.assign(page, { state: "queued", turn, scanned: undefined });
  }

  /** Subscribe to the next queued pages. They take turns, or a first page that keeps splitting would
   * starve the others. */
  #requestNext() {
    if (this.#timer) return;
    const requested = this.#pages.filter(({ state }) => state === "requested");
    const queued = this.#pages.filter(({ state }) => state === "queued");
    queued.sort((left, right) => left.turn - right.turn);
    for (const page of queued.slice(0, MAX_REQUESTED - requested.length)) this.#request(page);
  }

  /** @param {LoadedPage} page */
  #request(page) {
    const { name, args } = this.#call;
    const { size, after, until } = page;
    page.state = "requested";
    page.stop = this.#watches.watchCall(
      name,
      { ...args, page: { size, after, until } },
      // A withdrawn result is followed by an error or a restart, which decides about the rows.
      (result, { fromCache }) => result === undefined || this.#receive(page, result, fromCache),
      (error, isSubscribed) => this.#fail(page, error, isSubscribed),
      page.latest,
    );
  }

  /** @param {LoadedPage} page
   * @param {{items: any[], ids: string[], end: string, scanned?: number}} result
   * @param {boolean} fromCache */
  #receive(page, result, fromCache) {
    if (!result?.ids || result.ids.length !== result.items?.length || result.end == null) {
      const reason = `${this.#call.name} must return the result of context.paginate unchanged`;
      return this.#fail(page, failure("invalid", reason), true);
    }
    const rows = new Map(result.ids.map((id, index) => [id, result.items[index]]));
    this.#hasValidCursor ||= !fromCache && !!(page.after || page.until);
    page.state = "subscribed";
    page.error = undefined;
    // An enlarged page can bring more items than the load has asked for.
    if (!page.received) this.#keepAtLeast(this.#count() + rows.size);
    if (!fromCache) page.scanned = result.scanned;
    if (!fromCache && result.end !== page.until) {
      this.#queue(page);
      if (page.until !== undefined) this.#split(page, result.end, rows);
      page.until = result.end;
    }
    // A cached result must not replace rows that the node has just sent.
    if (!fromCache || !page.received) {
      this.#results += 1;
      Object.assign(page, { rows, fromCache, received: this.#results });
    }
    this.#joinSmallPages();
    this.#dropTrailingPages();
    this.#continueLoad();
    this.#requestNext();
    this.#show();
  }

  /** Insert a page for the rest of a queued page, which now has only `rows` and ends at `end`.
   * @param {LoadedPage} page @param {string} end @param {Map<string, any>} rows */
  #split(page, end, rows) {
    // The second part keeps showing the old rows until it has a result.
    const others = new Map([...page.rows].filter(([id]) => !rows.has(id)));
    const rest = { ...page, after: end, rows: others, latest: {} };
    // If new rows arrive at the end of a full list, give the last page a fixed end. Otherwise it
    // would be dropped with rows that have just been shown.
    if (!page.until && this.#count() >= this.#maxItems) rest.until = undefined;
    this.#pages.splice(this.#pages.indexOf(page) + 1, 0, rest);
  }

  /** Join neighbours that have at most `size` rows together. Those with hardly any items are
   * joined up to the largest size, except the first page, to which new items usually come. */
  #joinSmallPages() {
    for (let index = this.#pages.length - 1; index > 0; index--) {
      const [page, next] = this.#pages.slice(index - 1, index + 1);
      const scanned = (page.scanned ?? Infinity) + (next.scanned ?? Infinity);
      const isSparse = page.rows.size + next.rows.size < this.#call.size / 2;
      const mayEnlarge = isSparse && page.after && scanned <= this.#maxSize;
      const smallerSize = Math.min(page.size, next.size);
      if (scanned > smallerSize && !mayEnlarge) continue;
      const size = Math.max(smallerSize, scanned);
      const rows = mergedRows([page, next]);
      this.#queue(page);
      // Keep `scanned`, so that the joined page can be joined again before it is subscribed.
      Object.assign(page, { size, scanned, rows, until: next.until, received: this.#results });
      this.#remove(index, 1);
    }
  }

  #dropTrailingPages() {
    // Rows that the function leaves out add pages without items, so the pages have a limit too.
    // It allows for pages that are only half full.
    this.#remove(2 * this.#pageBudget);
    const ids = new Set();
    for (const [index, { rows }] of this.#pages.entries()) {
      if (ids.size >= this.#maxItems) return this.#remove(index);
      for (const id of rows.keys()) ids.add(id);
    }
  }

  /** Add a page if the function has left out so many rows that items are still missing. */
  #continueLoad() {
    const { until, size, rows } = this.#pages[this.#pages.length - 1];
    if (until === undefined || this.#error()) return;
    if (until && this.#count() < this.#minItems && this.#pages.length < this.#pageBudget) {
      const isSparse = rows.size < this.#call.size / 2;
      this.#append(until, Math.min(isSparse ? 2 * size : size, this.#maxSize));
    } else {
      // The load has ended. From now on, only an empty list loads more by itself.
      this.#minItems = 1;
    }
  }

  /** @param {number} start */
  #remove(start, count = Infinity) {
    for (const page of this.#pages.splice(start, count)) page.stop?.();
  }

  /** @param {LoadedPage} page @param {NuntwistError} error @param {boolean} isSubscribed */
  #fail(page, error, isSubscribed) {
    if (!this.#pages.includes(page)) return;
    /** @type {ErrorData} */
    const { reason, retry_after_ms: wait = 0 } = error.data;
    if (reason === "unknown_cursor" && this.#hasValidCursor) return this.restart();
    if (!isSubscribed && wait > 0) {
      this.#queue(page, page.turn);
      this.#timer ??= setTimeout(() => this.skipWait(), wait);
      return;
    }
    const mayShrink = page.size > 1 && page.size >= this.#call.size;
    // A run that exceeds its time limit fails as `internal`.
    const mayBeTooLarge = error.kind === "too_large" || error.kind === "internal";
    // The function itself may refuse a size that the application has not chosen.
    const isEnlarged = page.size > this.#call.size;
    if (isSubscribed && mayShrink && (mayBeTooLarge || isEnlarged)) {
      // With half the size, the node splits a page that has grown at all.
      page.size = Math.floor(page.size / 2);
      this.#maxSize = Math.min(this.#maxSize, page.size);
      this.#queue(page);
      return this.#requestNext();
    }
    page.state = isSubscribed ? "subscribed" : "refused";
    page.error = error;
    page.scanned = undefined;
    page.rows = new Map();
    this.#requestNext();
    this.#show();
    this.#onError(error, isSubscribed);
  }

  #count() {
    return mergedRows(this.#pages).size;
  }

  #error() {
    return this.#pages.find(({ error }) => error)?.error;
  }

  #denial() {
    return this.#pages.find(({ error }) => error && isAboutRights(error))?.error;
  }

  /** @returns {PagingStatus} */
  #status() {
    const last = this.#pages[this.#pages.length - 1];
    if (this.#denial()) return "failed";
    if (last.until !== undefined) return last.until ? "canLoadMore" : "exhausted";
    if (last.error) return "failed";
    return last.after && this.#count() ? "loadingMore" : "loading";
  }

  #show() {
    const denial = this.#denial();
    const list = {
      items: denial ? [] : [...mergedRows(this.#pages).values()],
      status: this.#status(),
      error: denial ?? this.#error(),
      fromCache: this.#pages.some(({ fromCache }) => fromCache),
      loadMore: this.loadMore,
    };
    safely(() => this.#callback(list));
  }
}

// A list that consists of the pages of a query function, each with an ordinary subscription.
//
// A new page has only a cursor at its start. When its result names an `end`, the page is subscribed
// again with that as `until`. A result that ends before `until` splits the page in the same way.

import { failure, isAboutRights, safely } from "./errors.js";

/** @import { NuntwistError } from "./errors.js" */
/** @import { OnCallError, PagedList, PagingStatus } from "./nuntwist.js" */
/** @import { Watches } from "./watches.js" */
/** `until` is undefined before the first result, and empty at the end of the list. `rows` has the
 * items by id, and `received` numbers the results in their order of arrival. A page is `queued`
 * until its subscription is `requested`, and is then `subscribed` or `refused`.
 * @typedef {{size: number, after: string, until?: string, rows: Map<string, any>, received: number,
 *   state: "queued" | "requested" | "subscribed" | "refused", stop?: () => void,
 *   fromCache?: boolean, error?: NuntwistError}} LoadedPage */

/** The pages of one call of `watchPages`. */
export class Pages {
  #watches;
  #call;
  #callback;
  #onError;
  /** @type {LoadedPage[]} */
  #pages = [];
  #results = 0;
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
    for (const page of this.#pages.splice(0)) page.stop?.();
  }

  /** Stop waiting for the rate. If the connection has ended, the queued pages then fail. */
  skipWait() {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#requestNext();
  }

  /** Request the refused pages again. If there are none, load the next page. */
  loadMore = () => {
    const refused = this.#pages.filter(({ state }) => state === "refused");
    const end = this.#pages.at(-1)?.until;
    if (refused.length) refused.forEach((page) => this.#queue(page));
    else if (end && !this.#denial()) this.#append(end);
    else return;
    this.#requestNext();
    this.#show();
  };

  #begin() {
    this.#watches.lists.add(this);
    this.#hasValidCursor = false;
    this.#append("");
    this.#requestNext();
  }

  /** @param {string} after */
  #append(after) {
    const { size } = this.#call;
    this.#pages.push({ size, after, rows: new Map(), received: 0, state: "queued" });
  }

  /** @param {LoadedPage} page */
  #queue(page) {
    page.stop?.();
    page.state = "queued";
  }

  /** Subscribe to one page at a time, so that the pages do not compete for the function's rate. */
  #requestNext() {
    if (this.#timer || this.#pages.some(({ state }) => state === "requested")) return;
    const page = this.#pages.find(({ state }) => state === "queued");
    if (!page) return;
    const { name, args } = this.#call;
    const { size, after, until } = page;
    page.state = "requested";
    page.stop = this.#watches.watchCall(
      name,
      { ...args, page: { size, after, until } },
      // An undefined result is followed by an error or a restart, which decides about the rows.
      (result, { fromCache }) => result !== undefined && this.#receive(page, result, fromCache),
      (error, isSubscribed) => this.#fail(page, error, isSubscribed),
    );
  }

  /** @param {LoadedPage} page @param {{items: any[], ids: string[], end: string}} result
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
    if (!fromCache && result.end !== page.until) {
      this.#queue(page);
      if (page.until !== undefined) {
        // The second part keeps showing the old rows until it has a result.
        const others = new Map([...page.rows].filter(([id]) => !rows.has(id)));
        const rest = { ...page, after: result.end, rows: others };
        this.#pages.splice(this.#pages.indexOf(page) + 1, 0, rest);
      }
      page.until = result.end;
    }
    // A cached result must not replace rows that the node has just sent.
    if (!fromCache || !page.received) {
      this.#results += 1;
      Object.assign(page, { rows, fromCache, received: this.#results });
    }
    this.#requestNext();
    this.#show();
  }

  /** @param {LoadedPage} page @param {NuntwistError} error @param {boolean} isSubscribed */
  #fail(page, error, isSubscribed) {
    if (!this.#pages.includes(page)) return;
    const { reason, retry_after_ms: wait } = error.data;
    if (reason === "unknown_cursor" && this.#hasValidCursor) return this.restart();
    if (!isSubscribed && wait > 0) {
      this.#queue(page);
      this.#timer ??= setTimeout(() => this.skipWait(), wait);
      return;
    }
    const mayShrink = page.size > 1 && page.size === this.#call.size;
    // A run that exceeds its time limit fails as `internal`.
    const mayBeTooLarge = error.kind === "too_large" || error.kind === "internal";
    if (isSubscribed && mayBeTooLarge && mayShrink) {
      // With half the size, the node splits a page that has grown at all.
      page.size = Math.floor(page.size / 2);
      this.#queue(page);
      return this.#requestNext();
    }
    page.state = isSubscribed ? "subscribed" : "refused";
    page.error = error;
    page.rows = new Map();
    this.#requestNext();
    this.#show();
    this.#onError(error, isSubscribed);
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
    return last.after ? "loadingMore" : "loading";
  }

  /** Pages update apart, so a row that has moved can be in two of them. The later result wins. */
  #items() {
    /** @type {Map<string, {item: any, received: number}>} */
    const shown = new Map();
    for (const { rows, received } of this.#pages) {
      for (const [id, item] of rows) {
        if ((shown.get(id)?.received ?? 0) > received) continue;
        shown.delete(id);
        shown.set(id, { item, received });
      }
    }
    return Array.from(shown.values(), ({ item }) => item);
  }

  #show() {
    const denial = this.#denial();
    const list = {
      items: denial ? [] : this.#items(),
      status: this.#status(),
      error: denial ?? this.#pages.find(({ error }) => error)?.error,
      fromCache: this.#pages.some(({ fromCache }) => fromCache),
      loadMore: this.loadMore,
    };
    safely(() => this.#callback(list));
  }
}

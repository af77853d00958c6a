// The Data view: the tree of prefixes, and a live table to page through the keys. Its state is in
// the URL: `prefix`, `where`, `order`, `reverse`, the cursor `after`, and the `key` being edited.

import { fill, h, icon, update } from "../ui/dom.js";
import { Editor } from "./editor.js";
import { exportKeys } from "./export.js";
import { filterOf } from "./filter.js";
import { KeyTable } from "./key-table.js";
import { cursorAfter, watchPage, within } from "./paging.js";
import { removeKeys, removePattern } from "./removal.js";
import { Tree } from "./tree.js";
import { button, counted, empty, explain, heading, input, newId, number } from "../ui/ui.js";

/** @import { Page } from "./paging.js" */
/** @import { Context, View } from "../views.js" */
/** @typedef {{prefix: string, where: string, order: string, reverse: string, after: string}} Place */

const PAGE_KEYS = 50;

class Data {
  #context;
  #tree;
  /** @type {Place} */
  #place = { prefix: "", where: "", order: "", reverse: "", after: "" };
  /** Aborting this controller ends the watches of the keys that the table shows.
   * @type {AbortController | undefined} */
  #life;
  /** @type {Page | undefined} */
  #page;
  /** @type {KeyTable | undefined} */
  #table;
  /** @type {number | undefined} */
  #total;
  /** The result pages visited under the current prefix and sort order, by their cursor. `skipped`
   * is the number of keys before a page, and `back` is the cursor of the previous page.
   * @type {Map<string, {skipped: number, back: string}>} */
  #visited = new Map();
  /** The editor of the key in the URL. @type {Editor | undefined} */
  #editor;
  #prefix = input({ "aria-label": "Prefix", placeholder: "Keys that begin with…" });
  #where = input({
    "aria-label": "Where",
    placeholder: "Where field=value, …",
    class: "filter",
  });
  #fields = h("datalist", { id: newId() });
  #order = input({
    "aria-label": "Order by",
    placeholder: "Order by…",
    list: this.#fields.id,
  });
  #reverse = button("Descending", () => this.#go({ reverse: this.#place.reverse ? "" : "1" }), {
    icon: "sort",
    isRepeatable: true,
    hideLabel: true,
  });
  #body = h("div", { class: "scroll grow", tabindex: 0, role: "group", "aria-label": "Keys" });
  #summary = h("span", { class: "grow muted" });
  #back = button(
    "Previous",
    () => this.#go({ after: this.#visited.get(this.#place.after)?.back ?? "" }),
    { icon: "back", isRepeatable: true },
  );
  #next = button("Next", () => this.#goToNext(), { icon: "forward", isRepeatable: true });
  // These are two buttons, because a client can end the selection by removing its keys.
  #removeSelected = button("", () => removeKeys(this.#context, this.#table?.selected ?? []));
  #removeAll = button("Remove all", () => this.#removeAllKeys(), { icon: "trash" });

  /** @param {Context} context */
  constructor(context) {
    this.#context = context;
    this.#tree = new Tree(context);
    /** @param {Event} event */
    const onsubmit = (event) => {
      event.preventDefault();
      const prefix = this.#prefix.value.trim().replace(/\*$/, "");
      this.#go({ prefix, where: this.#where.value.trim(), order: this.#order.value.trim() });
    };
    const toolbar = h(
      "form",
      { class: "toolbar", onsubmit },
      h("div", { class: "search" }, icon("search"), this.#prefix),
      this.#where,
      this.#order,
      this.#fields,
      this.#reverse,
      h("button", { class: "button" }, "Show"),
    );
    this.#order.addEventListener("focus", () =>
      fill(
        this.#fields,
        this.#table?.fields.map((value) => h("option", { value })),
      ),
    );
    const footer = h(
      "div",
      { class: "footer" },
      this.#summary,
      this.#removeSelected,
      this.#removeAll,
      this.#back,
      this.#next,
    );
    this.#back.classList.add("paging");
    this.#next.classList.add("paging", "trailing");
    this.#removeSelected.classList.add("selection");
    const { session, database, link } = context;
    const hasRules = session.databases.find(({ name }) => name === database)?.has_rules;
    const check = link("access", { check: "values" });
    context.root.classList.add("tall");
    fill(
      context.root,
      heading(
        "Data",
        `The keys of ${context.database}. The table changes as clients write.`,
        hasRules && h("a", { class: "button", href: check }, "Check values"),
        button("Export", () => exportKeys(context, this.#place.prefix, this.#place.where), {
          icon: "download",
        }),
        button("New key", () => this.#add(), { icon: "plus", kind: "primary" }),
      ),
      h(
        "div",
        { class: "browser" },
        this.#tree.element,
        h("div", { class: "card sheet" }, toolbar, this.#body, footer),
      ),
    );
  }

  /** Show what the URL parameters select. @param {URLSearchParams} params */
  update(params) {
    const names = ["prefix", "where", "order", "reverse", "after", "key"];
    const [prefix, where, order, reverse, after, key] = names.map((name) => params.get(name) ?? "");
    const place = { prefix, where, order, reverse, after };
    const differs = JSON.stringify(place) !== JSON.stringify(this.#place);
    if (JSON.stringify({ ...this.#place, after }) !== JSON.stringify(place)) this.#visited.clear();
    this.#place = place;
    if (differs || !this.#life) this.#load();
    this.#editor = key ? this.#edit(key) : undefined;
  }

  /** @param {Partial<Place>} change URL parameters to change; without `after`, go to page 1. */
  #go(change) {
    location.hash = this.#context.link("data", { ...this.#place, after: "", ...change });
  }

  async #goToNext() {
    const page = this.#page;
    const place = this.#place;
    const after = page && (await cursorAfter(this.#context.db, place.prefix, this.#query(), page));
    if (!page || place !== this.#place) return;
    if (!after) {
      this.#next.disabled = true;
      return;
    }
    this.#visited.set(after, { skipped: this.#skipped() + page.entries.size, back: place.after });
    this.#go({ after });
  }

  /** The number of keys before the current result page; NaN if that page was opened directly by
   * URL. */
  #skipped() {
    return this.#place.after ? (this.#visited.get(this.#place.after)?.skipped ?? NaN) : 0;
  }

  #query() {
    const { where, order, reverse, after } = this.#place;
    return {
      where: filterOf(where),
      order_by: order || undefined,
      reverse: !!reverse,
      after: after || undefined,
      limit: PAGE_KEYS,
    };
  }

  async #removeAllKeys() {
    const { prefix, where } = this.#place;
    // Stop the live updates during the removal, because redrawing the table after each transaction
    // would take longer than the removal itself.
    await removePattern(this.#context, prefix, where, () => this.#life?.abort());
    if (this.#life?.signal.aborted && !this.#context.signal.aborted) this.#load();
  }

  #add() {
    new Editor(this.#context, { prefix: this.#place.prefix, onClose: () => {} });
  }

  /** Open the editor for a key, and return it. @param {string} key */
  #edit(key) {
    const { link, signal } = this.#context;
    const onClose = () => {
      if (this.#editor !== editor || signal.aborted) return;
      history.replaceState(null, "", link("data", this.#place));
    };
    /** @type {Editor} */
    const editor = new Editor(this.#context, { key, prefix: "", onClose });
    return editor;
  }

  #load() {
    const { db } = this.#context;
    const { prefix, where, order, reverse } = this.#place;
    this.#life?.abort();
    this.#life = within(this.#context.signal);
    const { signal } = this.#life;
    this.#page = undefined;
    this.#total = undefined;
    this.#prefix.value = prefix;
    this.#where.value = where;
    this.#order.value = order;
    this.#reverse.ariaPressed = String(!!reverse);
    this.#tree.select(prefix);
    this.#body.ariaBusy = "true";
    this.#body.scrollTop = 0;
    const waiting = order || where ? "Sorting… This takes some seconds for many keys." : "Loading…";
    fill(this.#summary, waiting);
    this.#table = undefined;
    this.#removeSelected.hidden = true;
    this.#removeAll.hidden = true;
    /** @param {Page} page */
    const onPage = (page) => {
      this.#page = page;
      this.#body.ariaBusy = null;
      if (!page.entries.size) {
        this.#table = undefined;
        fill(this.#body, this.#nothing());
      } else {
        this.#table ??= this.#newTable();
        this.#table.show(page);
      }
      this.#showFooter();
    };
    /** @param {any} error */
    const onError = (error) => {
      this.#life?.abort();
      this.#body.ariaBusy = null;
      this.#next.disabled = true;
      this.#back.disabled = true;
      this.#removeSelected.hidden = true;
      this.#removeAll.hidden = true;
      const again = button("Try again", () => this.#load());
      fill(this.#body, empty("alert", "These keys cannot be shown", explain(error), again));
      fill(this.#summary);
    };
    /** @param {number} total */
    const onCount = (total) => {
      this.#total = total;
      this.#showFooter();
    };
    try {
      const query = this.#query();
      const count = /** @type {const} */ ({ where: query.where, count: true });
      signal.addEventListener("abort", db.watch(`${prefix}*`, count, onCount, onError));
      watchPage(db, prefix, query, { signal, onPage, onError });
    } catch (error) {
      onError(error);
    }
  }

  #newTable() {
    const { prefix, order, reverse } = this.#place;
    const table = new KeyTable({
      prefix,
      onSelect: () => this.#showFooter(),
      order,
      isReversed: !!reverse,
      hrefOf: (key) => this.#context.link("data", { ...this.#place, key }),
      onOrder: (by) => this.#go({ order: by, reverse: by === order && !reverse ? "1" : "" }),
    });
    const hadFocus = this.#body.contains(document.activeElement);
    fill(this.#body, table.element);
    if (hadFocus) this.#body.focus();
    return table;
  }

  #nothing() {
    const { prefix, where, after } = this.#place;
    if (after) {
      const first = button("Show the first page", () => this.#go({}));
      return empty("table", "No further keys", "There are no keys after this point.", first);
    }
    if (where) {
      const all = button("Remove the filter", () => this.#go({ where: "" }));
      return empty("search", "No such keys", `No value has ${where}`, all);
    }
    const add = button("Add a key", () => this.#add(), { icon: "plus" });
    if (prefix) return empty("search", "No such keys", `No key begins with ${prefix}`, add);
    const connect = h(
      "a",
      { class: "button", href: this.#context.link("connect") },
      "Connect a client",
    );
    return empty(
      "table",
      "No keys yet",
      "Keys appear here as soon as a client writes them.",
      add,
      connect,
    );
  }

  #showFooter() {
    if (!this.#page || this.#total === undefined) return;
    const { entries, more } = this.#page;
    const skipped = this.#skipped();
    const last = skipped + entries.size;
    const range = Number.isNaN(last)
      ? number(entries.size)
      : `${number(skipped + 1)}–${number(last)}`;
    const isAll = !entries.size || entries.size === this.#total;
    fill(this.#summary, !isAll && `${range} of `, counted(this.#total, "key"));
    const selected = this.#table?.selected.length ?? 0;
    // Replace the button's content only if the label changes, because a click is lost if that
    // happens while the mouse button is down.
    update(this.#removeSelected, icon("trash"), `Remove ${number(selected)} selected`);
    this.#removeSelected.hidden = !selected;
    this.#removeAll.hidden = !this.#total;
    this.#back.disabled = !this.#place.after;
    this.#next.disabled = !more || isAll;
  }
}

/** @type {View} */
export const dataView = {
  name: "data",
  title: "Data",
  icon: "table",
  needsDatabase: true,
  show(context) {
    const data = new Data(context);
    data.update(context.params);
    return (/** @type {URLSearchParams} */ params) => data.update(params);
  },
};

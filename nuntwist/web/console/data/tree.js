// The tree of prefixes with their counts. Only the open levels are read.

import { arrange, fill, h, icon } from "../ui/dom.js";
import { within } from "./paging.js";
import { watchPrefixes } from "./prefixes.js";
import { button, explain, number } from "../ui/ui.js";

/** @import { Found } from "./prefixes.js" */
/** @import { Context } from "../views.js" */
/** @typedef {{item: HTMLElement, count: HTMLElement, life: AbortController}} Branch */

const GAP = "There are too many keys to watch, so new prefixes may be missing.";

/** Say why a level shows no prefix. @param {Found} found @param {boolean} isFirstPart */
function absenceOf({ more, isSearching, hasGap }, isFirstPart) {
  if (isSearching) return "Looking for prefixes…";
  if (more) return "No prefixes found so far. More keys follow.";
  if (hasGap) return "No prefixes found.";
  return isFirstPart ? "No prefixes here." : "No further prefixes.";
}

export class Tree {
  element = h("nav", { class: "tree card", "aria-label": "Prefixes" });
  #context;
  #current = "";

  /** @param {Context} context */
  constructor(context) {
    this.#context = context;
    const count = h("span", { class: "count" });
    const all = this.#link("", icon("database"), "All keys", count);
    fill(this.element, h("div", { class: "flush" }, all, this.#level("", context.signal)));
    // Ignore errors: the table of keys gets the same ones, and shows them.
    const stop = context.db.watch(
      "*",
      { count: true },
      (keys) => fill(count, number(keys)),
      () => {},
    );
    context.signal.addEventListener("abort", stop);
  }

  /** Highlight the prefix whose keys the table shows. @param {string} prefix */
  select(prefix) {
    this.#current = prefix;
    for (const link of this.element.querySelectorAll("a")) {
      link.ariaCurrent = link.dataset.prefix === prefix ? "true" : null;
    }
  }

  /** @param {string} prefix @param {Element} symbol @param {string} name @param {Element} count */
  #link(prefix, symbol, name, count) {
    const href = this.#context.link("data", { prefix });
    const current = prefix === this.#current && "true";
    return h(
      "a",
      { href, title: prefix || undefined, "data-prefix": prefix, "aria-current": current },
      symbol,
      h("span", { class: "grow" }, name),
      count,
    );
  }

  /** @param {string} parent @param {string} prefix @param {AbortSignal} signal @returns {Branch} */
  #branch(parent, prefix, signal) {
    const life = within(signal);
    const count = h("span", { class: "count" });
    const below = h("div");
    /** @type {AbortController | undefined} */
    let opened;
    const toggle = () => {
      opened?.abort();
      opened = opened ? undefined : within(life.signal);
      arrow.ariaExpanded = String(!!opened);
      fill(below, opened && this.#level(prefix, opened.signal));
    };
    const arrow = h(
      "button",
      {
        type: "button",
        "aria-label": `Prefixes in ${prefix}`,
        "aria-expanded": "false",
        onclick: toggle,
      },
      icon("forward"),
    );
    const link = this.#link(prefix, icon("folder"), prefix.slice(parent.length, -1) || "/", count);
    const rest = this.#current.startsWith(prefix) ? this.#current.slice(prefix.length) : "";
    if (rest.includes("/")) toggle();
    return { item: h("li", {}, h("div", { class: "branch" }, arrow, link), below), count, life };
  }

  /** @param {string} prefix @param {AbortSignal} signal */
  #level(prefix, signal) {
    const { db } = this.#context;
    const list = h("ul");
    const note = h("p", { class: "hint" });
    /** @type {Map<string, Branch>} */
    const branches = new Map();
    /** @type {Found} */
    let shown;
    /** The cursor at which the shown part of the level begins. @type {string | undefined} */
    let cursor;
    let life = within(signal);
    /** @param {Found} found */
    const onFound = (found) => {
      shown = found;
      for (const [name, branch] of branches) {
        if (!found.prefixes.has(name) && branches.delete(name)) branch.life.abort();
      }
      const items = [...found.prefixes].map(([name, keys]) => {
        const branch = branches.get(name) ?? this.#branch(prefix, name, signal);
        branches.set(name, branch);
        fill(branch.count, number(keys));
        return branch.item;
      });
      arrange(list, items);
      const sentences = [!items.length && absenceOf(found, !cursor), found.hasGap && GAP];
      fill(note, sentences.filter(Boolean).join(" "));
      again.hidden = !found.hasGap;
      further.hidden = !found.more || found.isSearching;
      first.hidden = !cursor;
    };
    /** @param {string} [after] */
    const load = (after) => {
      life.abort();
      life = within(signal);
      cursor = after;
      const onError = (/** @type {any} */ error) => fill(note, explain(error));
      watchPrefixes(db, prefix, after, { signal: life.signal, onFound, onError });
    };
    const next = async () => load(await shown.next());
    const further = button("Look further", next, { kind: "quiet", isRepeatable: true });
    const first = button("First", () => load(), { kind: "quiet" });
    const again = button("Look again", () => load(cursor), { kind: "quiet" });
    again.hidden = true;
    further.hidden = true;
    first.hidden = true;
    load();
    return h("div", { class: "level" }, list, note, first, further, again);
  }
}

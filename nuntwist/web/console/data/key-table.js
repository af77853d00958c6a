// The table of keys. If most values are objects with the same fields, each field gets a column.

import { arrange, fill, h, icon } from "../ui/dom.js";
import { coloured, preview } from "../ui/json.js";

/** @import { Page } from "./paging.js" */

const MAX_COLUMNS = 6;
/** How long a changed row stays marked. */
const MARK_MS = 2_000;

/** @param {any} value */
const isObject = (value) => !!value && typeof value === "object" && !Array.isArray(value);

/** The names of the fields that at least 70% of the values have. @param {any[]} values */
function commonFields(values) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const value of values.filter(isObject)) {
    for (const name of Object.keys(value)) counts.set(name, (counts.get(name) ?? 0) + 1);
  }
  // A name with a dot cannot be given to `order_by`.
  return [...counts]
    .filter(([name, count]) => count >= 0.7 * values.length && /^[^.]{1,60}$/.test(name))
    .slice(0, MAX_COLUMNS)
    .map(([name]) => name);
}

export class KeyTable {
  #head = h("tr");
  #body = h("tbody");
  element = h(
    "table",
    { class: "keys", "aria-label": "Keys" },
    h("thead", {}, this.#head),
    this.#body,
  );
  /** The fields that have a column. @type {string[]} */
  fields = [];
  #options;
  /** @type {Map<string, {row: HTMLTableRowElement, timer?: number}>} */
  #rows = new Map();

  /** @param {{order: string, isReversed: boolean, hrefOf: (key: string) => string,
   *   onOrder: (order: string) => void}} options `order` is the sort field; empty sorts by key. */
  constructor(options) {
    this.#options = options;
    this.#setColumns([]);
  }

  /** @param {string[]} fields */
  #setColumns(fields) {
    const { order, isReversed, onOrder } = this.#options;
    const direction = isReversed ? "descending" : "ascending";
    /** @param {string} label @param {string} by */
    const column = (label, by) =>
      h(
        "th",
        { scope: "col", "aria-sort": by === order && direction },
        h("button", { type: "button", onclick: () => onOrder(by) }, label, icon("forward")),
      );
    const rest = h(
      "th",
      { scope: "col", class: "rest" },
      h("span", { class: "unseen" }, "Other fields"),
    );
    const named = fields.map((name) => column(name, name));
    fill(this.#head, column("Key", ""), fields.length ? [...named, rest] : column("Value", "."));
    this.element.classList.toggle("whole", !fields.length);
    this.fields = fields;
  }

  /** Bring the rows up to date, and mark those that have changed. @param {Page} page */
  show({ entries, changed }) {
    const common = commonFields([...entries.values()]);
    const columnsFit =
      common.length === this.fields.length && common.every((name) => this.fields.includes(name));
    if (!columnsFit) this.#setColumns(common);
    for (const key of this.#rows.keys()) if (!entries.has(key)) this.#rows.delete(key);
    const rows = [...entries].map(([key, value]) => {
      const known = this.#rows.get(key);
      const one = known ?? { row: this.#row(key) };
      const { row } = one;
      this.#rows.set(key, one);
      if (known && columnsFit && !changed.has(key)) return row;
      arrange(row, [row.cells[0], ...this.#cells(value)]);
      if (changed.has(key)) {
        row.classList.add("changed");
        clearTimeout(one.timer);
        one.timer = setTimeout(() => row.classList.remove("changed"), MARK_MS);
      }
      return row;
    });
    arrange(this.#body, rows);
  }

  /** @param {string} key */
  #row(key) {
    const link = h("a", { href: this.#options.hrefOf(key), title: key }, key);
    /** @param {MouseEvent} event */
    const onclick = (event) => {
      if (event.target === link || getSelection()?.toString()) return;
      link.focus();
      link.click();
    };
    return h("tr", { onclick }, h("td", {}, link));
  }

  /** @param {any} value */
  #cells(value) {
    const fields = this.fields;
    const present = isObject(value) ? fields.filter((name) => Object.hasOwn(value, name)) : [];
    if (!present.length) {
      return [h("td", { colspan: fields.length + 1 }, coloured(preview(value)))];
    }
    const others = Object.keys(value).length - present.length;
    return [
      ...fields.map((name) =>
        h(
          "td",
          {},
          present.includes(name)
            ? coloured(preview(value[name]))
            : h("span", { class: "muted" }, "–"),
        ),
      ),
      h("td", { class: "rest muted" }, others > 0 && `+${others}`),
    ];
  }
}

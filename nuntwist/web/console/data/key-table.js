// The table of keys. If most values are objects with the same fields, each field gets a column.

import { arrange, fill, h, icon, update } from "../ui/dom.js";
import { dated, preview } from "../ui/json.js";
import { badge, clipped, counted, size } from "../ui/ui.js";

/** @import { Page } from "./paging.js" */
/** A key with the value that its row showed when it was ticked. The table sets `isOutdated` when
 * the key is written after that, even with the same value.
 * @typedef {{key: string, value: any, isOutdated: boolean}} Tick */
/** @typedef {{key: string, value?: any, row: HTMLTableRowElement, box: HTMLInputElement,
 *   mark: HTMLElement, tick?: Tick, timer?: number}} Row */

const MAX_COLUMNS = 6;
/** How long a changed row stays highlighted. */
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
  // Skip field names that contain a dot. `order_by` would read such a name as a path, so its column
  // could not be sorted.
  return [...counts]
    .filter(([name, count]) => count >= 0.7 * values.length && /^[^.]{1,60}$/.test(name))
    .slice(0, MAX_COLUMNS)
    .map(([name]) => name);
}

/** Make the cell with the size of a value, in bytes of JSON. @param {any} value */
function sizeCell(value) {
  const bytes = new TextEncoder().encode(JSON.stringify(value)).length;
  return h("td", { class: "size muted", title: counted(bytes, "byte") }, size(bytes));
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
  /** @type {Map<string, Row>} */
  #rows = new Map();
  #all = h("input", {
    type: "checkbox",
    "aria-label": "Select all keys of this page",
    onchange: () => {
      for (const { box } of this.#rows.values()) box.checked = this.#all.checked;
      this.#showSelection();
    },
  });

  /** @param {{prefix: string, order: string, isReversed: boolean, hrefOf: (key: string) => string,
   *   onOrder: (order: string) => void, onSelect: () => void}} options `order` is the sort field;
   *   empty sorts by key. */
  constructor(options) {
    this.#options = options;
    this.#setColumns([]);
  }

  /** The ticks of the selected keys. A key that leaves the table is no longer selected. */
  get selected() {
    return [...this.#rows.values()].flatMap(({ tick }) => tick ?? []);
  }

  /** Give each newly checked row a tick, drop those of unchecked rows, and show the result. */
  #showSelection() {
    for (const shown of this.#rows.values()) {
      const { key, value, box, mark } = shown;
      if (box.checked) shown.tick ??= { key, value, isOutdated: false };
      else shown.tick = undefined;
      update(mark, shown.tick?.isOutdated && badge("Changed", "warn"));
    }
    const { length } = this.selected;
    this.#all.checked = length === this.#rows.size;
    this.#all.indeterminate = length > 0 && !this.#all.checked;
    this.#options.onSelect();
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
    const key = column("Key", "");
    key.prepend(h("label", { class: "select" }, this.#all));
    const sizes = h("th", { scope: "col", class: "size" }, "Size");
    fill(this.#head, key, fields.length ? [...named, rest] : column("Value", "."), sizes);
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
      const shown = known ?? this.#row(key);
      const { row } = shown;
      this.#rows.set(key, shown);
      shown.value = value;
      if (shown.tick && changed.has(key)) shown.tick.isOutdated = true;
      if (known && columnsFit && !changed.has(key)) return row;
      arrange(row, [row.cells[0], ...this.#cells(value), sizeCell(value)]);
      if (changed.has(key)) {
        row.classList.add("changed");
        clearTimeout(shown.timer);
        shown.timer = setTimeout(() => row.classList.remove("changed"), MARK_MS);
      }
      return row;
    });
    arrange(this.#body, rows);
    this.#showSelection();
  }

  /** @param {string} key @returns {Row} */
  #row(key) {
    const { prefix, hrefOf } = this.#options;
    // Omit the selected prefix from the displayed key, but only up to its last slash, so that no
    // segment is cut in the middle.
    const name = clipped(key.slice(prefix.lastIndexOf("/") + 1) || key, key);
    const link = h("a", { href: hrefOf(key), "aria-label": key }, name);
    const onchange = () => this.#showSelection();
    const box = h("input", { type: "checkbox", "aria-label": `Select ${key}`, onchange });
    /** @param {MouseEvent} event */
    const onclick = (event) => {
      const target = /** @type {Element} */ (event.target);
      if (target.closest("a, label") || getSelection()?.toString()) return;
      link.focus();
      link.click();
    };
    const mark = h("span", { title: "This key has changed since you ticked it." });
    const named = h("div", { class: "named" }, link, mark);
    const cell = h("td", {}, h("label", { class: "select" }, box), named);
    return { key, row: h("tr", { onclick }, cell), box, mark };
  }

  /** @param {any} value */
  #cells(value) {
    const fields = this.fields;
    const present = isObject(value) ? fields.filter((name) => Object.hasOwn(value, name)) : [];
    if (!present.length) {
      return [h("td", { colspan: fields.length + 1 }, dated(preview(value)))];
    }
    const others = Object.keys(value).filter((name) => !present.includes(name));
    const title =
      others.length > 0 && preview(Object.fromEntries(others.map((name) => [name, value[name]])));
    return [
      ...fields.map((name) =>
        h(
          "td",
          {},
          present.includes(name)
            ? dated(preview(value[name]), name)
            : h("span", { class: "muted" }, "–"),
        ),
      ),
      h("td", { class: "rest muted", title }, others.length > 0 && `+${others.length}`),
    ];
  }
}

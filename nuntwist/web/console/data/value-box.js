// The field in which a value is edited, as JSON or as a string.

import { fill, h, icon, REORDERING } from "../ui/dom.js";
import { coloured, faultOf, indented, isJson, timesIn } from "../ui/json.js";
import { button, newId, size } from "../ui/ui.js";
import { markUnsaved } from "../ui/unsaved.js";

/** Text with more characters than this gets no syntax highlighting, because typing in it would be
 * slow. */
const MAX_COLOURED = 30_000;
/** The maximum number of timestamps in a value that are shown as dates below the field. */
const MAX_TIMES = 4;

export class ValueBox {
  #verdict = h("div", { class: "verdict", id: newId() });
  #times = h("p", { class: "hint" });
  /** The coloured copy of the text, which is seen through the transparent field. */
  #colours = h("pre", { "aria-hidden": "true" });
  #area = h("textarea", {
    id: newId(),
    spellcheck: "false",
    autocapitalize: "off",
    "aria-describedby": this.#verdict.id,
    oninput: () => this.#edit(),
  });
  #type = h(
    "select",
    { "aria-label": "Type", onchange: () => this.#edit() },
    h("option", {}, "JSON"),
    h("option", {}, "String"),
  );
  #frame = h("div", { class: "code" }, h("div", {}, this.#colours, this.#area));
  #format = button("Format", () => this.#indent(), { kind: "quiet" });
  element = h(
    "div",
    // The box keeps its own mark of unsaved text, because `set` ends it.
    { class: "field value", "data-disposable": true },
    h(
      "div",
      { class: "row" },
      h("label", { for: this.#area.id, class: "grow" }, "Value"),
      this.#format,
      this.#type,
    ),
    this.#frame,
    this.#verdict,
    this.#times,
  );

  /** Whether the box has a value, apart from white space. @param {string} json its JSON text */
  has(json) {
    const text = this.#area.value;
    if (this.#type.value === "String") return json[0] === '"' && JSON.parse(json) === text;
    return !faultOf(text) && indented(text) === indented(json);
  }

  /** Show a value. @param {string} json its JSON text */
  set(json) {
    const string = json[0] === '"' ? JSON.parse(json) : undefined;
    // Edit a string with control characters as JSON, where they are escaped. A text area would
    // change a raw carriage return, and hide other control characters.
    // oxlint-disable-next-line no-control-regex
    const isString = string !== undefined && !/[\0-\t\v-\x1f\x7f]/.test(string);
    this.#type.value = isString ? "String" : "JSON";
    this.#area.value = isString ? string : json.length > MAX_COLOURED ? json : indented(json);
    this.#area.setSelectionRange(0, 0);
    markUnsaved(this.#area, false);
    this.#draw();
  }

  /** The JSON text of the value. If it is malformed, this selects the syntax error and throws. */
  get() {
    const text = this.#area.value;
    if (this.#type.value === "String") return JSON.stringify(text);
    const fault = faultOf(text);
    if (!fault) return text.trim();
    this.#area.setSelectionRange(fault.at, fault.at + fault.length);
    this.focus();
    throw new Error("The value is not JSON. Correct it, or choose the type String");
  }

  focus() {
    this.#area.focus();
  }

  #indent() {
    this.#area.value = indented(this.#area.value);
    this.#draw();
  }

  #edit() {
    markUnsaved(this.#area, true);
    this.#draw();
  }

  #draw() {
    const text = this.#area.value;
    const isString = this.#type.value === "String";
    // Do not highlight text with bidirectional control characters. The highlighted copy behind the
    // text area escapes them, so the two would not align.
    const isPlain = isString || text.length > MAX_COLOURED || text.search(REORDERING) >= 0;
    const fault = isString ? undefined : faultOf(text);
    this.#frame.classList.toggle("plain", isPlain);
    this.#format.hidden = isString;
    this.#format.disabled = !!fault;
    this.#area.ariaInvalid = String(!!fault);
    // Without the last line break, a final empty line would have no height.
    fill(this.#colours, isPlain ? [] : [...coloured(text, fault), "\n"]);
    const times = isPlain || fault ? [] : [...timesIn(text).values()].slice(0, MAX_TIMES);
    fill(
      this.#times,
      times.map(({ name, date }) => (name ? `${name}: ${date}` : date)).join(" · "),
    );
    this.#times.hidden = !times.length;
    let tone = "good";
    let words = isString ? "A string" : "Valid JSON";
    if (fault) {
      const lines = text.slice(0, fault.at).split("\n");
      const column = lines[lines.length - 1].length + 1;
      tone = "bad";
      words = `Line ${lines.length}, column ${column}: ${fault.message}.`;
    } else if (isString && (/^\s*[{[]/.test(text) || isJson(text))) {
      tone = "warn";
      words = "This is a string, although it looks like JSON. Check its type.";
    }
    this.#verdict.className = `verdict ${tone}`;
    fill(
      this.#verdict,
      icon(tone === "good" ? "check" : "alert"),
      h("span", { class: "grow" }, words),
      h("span", { class: "muted" }, size(new TextEncoder().encode(text).length)),
    );
  }
}

// The editor of the rules. The node validates them on saving, and its error gives the location.

import { read, requestChange } from "../changes.js";
import { fill, h, update } from "../ui/dom.js";
import { current } from "../ui/outdated.js";
import { moment } from "../ui/time.js";
import { drafts } from "../ui/unsaved.js";
import {
  badge,
  button,
  card,
  confirm,
  counted,
  explain,
  isCancelled,
  newId,
  notice,
  output,
  repeat,
  toast,
} from "../ui/ui.js";

/** @import { Context } from "../views.js" */

const REFRESH_MS = 3_000;
const EXAMPLE = `# For example:

[auth]
anonymous = "2000/hour"

[keys."notes/{id}"]
list = "anyone"
create = "anyone"`;
const TOKEN = /^(\s*\[.*\])|("(?:[^"\\]|\\.)*"|'[^']*')|(#.*)|\b(true|false|\d+)\b/g;
const TOKEN_CLASSES = ["json-number strong", "json-string", "json-name", "json-word"];

const HEADER = { title: "Rules for visitors", text: "What they do not allow is refused." };
const NO_RULES = "This database has no rules, so it has no visitors: each client needs a token.";

/** The names in a dotted key of TOML. @param {string} text */
const namesIn = (text) =>
  [...text.matchAll(/"([^"]*)"|'([^']*)'|[\w-]+/g)].map(
    (match) => match[1] ?? match[2] ?? match[0],
  );

/** Find the line whose TOML key shares the longest prefix with `path`; -1 if none shares any.
 * @param {string[]} lines @param {string[]} path such as `["keys", "notes/{id}", "list"]` */
function lineOf(lines, path) {
  /** @type {string[]} */
  let table = [];
  let best = -1;
  let most = 0;
  lines.forEach((line, at) => {
    const header = line.match(/^\s*\[((?:"[^"]*"|[^\]])+)\]\s*(#.*)?$/)?.[1];
    const setting = line.match(/^((?:"[^"]*"|[^=#"])+)=/)?.[1] ?? "";
    if (header) table = namesIn(header);
    const names = header ? table : [...table, ...namesIn(setting)];
    const differing = path.findIndex((name, place) => name !== names[place]);
    const common = differing < 0 ? path.length : differing;
    if (common > most) {
      best = at;
      most = common;
    }
  });
  return best;
}

/** Find the line and the column of an error, both counted from 0. The line is -1 if the error
 * message gives no location.
 * @param {string[]} lines @param {string} message */
function placeOf(lines, message) {
  const [, line, column] = message.match(/\(at line (\d+), column (\d+)\)$/) ?? [];
  if (line) return [Number(line) - 1, Number(column) - 1];
  if (message.endsWith("(at end of document)")) return [lines.length - 1, Infinity];
  const [place] = message.match(/^(?:\[(?:"[^"]*"|[^\]])+\] ?)?[^:\s]*(?=: )/) ?? [""];
  // An error in a schema goes on with a JSON Pointer, and perhaps a keyword.
  const [, pointer = "", keyword = ""] =
    message.slice(place.length).match(/^: (?:[^/]*?\bat )?(\/.*?)(?:, (\S+)| would )/) ?? [];
  const inSchema = [...pointer.split("/"), keyword].filter(Boolean);
  return [lineOf(lines, [...namesIn(place), ...inSchema]), 0];
}

/** Colour one line of TOML. @param {string} line */
function coloured(line) {
  const parts = [];
  let end = 0;
  for (const found of line.matchAll(TOKEN)) {
    const kind = TOKEN_CLASSES[found.slice(1).findIndex(Boolean)];
    parts.push(line.slice(end, found.index), h("span", { class: kind }, new Text(found[0])));
    end = found.index + found[0].length;
  }
  return h("div", {}, parts, line.slice(end));
}

/** A text area with line numbers and colours. Its own text is transparent, above a coloured copy. */
class Editor {
  area = h("textarea", {
    "aria-label": "Rules",
    spellcheck: "false",
    autocapitalize: "off",
    placeholder: EXAMPLE,
    disabled: true,
    oninput: () => this.paint(),
  });
  #copy = h("div", { class: "mono", "aria-hidden": "true" });
  element = h("div", { class: "toml flush" }, this.#copy, this.area);

  get lines() {
    return this.area.value.split("\n");
  }

  paint() {
    fill(this.#copy, this.lines.map(coloured));
    this.area.ariaInvalid = null;
  }

  /** Highlight the line of an access rule.
   * @param {string[]} path the rule's key template, and optionally one of its settings */
  showRule(...path) {
    this.paint();
    this.point(lineOf(this.lines, ["keys", ...path]), 0, "info");
  }

  /** Mark a line, and put the cursor there.
   * @param {number} line @param {number} column @param {"bad" | "info"} tone */
  point(line, column, tone) {
    const { lines, area } = this;
    const marked = this.#copy.children[line];
    if (!marked) return;
    const before = lines.slice(0, line).reduce((sum, text) => sum + text.length + 1, 0);
    const at = before + Math.min(column, lines[line].length);
    marked.className = `marked ${tone}`;
    area.setSelectionRange(at, at);
    area.focus({ preventScroll: true });
    marked.scrollIntoView({ block: "center" });
  }
}

/** Show how many stored values the saved rules would refuse, and how many exceed `max_bytes`.
 * @param {Context} context */
async function checkValues({ db, signal, link }) {
  const found = await db.request("check_values", {}, { signal });
  const { invalid, oversized } = found;
  const time = h("p", { class: "hint" }, `Checked at ${moment(Date.now() / 1000)}.`);
  if (!invalid && !oversized) return notice("good", "All stored values fit the saved rules.", time);
  /** @param {string} text @param {Record<string, string>} examples */
  const report = (text, examples) => {
    const items = Object.entries(examples).map(([key, why]) =>
      h("li", {}, h("a", { href: link("data", { key }) }, h("code", {}, key)), `: ${why}`),
    );
    return [h("strong", {}, text), h("ul", {}, items)];
  };
  const refused = `The saved rules would refuse ${counted(invalid, "stored value")}.`;
  const parts = invalid ? report(refused, found.examples) : [];
  if (oversized) {
    const tooLong = `The visitors' max_bytes is too low for ${counted(oversized, "stored value")}.`;
    parts.push(...report(tooLong, found.oversized_examples));
  }
  return notice("warn", ...parts, time);
}

/** Ask before overwriting rules that somebody else has saved, and show them.
 * @param {string} newer */
function confirmReplace(newer) {
  const why = `Somebody has ${newer ? "changed" : "removed"} the rules since you opened them.`;
  const details = newer && output("The newer rules", newer);
  return confirm("Replace the newer rules?", why, "Replace", details);
}

function confirmRemove() {
  const why = "Without rules the database has no visitors, and those who are connected must leave.";
  return confirm("Remove the rules?", why, "Remove");
}

/** Show why the node has refused the rules, and put the cursor at the mistake.
 * @param {Editor} editor @param {HTMLElement} outcome @param {Error} error */
function showInvalid(editor, outcome, error) {
  const [line, column] = placeOf(editor.lines, error.message);
  const title = line < 0 ? "Not saved. " : `Not saved: see line ${line + 1}. `;
  fill(outcome, notice("bad", h("strong", {}, title), explain(error)));
  editor.area.ariaInvalid = "true";
  editor.point(line, column, "bad");
}

/** Save on Ctrl+S or Cmd+S. @param {HTMLElement} area @param {HTMLElement} saveButton */
function addSaveShortcut(area, saveButton) {
  area.addEventListener("keydown", (event) => {
    if (event.key !== "s" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    saveButton.click();
  });
}

/** The card with the editor. It reports newer rules on the node, but loads them only on request,
 * because the user may be editing a copy of the text elsewhere. */
export class RulesCard {
  #context;
  #onChange;
  #editor = new Editor();
  #area = this.#editor.area;
  /** The rules that the user has opened, loaded or saved. */
  #base = "";
  /** The rules on the node, as last read; empty if it has none. @type {string | undefined} */
  #stored;
  /** The likely mistakes in the stored rules. @type {string[]} */
  #warnings = [];
  #isSaving = false;
  #state = h("span");
  #newer = h("div", { class: "problem", role: "status" });
  #outcome = h("div", { class: "problem", role: "status", id: newId() });
  #discard = button("Discard", () => this.#loadStored(), { kind: "quiet" });
  #check = button("Check stored values", () => this.#showCheck());

  /** @param {Context} context @param {() => void} onChange is called when the stored rules change */
  constructor(context, onChange) {
    this.#context = context;
    this.#onChange = onChange;
    const save = button("Save rules", () => this.#save(), { kind: "primary" });
    this.#discard.hidden = true;
    this.#check.hidden = true;
    this.#area.setAttribute("aria-describedby", this.#outcome.id);
    this.#area.addEventListener("input", () => this.#showState());
    addSaveShortcut(this.#area, save);
    const buttons = h("div", { class: "row end" }, this.#discard, this.#check, save);
    const foot = h("div", { class: "stack foot" }, this.#newer, this.#outcome, buttons);
    this.element = card({ ...HEADER, actions: [this.#state] }, this.#editor.element, foot);
    const draft = drafts.get(context.database);
    if (draft) this.#take(draft.saved, draft.text);
    repeat(REFRESH_MS, context.signal, () => this.#poll());
  }

  /** Highlight the line of an access rule.
   * @param {string[]} path the rule's key template, and optionally one of its settings */
  showRule(...path) {
    this.#editor.showRule(...path);
  }

  async #poll() {
    const { params, signal } = this.#context;
    const isFirst = this.#stored === undefined;
    if (this.#isSaving) return;
    try {
      await this.#read(signal);
    } catch (error) {
      // After the first read, the banner of the console reports a node that does not respond.
      if (isFirst && !isCancelled(error)) update(this.#outcome, notice("bad", explain(error)));
      return;
    }
    if (!isFirst) return;
    const template = params.get("template");
    if (template) this.showRule(template, ...params.getAll("setting"));
    if (this.#stored && params.has("check")) this.#check.click();
  }

  /** Read the stored rules, show their state, and return them. @param {AbortSignal} signal */
  async #read(signal) {
    const { text, warnings = [] } = await this.#context.db.request("get_rules", {}, { signal });
    this.#warnings = warnings;
    // Normalise the line breaks as a text area does.
    const stored = (text ?? "").replaceAll("\r\n", "\n");
    this.#setStored(stored);
    return stored;
  }

  /** @param {string} stored */
  #setStored(stored) {
    const hasChanged = stored !== this.#stored;
    this.#stored = stored;
    if (hasChanged) {
      // Whatever was reported so far is about other rules.
      fill(this.#outcome, !stored && notice("info", NO_RULES));
      this.#onChange();
    }
    if (this.#area.disabled) this.#take(stored);
    else if (this.#area.value === stored) this.#base = stored;
    this.#showState();
  }

  /** @param {string} base @param {string} [text] */
  #take(base, text = base) {
    this.#base = base;
    this.#area.value = text;
    this.#area.disabled = false;
    this.#editor.paint();
  }

  #showState() {
    const { database, signal } = this.#context;
    if (signal.aborted) return;
    const text = this.#area.value;
    const stored = this.#stored ?? this.#base;
    const isEdited = text !== this.#base;
    if (isEdited) drafts.set(database, { text, saved: this.#base });
    else drafts.delete(database);
    const atRest = stored ? badge("In force", "good") : badge("No rules");
    const differing = badge(isEdited ? "Edited" : "Out of date", "warn");
    update(this.#state, text === stored ? current(atRest) : differing);
    update(this.#newer, stored !== this.#base && this.#newerNotice(isEdited));
    this.#discard.hidden = !isEdited;
    this.#check.hidden = !stored;
  }

  /** @param {boolean} isEdited */
  #newerNotice(isEdited) {
    const warning = "Somebody has changed the rules since you opened them.";
    if (isEdited) return notice("warn", `${warning} Discard shows theirs.`);
    const load = button("Load the new rules", () => this.#loadStored());
    return notice("warn", warning, h("div", { class: "row" }, load));
  }

  async #loadStored() {
    this.#take(this.#stored ?? this.#base);
    fill(this.#outcome, this.#stored === "" && notice("info", NO_RULES));
    this.#showState();
    await read((signal) => this.#read(signal));
  }

  #warningNotices() {
    return this.#warnings.map((warning) => notice("warn", warning));
  }

  async #showCheck() {
    const checked = await read((signal) => this.#read(signal));
    fill(this.#outcome);
    const result = await checkValues(this.#context);
    if (checked === this.#stored) fill(this.#outcome, this.#warningNotices(), result);
  }

  /** Return whether the stored rules may be replaced. After each question they are read again,
   * because they may have changed while it was open.
   * @param {string} text the new rules */
  async #mayReplace(text) {
    let seen = this.#base;
    if (seen && !text && !(await confirmRemove())) return false;
    for (;;) {
      const stored = await read((signal) => this.#read(signal));
      if (stored === seen || stored === text) return true;
      if (!(await confirmReplace(stored))) return false;
      seen = stored;
    }
  }

  async #save() {
    if (this.#area.disabled) return;
    const typed = this.#area.value;
    const text = typed.trim() ? typed : "";
    this.#isSaving = true;
    try {
      if (!(await this.#mayReplace(text))) return;
      await requestChange(this.#context.db, "set_rules", { text: text || null });
    } catch (/** @type {any} */ error) {
      if (this.#context.signal.aborted) throw error;
      if (error.kind === "invalid") showInvalid(this.#editor, this.#outcome, error);
      else fill(this.#outcome, notice("bad", explain(error)));
      return;
    } finally {
      this.#isSaving = false;
    }
    // Keep what was typed while the node was saving.
    this.#take(text, this.#area.value === typed ? text : this.#area.value);
    this.#setStored(text);
    toast(text ? "The rules are in force." : "The database has no rules now.");
    await this.#poll();
    if (text) fill(this.#outcome, this.#warningNotices());
  }
}

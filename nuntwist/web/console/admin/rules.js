// The editor of the rules. The node validates them on saving, and its error gives the location.

import { fill, h } from "../ui/dom.js";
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
  toast,
} from "../ui/ui.js";

/** @import { Session } from "../session.js" */
/** @import { Context } from "../views.js" */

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

/** Unsaved edits of the access rules, by database. `saved` is the text before the edit. Drafts are
 * kept when the user leaves the editor, for example to look at the refused requests.
 * @type {WeakMap<Session, Map<string, {text: string, saved: string}>>} */
const drafts = new WeakMap();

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
  if (!invalid && !oversized) return notice("good", "All stored values fit the saved rules.");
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
  return notice("warn", ...parts);
}

/** The unsaved edits of a session, by database. @param {Context["session"]} session */
function draftsOf(session) {
  const own = drafts.get(session) ?? new Map();
  drafts.set(session, own);
  return own;
}

/** Read the rules, with line breaks normalised as in a text area.
 * @param {Context} context @returns {Promise<string>} */
async function readRules({ db, signal }) {
  const { text } = await db.request("get_rules", {}, { signal });
  return (text ?? "").replaceAll("\r\n", "\n");
}

/** Make a notice for each likely mistake in the stored rules.
 * @param {Context} context */
async function ruleWarnings({ db, signal }) {
  const { warnings = [] } = await db.request("get_rules", {}, { signal });
  return warnings.map((/** @type {string} */ warning) => notice("warn", warning));
}

/** Confirm before overwriting newer rules, or removing all rules.
 * @param {string} current the rules on the node @param {string} saved the rules before the edit
 * @param {string} text the edited rules */
function mayReplace(current, saved, text) {
  if (current !== saved) {
    const why = "Somebody has changed the rules since you opened them. Discard shows that version.";
    return confirm("Replace the newer rules?", why, "Replace");
  }
  const why = "Without rules the database has no visitors, and those who are connected must leave.";
  return !saved || !!text.trim() || confirm("Remove the rules?", why, "Remove");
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

/** Make the card with the editor, and a function that highlights a given rule in the editor.
 * @param {Context} context */
export function rulesCard(context) {
  const { db, session, database, signal, params } = context;
  const own = draftsOf(session);
  const editor = new Editor();
  const { area } = editor;
  const state = h("span");
  const outcome = h("div", { class: "problem", role: "status", id: newId() });
  area.setAttribute("aria-describedby", outcome.id);
  let saved = "";

  const showState = () => {
    const isEdited = area.value !== saved;
    if (isEdited) own.set(database, { text: area.value, saved });
    else own.delete(database);
    const atRest = saved ? badge("In force", "good") : badge("No rules");
    fill(state, isEdited ? badge("Not saved", "warn") : atRest);
    discard.hidden = !isEdited;
    check.hidden = !saved;
  };
  /** @param {{text: string, saved: string}} [draft] */
  const load = async (draft) => {
    saved = draft?.saved ?? (await readRules(context));
    area.value = draft?.text ?? saved;
    area.disabled = false;
    editor.paint();
    showState();
    fill(outcome, !saved && notice("info", NO_RULES));
  };
  const save = async () => {
    const text = area.value;
    if (area.disabled || !(await mayReplace(await readRules(context), saved, text))) return;
    try {
      await db.request("set_rules", { text: text.trim() ? text : null });
    } catch (/** @type {any} */ error) {
      if (error.kind !== "invalid") throw error;
      return showInvalid(editor, outcome, error);
    }
    saved = text.trim() ? text : "";
    if (!saved) area.value = "";
    editor.paint();
    showState();
    fill(outcome, await ruleWarnings(context));
    toast(saved ? "The rules are in force." : "The database has no rules now.");
    await session.refresh();
  };

  const discard = button("Discard", () => load(), { kind: "quiet" });
  const showCheck = async () =>
    fill(outcome, await ruleWarnings(context), await checkValues(context));
  const check = button("Check stored values", showCheck);
  const saveButton = button("Save rules", save, { kind: "primary" });
  discard.hidden = true;
  check.hidden = true;
  area.addEventListener("input", showState);
  addEventListener("beforeunload", (event) => own.size && event.preventDefault(), { signal });
  addSaveShortcut(area, saveButton);
  const showRule = editor.showRule.bind(editor);
  load(own.get(database)).then(
    () => {
      const template = params.get("template");
      if (template) showRule(template, ...params.getAll("setting"));
      if (saved && params.has("check")) check.click();
    },
    (error) => isCancelled(error) || fill(outcome, notice("bad", explain(error))),
  );
  const buttons = h("div", { class: "row end" }, discard, check, saveButton);
  const foot = h("div", { class: "stack foot" }, outcome, buttons);
  return { element: card({ ...HEADER, actions: [state] }, editor.element, foot), showRule };
}

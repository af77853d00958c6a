// Unresolved write conflicts: between sites that replicate to each other, or waiting for an arbiter
// (a client that picks the winning value). Values are never parsed into JavaScript values, so that
// long numbers keep their digits.

import { change, changedMeanwhile, checkUnchanged, requestChange } from "../changes.js";
import { h } from "../ui/dom.js";
import { coloured, faultOf, indented } from "../ui/json.js";
import { ask, panel, withId } from "./panels.js";
import { moment } from "../ui/time.js";
import {
  badge,
  button,
  dialog,
  empty,
  field,
  form,
  output,
  submitButton,
  toast,
} from "../ui/ui.js";

/** @import { Database } from "../../nuntwist.js" */
/** @import { Context } from "../views.js" */
/** @typedef {{label: string, text: string, isCurrent: boolean, time?: number}} Choice */
/** A conflict that waits for an arbiter has an `id`; one between sites has none.
 * @typedef {{database: string, key: string, version: string, id?: string, choices: Choice[]}} Conflict */

const REFRESH_MS = 10_000;
const SHOWN = 10;
/** A value with more characters than this is not indented or coloured. */
const MAX_COLOURED = 2_000;
const IN_RESOLUTION = "-2";

/** @param {Conflict} conflict */
const nameOf = ({ database, key }) => `${database} ${key}`;

/** Parse the response to the `conflicts` command. Each conflicting value stays JSON text, so that
 * long numbers keep their digits.
 * @param {string} text */
function withValuesAsText(text) {
  let quoted = "";
  let end = 0;
  let start = -1;
  let depth = 0;
  for (const { 0: token, index } of text.matchAll(
    /\{"value":|"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{},]/g,
  )) {
    if (start < 0) {
      if (token === '{"value":') start = index + token.length;
    } else if (token === "," && !depth) {
      quoted += text.slice(end, start) + JSON.stringify(text.slice(start, index));
      end = index;
      start = -1;
    } else depth += Number("[{".includes(token[0])) - Number("]}".includes(token[0]));
  }
  return JSON.parse(quoted + text.slice(end));
}

/** Read up to `SHOWN` conflicts between the linked sites (servers that replicate to each other) of
 * a database.
 * @param {Database} admin @param {string} database @param {AbortSignal} signal
 * @returns {Promise<[Conflict[], boolean]>} the conflicts, and whether there are more */
async function ofLinks(admin, database, signal) {
  /** @typedef {{value: string, time: number, local: boolean}} Candidate */
  /** @type {{total: number, conflicts: {key: string, version: string, winner: Candidate,
   *   losers: Candidate[]}[]}} */
  const { total, conflicts } = withValuesAsText(await ask(admin, ["conflicts", database], signal));
  const first = conflicts.slice(0, SHOWN).map(({ key, version, winner, losers }) => {
    const choices = [winner, ...losers].map(({ value, time, local }, at) => {
      return { label: local ? "This site" : "Another site", text: value, time, isCurrent: !at };
    });
    return { database, key, version, choices };
  });
  return [first, total > first.length];
}

/** Read the conflicts that wait for an arbiter (a client that picks the winning value): the oldest
 * one of each key, for up to `SHOWN` keys. This uses a query, because the command `debug
 * pending-conflicts` has no limit on its output.
 * @param {Database} db @param {string} database @returns {Promise<[Conflict[], boolean]>} */
async function ofArbiter(db, database) {
  /** @type {Map<string, Conflict>} */
  const found = new Map();
  let after;
  let more = true;
  while (more) {
    const page = await db.request("get", { pattern: "$conflicts_*", limit: SHOWN, after });
    after = page.next;
    more = page.more;
    for (const { value } of page.entries) {
      // An open conflict is stored as `resolve ID DATABASE VERSION KEY OLD NEW`. The record of a
      // resolved conflict does not match this pattern, and is skipped.
      const [, id, version, key, both] =
        `${value}`.match(/^resolve (\d+) [^ ]+ (-?\d+) ([^ ]+) (.*)/s) ?? [];
      if (!id || found.has(key)) continue;
      if (found.size === SHOWN) return [[...found.values()], true];
      const [, state, current] = (await ask(db, ["get-safe", key])).match(/^(\S+) ?(.*)/s) ?? [];
      // Skip keys that are not waiting for an arbiter. Their conflicts are between linked sites,
      // and `ofLinks` has listed them already.
      if (state !== IN_RESOLUTION) continue;
      // If the key already had a conflict, the record has that conflict's `$conflicts_` key in
      // place of the old value.
      const first = both.startsWith(`$conflicts_${key}_`) ? both.split(" ", 1)[0] : current;
      const isKnown = both.startsWith(`${first} `);
      const choices = [
        { label: "Stored value", text: current, isCurrent: true },
        {
          label: isKnown ? "Conflicting write" : "An earlier value, then the conflicting write",
          text: isKnown ? both.slice(first.length + 1) : both,
          isCurrent: false,
        },
      ];
      found.set(key, { database, key, version, id, choices });
    }
  }
  return [[...found.values()], false];
}

/** Resolve a conflict with the value `text`. It fails if the conflict has changed meanwhile.
 * @param {Context} context @param {Conflict} conflict @param {string} text */
async function decide({ session }, conflict, text) {
  const { database, key, version, id } = conflict;
  if (id) {
    if (/\n|;$/.test(text)) throw new Error("An arbiter's value is one line, with no ; at its end");
    const command = `resolve ${id} ${database} ${key} ${version} ${text}`;
    await requestChange(session.admin, "command", { text: command });
  } else {
    // The text must be exactly one JSON value, or it could inject fields into the request.
    const fault = faultOf(text);
    if (fault) throw new Error(`The value is not JSON. ${fault.message}`);
    const rest = JSON.stringify({ key, if_version: version, keep_ttl: true }).slice(1);
    const body = `{"value":${text},${rest}`;
    // A further losing value does not change the version of the key.
    await checkUnchanged("the conflict", conflict, async (signal) => {
      const [open] = await ofLinks(session.admin, database, signal);
      return open.find((other) => other.key === key);
    });
    await change((signal) => session.rest(database, "set", { body, signal }));
  }
  toast("The conflict is decided.");
}

/** @param {Conflict} conflict
 * @param {(text: string) => Promise<void>} choose decides with a value that the user has written
 * @param {(text: string) => Promise<void>} keep decides with one of the shown values */
function conflictCard({ database, key, id, choices }, choose, keep) {
  const edit = () => {
    const area = h("textarea", { rows: 8, spellcheck: "false" }, new Text(choices[0].text));
    const submit = async () => {
      await choose(area.value);
      box.close();
    };
    const hint = id ? "It is stored as this text, on one line." : "Write it as JSON.";
    const end = h("div", { class: "row end" }, submitButton("Decide"));
    const box = dialog(`Decide ${key}`, form(submit, field("Value", area, hint), end));
    area.focus();
  };
  /** @param {Choice} choice @param {number} at */
  const side = ({ label, text, time, isCurrent }, at) =>
    h(
      "div",
      { class: "candidate", role: "group", "aria-label": `${label} of ${key}` },
      h(
        "div",
        { class: "row" },
        h("span", { class: "strong" }, label),
        time && h("span", { class: "hint" }, moment(time)),
        isCurrent && badge("Clients read this", "good"),
      ),
      output(
        `Value of ${key}, ${at + 1}`,
        id || text.length > MAX_COLOURED ? text : coloured(indented(text)),
      ),
      withId(
        `${database} ${key} ${at}`,
        button("Keep this value", () => keep(text)),
      ),
    );
  const why = id ? "The key waits for an arbiter." : "Linked sites wrote it at the same time.";
  return h(
    "section",
    { class: "card" },
    h(
      "header",
      {},
      h("div", {}, h("h2", {}, h("code", {}, key)), h("p", {}, `In ${database}. ${why}`)),
      withId(
        `${database} ${key}`,
        button("Write another value", edit, { kind: "quiet", icon: "code" }),
      ),
    ),
    h("div", { class: "columns" }, choices.map(side)),
  );
}

/** Make the list of the open conflicts of all databases. @param {Context} context */
export function conflictsPanel(context) {
  const { session, signal } = context;
  const load = async () => {
    const lists = [];
    for (const { name, is_linked, strategy } of session.databases) {
      if (is_linked) lists.push(await ofLinks(session.admin, name, signal));
      if (strategy !== "arbiter") continue;
      const db = session.connect(name);
      lists.push(await ofArbiter(db, name).finally(() => db.close()));
    }
    return { conflicts: lists.flatMap(([found]) => found), more: lists.some(([, more]) => more) };
  };
  /** Each conflict as the list first showed it, by its database and key. A later one of that key
   * is decided only after the user was told of it. @type {Map<string, Conflict>} */
  const opened = new Map();
  /** @param {Conflict} conflict */
  const cardOf = (conflict) => {
    const name = nameOf(conflict);
    if (!opened.has(name)) opened.set(name, conflict);
    /** @param {string} value */
    const choose = async (value) => {
      try {
        await decide(context, conflict, value);
      } finally {
        opened.delete(name);
        listed.refresh();
      }
    };
    /** @param {string} value */
    const keep = async (value) => {
      const first = opened.get(name) ?? conflict;
      opened.set(name, conflict);
      if (JSON.stringify(first) !== JSON.stringify(conflict))
        throw changedMeanwhile("the conflict");
      await choose(value);
    };
    return conflictCard(conflict, choose, keep);
  };
  /** @type {ReturnType<typeof panel>} */
  const listed = panel(signal, REFRESH_MS, load, ({ conflicts, more }) => {
    const text =
      "A conflict arises when linked sites write a key at the same time, or when a write needs an arbiter.";
    const names = conflicts.map(nameOf);
    for (const name of opened.keys()) if (!names.includes(name)) opened.delete(name);
    const cards = conflicts.map(cardOf);
    return h(
      "div",
      { class: "stack wide" },
      cards.length ? cards : h("div", { class: "card" }, empty("check", "No open conflicts", text)),
      more && h("p", { class: "hint" }, "More conflicts appear here as you decide these."),
    );
  });
  return listed.element;
}

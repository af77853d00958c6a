// Removes the selected keys, or all keys of a pattern, after saying how many there are. A key that
// is written after it was ticked or counted is not removed.

import { change, conflict, read } from "../changes.js";
import { fill, h } from "../ui/dom.js";
import { filterOf } from "./filter.js";
import { within } from "./paging.js";
import {
  button,
  clipped,
  counted,
  dialog,
  field,
  form,
  input,
  number,
  submitButton,
  toast,
} from "../ui/ui.js";

/** @import { Child } from "../ui/dom.js" */
/** @import { Context } from "../views.js" */
/** @import { Tick } from "./key-table.js" */
/** @typedef {{key: string, version: string}} Entry */
/** A function that removes one batch of keys, and reports whether more remain. `kept` counts the
 * keys that it has skipped because they are newer than the confirmation.
 * @typedef {() => Promise<{removed: number, kept: number, more: boolean}>} Step */

/** How many of the selected keys the confirmation dialog lists. */
const MAX_NAMED = 5;
const NONE_LEFT = "There are no such keys any more.";
/** The maximum number of keys that one transaction removes. */
const BATCH_KEYS = 1_000;
/** The maximum total length of their names, which must fit into one request. */
const BATCH_CHARACTERS = 100_000;

/** Return the log index in a version, `INDEX-STAMP`. @param {string} version */
const indexOfVersion = (version) => Number(version.split("-")[0]);

/** Return the log index in a position, `EPOCH-INDEX-CHECK`. @param {string} position */
const indexOfPosition = (position) => Number(position.split("-")[1]);

/** Return the first entries, as many as fit into one request. @param {Entry[]} entries */
function fitting(entries) {
  let characters = 0;
  return entries.filter(({ key }, place) => {
    characters += key.length;
    return place === 0 || characters <= BATCH_CHARACTERS;
  });
}

/** Remove keys in one transaction; returns false, and removes none, if one has another version.
 * @param {Context} context @param {Entry[]} entries */
async function removeUnchanged({ db }, entries) {
  const op = /** @type {const} */ ("remove");
  const operations = entries.map(({ key, version }) => ({ op, key, if_version: version }));
  try {
    if (entries.length) await change((signal) => db.transaction(operations, { signal }));
    return true;
  } catch (/** @type {any} */ error) {
    if (error.kind === "conflict") return false;
    throw error;
  }
}

/** Ask for confirmation, and then call `step` until no keys are left. Closing the dialog stops the
 * removal, and resolves the returned promise.
 * @param {Context} context @param {number} total @param {Child[]} details @param {Step} step */
function askAndRemove(context, total, details, step) {
  const life = within(context.signal);
  const bar = h("progress", { "aria-label": "Removed keys", max: total, value: 0, hidden: true });
  const progress = h("p", { class: "muted" }, "This cannot be undone.");
  const cancel = button("Cancel", () => box.close());
  const agree = submitButton(`Remove ${counted(total, "key")}`, "danger");
  let done = 0;
  let kept = 0;
  const submit = async () => {
    bar.hidden = false;
    agree.hidden = true;
    fill(cancel, "Stop").focus();
    let more = true;
    try {
      while (more && !life.signal.aborted) {
        fill(progress, `Removed ${number(done)} of ${counted(total, "key")}.`);
        const result = await step();
        done += result.removed;
        kept += result.kept;
        bar.value = done;
        more = result.more;
      }
    } catch (/** @type {any} */ error) {
      fill(progress, done > 0 && `At least ${counted(done, "key")} removed before this error.`);
      bar.hidden = true;
      fill(cancel, "Cancel");
      fill(agree, "Try again").hidden = error.kind === "conflict";
      throw error;
    }
    box.close();
    const rest = kept ? ` Kept ${counted(kept, "key")} written meanwhile.` : "";
    if (more) toast(`Stopped after ${counted(done, "key")}.`, "bad");
    else toast(`Removed ${counted(done, "key")}.${rest}`);
  };
  const end = h("div", { class: "row end" }, cancel, agree);
  const box = dialog(`Remove ${counted(total, "key")}?`, form(submit, details, bar, progress, end));
  box.addEventListener("close", () => life.abort());
  (box.querySelector("input") ?? cancel).focus();
  return new Promise((resolve) => box.addEventListener("close", resolve));
}

/** Make the error for a key that has changed since it was ticked.
 * @param {string} key names it */
const changedSinceTick = (key) =>
  conflict(
    `Nothing was removed, because ${key} has changed since you ticked it. ` +
      "Untick its row, and tick it again if you still want to remove it",
  );

/** Throw if the table has seen a change of a ticked key. @param {Tick[]} ticks */
function refuseOutdated(ticks) {
  const outdated = ticks.find(({ isOutdated }) => isOutdated);
  if (outdated) throw changedSinceTick(outdated.key);
}

/** Remove the ticked keys in one transaction, after asking for confirmation.
 * @param {Context} context @param {Tick[]} ticks */
export async function removeKeys(context, ticks) {
  refuseOutdated(ticks);
  // The table has no versions, and may be out of date.
  /** @param {Tick} tick @returns {Promise<Entry>} */
  const entryOf = async ({ key, value }) => {
    const stored = await read((signal) => context.db.request("get", { key }, { signal }));
    const hasChanged = JSON.stringify(stored.value) !== JSON.stringify(value);
    if (stored.version && hasChanged) throw changedSinceTick(key);
    return { key, version: stored.version };
  };
  const entries = (await Promise.all(ticks.map(entryOf))).filter(({ version }) => version);
  if (!entries.length) return toast(NONE_LEFT);
  const names = entries.slice(0, MAX_NAMED).map(({ key }) => clipped(key));
  const others = entries.length > MAX_NAMED && `and ${number(entries.length - MAX_NAMED)} more`;
  askAndRemove(context, entries.length, [h("div", {}, names, others)], async () => {
    // A write of the same value may have reached the table only after the versions were read.
    refuseOutdated(ticks);
    if (await removeUnchanged(context, entries)) {
      return { removed: entries.length, kept: 0, more: false };
    }
    throw changedSinceTick("one of these keys");
  });
}

/** Make a step that queries one batch of matching keys, and removes those that were written up to a
 * log index. The node's removal by pattern accepts neither a filter nor a condition.
 * @param {Context} context @param {{pattern: string, where?: object}} query
 * @param {number} lastIndex @returns {Step} */
function patternStep(context, query, lastIndex) {
  /** @type {string | undefined} */
  let after;
  return async () => {
    const params = { ...query, after, limit: BATCH_KEYS };
    /** @type {{entries: Entry[], more: boolean, next?: string}} */
    const page = await read((signal) => context.db.request("get", params, { signal }));
    const older = page.entries.filter(({ version }) => indexOfVersion(version) <= lastIndex);
    const batch = fitting(older);
    const removed = (await removeUnchanged(context, batch)) ? batch.length : 0;
    // If a key has just changed, or not all names have fitted, the next step reads the page again.
    if (removed < older.length) return { removed, kept: 0, more: true };
    after = page.next;
    return { removed, kept: page.entries.length - removed, more: page.more };
  };
}

/** Remove all keys of a prefix that match a filter.
 * @param {Context} context @param {string} prefix @param {string} filter It may be empty.
 * @param {() => void} onStep is called before each transaction */
export async function removePattern(context, prefix, filter, onStep) {
  const { db, database } = context;
  const pattern = `${prefix}*`;
  const where = filterOf(filter);
  const counting = { pattern, where, count: true };
  const { count: total, position } = await read((signal) =>
    db.request("get", counting, { signal }),
  );
  if (!total) return toast(NONE_LEFT);
  const condition = !!filter && [" whose values have ", h("code", {}, filter)];
  const text = ["This removes all keys of ", h("code", {}, pattern), condition, ` in ${database}`];
  /** @type {Child[]} */
  const details = [
    h("p", {}, ...text, ", on all pages. Keys that are written from now on are kept."),
  ];
  if (!prefix && !filter) {
    const name = input({ required: true, "data-disposable": true });
    const check = () => name.setCustomValidity(name.value === database ? "" : `Type ${database}.`);
    name.addEventListener("input", check);
    details.push(field(`Type ${database} to empty the whole database`, name));
  }
  const step = patternStep(context, { pattern, where }, indexOfPosition(position));
  await askAndRemove(context, total, details, () => {
    onStep();
    return step();
  });
}

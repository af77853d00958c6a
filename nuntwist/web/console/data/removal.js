// Removes the selected keys, or all keys of a pattern, after saying how many there are.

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
/** A function that removes one batch of keys, and reports whether more remain.
 * @typedef {(signal: AbortSignal) => Promise<{removed: number, more: boolean}>} Step */

/** How many of the selected keys the confirmation dialog lists. */
const MAX_NAMED = 5;
/** The number of keys that one transaction removes when a filter is set. Their names must fit into
 * one request. */
const FILTERED_KEYS = 200;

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
  const submit = async () => {
    bar.hidden = false;
    agree.hidden = true;
    fill(cancel, "Stop").focus();
    try {
      for (let more = true; more; ) {
        fill(progress, `Removed ${number(done)} of ${counted(total, "key")}.`);
        const result = await step(life.signal);
        done += result.removed;
        bar.value = done;
        more = result.more;
      }
    } catch (error) {
      // Say "at least", because the node may still execute the removal that was in flight.
      if (life.signal.aborted) toast(`Stopped. At least ${counted(done, "key")} removed.`, "bad");
      fill(cancel, "Cancel");
      fill(agree, "Try again").hidden = false;
      throw error;
    }
    box.close();
    toast(`Removed ${counted(done, "key")}.`);
  };
  const end = h("div", { class: "row end" }, cancel, agree);
  const box = dialog(`Remove ${counted(total, "key")}?`, form(submit, details, bar, progress, end));
  box.addEventListener("close", () => life.abort());
  (box.querySelector("input") ?? cancel).focus();
  return new Promise((resolve) => box.addEventListener("close", resolve));
}

/** Remove the given keys in one transaction, after asking for confirmation.
 * @param {Context} context @param {string[]} keys */
export function removeKeys(context, keys) {
  const names = keys.slice(0, MAX_NAMED).map((key) => clipped(key));
  const others = keys.length > MAX_NAMED && `and ${number(keys.length - MAX_NAMED)} more`;
  const operations = keys.map((key) => ({ op: /** @type {const} */ ("remove"), key }));
  askAndRemove(context, keys.length, [h("div", {}, names, others)], async (signal) => {
    await context.db.transaction(operations, { signal });
    return { removed: keys.length, more: false };
  });
}

/** Make a step that queries and removes one batch of matching keys. It is needed because the node's
 * removal by pattern accepts no filter.
 * @param {Context} context @param {{pattern: string, where: object}} query @returns {Step} */
const filteredStep =
  ({ db }, query) =>
  async (signal) => {
    /** @type {{entries: {key: string, version: string}[], more: boolean}} */
    const { entries, more } = await db.request(
      "get",
      { ...query, limit: FILTERED_KEYS },
      { signal },
    );
    const op = /** @type {const} */ ("remove");
    const operations = entries.map(({ key, version }) => ({ op, key, if_version: version }));
    try {
      if (entries.length) await db.transaction(operations, { signal });
      return { removed: entries.length, more };
    } catch (/** @type {any} */ error) {
      // A value has changed, and may not match any more. The next step reads it again.
      if (error.kind === "conflict") return { removed: 0, more: true };
      throw error;
    }
  };

/** Remove all keys of a prefix that match a filter.
 * @param {Context} context @param {string} prefix @param {string} filter It may be empty.
 * @param {() => void} onStep is called before each transaction */
export async function removePattern(context, prefix, filter, onStep) {
  const { db, database, signal } = context;
  const pattern = `${prefix}*`;
  const where = filterOf(filter);
  const total = await db.count(pattern, { where, signal });
  if (!total) return toast("There are no such keys any more.");
  const condition = !!filter && [" whose values have ", h("code", {}, filter)];
  const text = ["This removes all keys of ", h("code", {}, pattern), condition, ` in ${database}`];
  /** @type {Child[]} */
  const details = [
    h("p", {}, ...text, ", on all pages, and also those that are written meanwhile."),
  ];
  if (!prefix && !filter) {
    const name = input({ required: true });
    const check = () => name.setCustomValidity(name.value === database ? "" : `Type ${database}.`);
    name.addEventListener("input", check);
    details.push(field(`Type ${database} to empty the whole database`, name));
  }
  /** @type {Step} */
  const step = filter
    ? filteredStep(context, { pattern, where })
    : (signal) => db.request("remove", { pattern }, { signal });
  await askAndRemove(context, total, details, (signal) => {
    onStep();
    return step(signal);
  });
}

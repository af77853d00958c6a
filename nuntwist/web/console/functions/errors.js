// The latest exceptions of a database's server functions.

import { h } from "../ui/dom.js";
import { ask, below, panel, records, withId } from "../admin/panels.js";
import { moment } from "../ui/time.js";
import { badge, button, card, clipped, dialog, empty, notice, number, output } from "../ui/ui.js";

/** @import { Context } from "../views.js" */
/** @typedef {{name: string, kind: keyof typeof KINDS, time: number, count: number,
 *   message: string, traceback: string}} FunctionError */

const REFRESH_MS = 3_000;
const COLUMNS = ["Time", "Function", "Error", "Details"];
const KINDS = { query: "Query", transaction: "Transaction", job: "Job", route: "Route" };

/** Open a dialog with the traceback of an error. @param {FunctionError} error */
function showTraceback({ name, message, traceback }) {
  const text = `${traceback}\n${message}`.trim();
  const box = dialog(`Error in ${name}`, output("Traceback", text));
  box.classList.add("wide");
}

/** Make the cells of one error. @param {FunctionError} error */
const errorRow = (error) => [
  [
    h("span", { class: "line" }, moment(error.time)),
    error.count > 1 && badge(`${number(error.count)} times`, "warn"),
  ],
  [clipped(error.name), below(KINDS[error.kind])],
  h("div", { class: "prose" }, error.message),
  withId(
    `${error.name} ${error.traceback}`,
    button("Traceback", () => showTraceback(error)),
  ),
];

/** Fetch the errors of this process, and those of the primary, which runs transactions and jobs.
 * @param {Context} context */
async function loadErrors({ db, signal }) {
  /** @type {{errors: FunctionError[], is_primary: boolean, functions: {kind: string}[]}} */
  const { errors, is_primary, functions } = await db.request("functions", {}, { signal });
  let lacksPrimary = !is_primary;
  // The `function_errors` request is forwarded to the primary. Send it only if there is one,
  // because it would otherwise wait and block the other panels.
  if (!is_primary && JSON.parse(await ask(db, ["cluster-state", "json"])).primary) {
    // Ignore a failure, so that the errors of this node are still shown during a failover.
    const remote = await db.request("function_errors", {}, { signal }).catch(() => null);
    errors.push(...(remote?.errors ?? []));
    lacksPrimary = !remote;
  }
  errors.sort((first, second) => second.time - first.time);
  const isPartial = functions.some(({ kind }) => kind === "route" || kind === "query");
  return { errors, lacksPrimary, isPartial };
}

/** Make the card with the errors. @param {Context} context */
export function errorsCard(context) {
  const missing =
    "The primary runs all transactions and jobs, but has not reported its errors. See its log.";
  const elsewhere =
    "Errors of queries and routes on other secondaries or workers are only in their logs.";
  const nothing = "When a function raises an exception, it appears here with its traceback.";
  const load = () => loadErrors(context);
  const listed = panel(context.signal, REFRESH_MS, load, ({ errors, lacksPrimary, isPartial }) => [
    lacksPrimary && notice("warn", missing),
    errors.length
      ? records("Errors", COLUMNS, errors.map(errorRow))
      : !lacksPrimary && empty("check", "No errors", nothing),
    isPartial && h("p", { class: "hint foot" }, elsewhere),
  ]);
  const text = "Up to five for each function, kept in memory by the node that ran it.";
  return {
    element: card({ title: "Recent errors", text }, listed.element),
    refresh: listed.refresh,
  };
}

// The Functions view: the functions of a database's application, and its errors and its stored jobs.

import { fill, h } from "../ui/dom.js";
import { openCall } from "./call.js";
import { errorsCard } from "./errors.js";
import { jobsCard } from "./jobs.js";
import { below, panel, records, withId } from "../admin/panels.js";
import { button, card, clipped, counted, empty, heading, number } from "../ui/ui.js";

/** @import { Context, View } from "../views.js" */
/** @typedef {{name: string, kind: "query" | "transaction" | "job" | "route", every: number | null,
 *   cron: string | null, parameters: Record<string, boolean> | null, path: string | null,
 *   methods: string[] | null, calls?: number, seconds?: number,
 *   subscribers?: number}} FunctionInfo */

const REFRESH_MS = 3_000;
const COLUMNS = ["Name", "Kind", "Trigger", "Runs", "Time", "Actions"];

/** Make the cells of one function. @param {FunctionInfo} info */
function functionRow({ name, kind, every, cron, path, methods, subscribers = 0 }) {
  if (kind === "query") return [clipped(name), "Query", counted(subscribers, "subscriber")];
  if (kind === "transaction") return [clipped(name), "Transaction", "When called"];
  if (kind === "route")
    return [clipped(name), "Route", [clipped(path ?? ""), below(methods?.join(", "))]];
  if (cron) return [clipped(name), "Job", h("code", {}, cron)];
  return [clipped(name), "Job", every ? `Every ${number(every)} s` : "When scheduled"];
}

/** @param {number} seconds */
const timeText = (seconds) =>
  seconds < 1 ? `${(seconds * 1000).toFixed(1)} ms` : `${seconds.toFixed(1)} s`;

/** Make the cells with a function's runs and their time. @param {FunctionInfo} info */
const totalCells = ({ calls = 0, seconds = 0 }) => [
  number(calls),
  calls ? [timeText(seconds), below(`${timeText(seconds / calls)} each`)] : "–",
];

/** Make the card with the functions. @param {Context} context @param {() => void} onCalled */
function functionsCard(context, onCalled) {
  const { db, signal } = context;
  /** @param {FunctionInfo} info */
  const row = (info) => {
    const cells = [...functionRow(info), ...totalCells(info)];
    if (info.kind === "job" || info.kind === "route") return [...cells, null];
    const call = button("Call", () => openCall(context, info, onCalled));
    call.ariaLabel = `Call ${info.name}`;
    return [...cells, withId(info.name, call)];
  };
  /** @returns {Promise<{functions: FunctionInfo[]}>} */
  const load = () => db.request("functions", {}, { signal });
  const listed = panel(signal, REFRESH_MS, load, ({ functions }) =>
    functions.length
      ? records("Functions", COLUMNS, functions.map(row))
      : empty("bolt", "No functions", "Write them in functions.py, and start the node with --app."),
  );
  const text =
    "The rules say which functions a visitor may call. The figures are those of this process.";
  return card({ title: "Loaded on this node", text }, listed.element);
}

/** @type {View} */
export const functionsView = {
  name: "functions",
  title: "Functions",
  icon: "bolt",
  needsDatabase: true,
  show(context) {
    const errors = errorsCard(context);
    fill(
      context.root,
      heading(
        "Functions",
        `The server functions of ${context.database}, their errors, and unfinished jobs.`,
      ),
      functionsCard(context, errors.refresh),
      errors.element,
      jobsCard(context),
    );
  },
};

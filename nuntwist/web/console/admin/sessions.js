// A table to page through the sessions of the node.

import { checkUnchanged, requestChange } from "../changes.js";
import { h } from "../ui/dom.js";
import { below, panel, records, who, withId } from "./panels.js";
import { moment } from "../ui/time.js";
import {
  badge,
  button,
  card,
  clipped,
  confirm,
  counted,
  empty,
  input,
  number,
  size,
  toast,
} from "../ui/ui.js";

/** @import { Client } from "./panels.js" */
/** @import { Context } from "../views.js" */
/** @typedef {Client & {id: number, since: number, dialect: string, database: string | null,
 *   public_id: string | null, watches: number, watching: string[], backlog: number,
 *   is_self: boolean}} Report */

const PAGE = 25;
const REFRESH_MS = 3_000;
const COLUMNS = ["Who", "Database", "Watches", "Backlog", "Connected at", "Actions"];

/** Make the cells of one session.
 * @param {Report} report @param {(report: Report) => Promise<void>} disconnect */
function sessionRow(report, disconnect) {
  const unnamed = report.watches - report.watching.length;
  const none = (/** @type {string} */ text) => h("span", { class: "muted" }, text);
  return [
    [
      ...who(report, report.is_self),
      report.public_id !== null && below(["db.id ", h("code", {}, report.public_id)]),
    ],
    [
      report.database === null ? none("–") : clipped(report.database),
      below(report.dialect === "json" ? "JSON" : "Classic"),
    ],
    report.watches
      ? [
          ...report.watching.map((name) => clipped(name)),
          unnamed > 0 && below(`and ${number(unnamed)} more`),
        ]
      : none("None"),
    report.backlog ? badge(size(report.backlog), "warn") : none("None"),
    h("span", { class: "line" }, moment(report.since)),
    !report.is_self &&
      withId(
        report.id,
        button("Disconnect", () => disconnect(report)),
      ),
  ];
}

/** Ask whether to disconnect a session. @param {Report} report */
function confirmDisconnect({ user, address }) {
  const text = [
    h("code", {}, user ? `${user} at ${address}` : address),
    " may connect again. To keep it out, change its token or the rules.",
  ];
  return confirm("Disconnect this session?", text, "Disconnect");
}

/** @param {Context["db"]} db @param {Report} report */
async function disconnectSession(db, { id, address }) {
  // After a restart of the node, another session may have this id.
  await checkUnchanged("the session", [id, address], async (signal) => {
    const { sessions } = await db.request("sessions", { after: id - 1, limit: 1 }, { signal });
    return [sessions[0]?.id, sessions[0]?.address];
  });
  await requestChange(db, "disconnect", { id });
}

/** Make the card with the sessions. @param {Context} context */
export function sessionsCard({ db, signal, params: given }) {
  const search = input({
    type: "search",
    value: given.get("match"),
    "aria-label": "Find sessions",
    placeholder: "User, address, database or id",
  });
  const slow = h("input", { type: "checkbox" });
  /** The cursors of the result pages visited so far, ending with the current one. The Previous
   * button uses them. */
  let pages = [0];
  /** @param {number[]} wanted */
  const turnTo = (wanted) => {
    pages = wanted;
    return listed.refresh();
  };
  /** @param {Report} report */
  const disconnect = async (report) => {
    if (!(await confirmDisconnect(report))) return;
    await disconnectSession(db, report);
    toast("The session was disconnected.");
    await listed.refresh();
  };
  /** @param {Report[]} reports */
  const rowsOf = (reports) => reports.map((report) => sessionRow(report, disconnect));
  const load = async () => {
    const params = {
      limit: PAGE,
      after: pages.at(-1),
      match: search.value.trim(),
      backlog: slow.checked,
    };
    /** @type {{total: number, sessions: Report[], next: number | null}} */
    const page = await db.request("sessions", params, { signal });
    return { ...page, place: pages.length };
  };
  /** @type {ReturnType<typeof panel>} */
  const listed = panel(signal, REFRESH_MS, load, ({ total, sessions, next, place }) => [
    sessions.length
      ? records("Sessions", COLUMNS, rowsOf(sessions))
      : empty("search", "No such session", "No session of this node fits what you ask for."),
    h(
      "div",
      { class: "row foot" },
      h(
        "span",
        { class: "hint grow" },
        `${number(sessions.length)} of ${counted(total, "session")}`,
        place > 1 && ` · page ${place}`,
      ),
      place > 1 &&
        withId(
          "back",
          button("Previous", () => turnTo(pages.slice(0, place - 1)), {
            icon: "back",
            isRepeatable: true,
          }),
        ),
      next !== null &&
        withId(
          "on",
          button("Next", () => turnTo([...pages.slice(0, place), next]), {
            icon: "forward",
            isRepeatable: true,
          }),
        ),
    ),
  ]);
  for (const control of [search, slow]) control.addEventListener("input", () => turnTo([0]));
  const text =
    "Each node and each worker lists its own. The backlog is output that a client has not read.";
  const actions = [h("label", { class: "choice" }, slow, "Only with a backlog"), search];
  return card({ title: "Sessions", text, actions }, listed.element);
}

// The Node view: load, replica set members, links to other sites, sessions, and open conflicts.

import { backupButton } from "./backup.js";
import { charts } from "./charts.js";
import { conflictsPanel } from "./conflicts.js";
import { fill, h, update } from "../ui/dom.js";
import { current } from "../ui/outdated.js";
import { ask, below, duration, panel, records, tabs, withId } from "./panels.js";
import { moment } from "../ui/time.js";
import { sessionsCard } from "./sessions.js";
import { badge, card, clipped, counted, heading, notice, number, size } from "../ui/ui.js";

/** @import { Context, View } from "../views.js" */
/** @typedef {{address: string, role: string, is_self: boolean, connected: boolean, member: boolean,
 *   index: number | null, lag: number | null, differs: boolean}} Member */
/** @typedef {{replicas: Member[], primary: string | null, epoch: number, behind: number | null,
 *   log_bytes: number, log_failing: boolean, not_serving: string | null,
 *   obstacle: string | null, memory_warning: string | null, accounts_failing: boolean,
 *   stopped: string | null, warnings: string[]}} SetState */
/** @typedef {{name: string, direction: string, user: string, connected: boolean, lag: number,
 *   last_contact: number | null, problem: string | null}} Link */
/** @typedef {{database: string, conflicts: number, links: Link[]}} Links */

const REFRESH_MS = 3_000;
const ROLES = ["Primary", "Secondary", "StartingUp", "Reader"];

/** @param {SetState} state @param {Member} member */
function memberRow(state, member) {
  const lag = member.is_self ? state.behind : member.lag;
  const isPrimary = member.role === "Primary";
  const isJoining = !member.member && member.role !== "Reader" && state.replicas.length > 1;
  const reached = member.connected ? badge("Connected", "good") : badge("Not reached", "bad");
  return [
    h("span", { class: "line" }, clipped(member.address), member.is_self && badge("This node")),
    // The role of an unreachable node is unknown.
    member.connected
      ? current(badge(member.role.replace("Up", ""), isPrimary ? "info" : undefined))
      : "–",
    [
      current(reached),
      isJoining && badge("No vote yet", "warn"),
      member.differs && badge("Data differ", "bad"),
    ],
    // If another node's lag is unknown, the log index reported for it dates from when it connected
    // and may be outdated, so hide it.
    member.index === null || (lag === null && !member.is_self) ? "–" : number(member.index),
    current(
      h(
        "span",
        { class: "line" },
        lag === null || isPrimary ? "–" : lag ? counted(lag, "operation") : "In sync",
      ),
    ),
  ];
}

/** @param {SetState} state */
function membersCard(state) {
  const { replicas, epoch, log_bytes, behind } = state;
  const rank = (/** @type {Member} */ member) => ROLES.indexOf(member.role);
  const rows = replicas
    .toSorted((a, b) => rank(a) - rank(b))
    .map((member) => memberRow(state, member));
  const what =
    replicas.length > 1 ? `The replica set is in epoch ${epoch}.` : "This node is alone.";
  const primary = "Only the primary knows the lag of all nodes.";
  return card(
    { title: "Members and readers", text: `${what} The log here takes ${size(log_bytes)}.` },
    records("Members and readers", ["Address", "Role", "State", "Log index", "Lag"], rows),
    behind !== null && h("p", { class: "hint foot" }, primary),
  );
}

/** @param {Context} context @param {Links[] | null} reports null if there is no primary */
function linksCard({ link }, reports) {
  const rows = (reports ?? []).flatMap(({ database, links }) =>
    links.map((siteLink) => [
      clipped(database),
      [
        clipped(siteLink.name),
        below(
          `${siteLink.direction === "out" ? "This" : "The other"} site dials, as ${siteLink.user}`,
        ),
      ],
      [
        current(siteLink.connected ? badge("Connected", "good") : badge("Down", "bad")),
        siteLink.problem && below(h("span", { class: "prose" }, siteLink.problem)),
      ],
      h(
        "span",
        { class: "line" },
        siteLink.last_contact === null ? "Never" : moment(siteLink.last_contact),
      ),
      current(
        h(
          "span",
          { class: "line" },
          siteLink.lag >= 1 ? duration(siteLink.lag) : siteLink.connected ? "In sync" : "–",
        ),
      ),
    ]),
  );
  const open = (reports ?? []).reduce((sum, report) => sum + report.conflicts, 0);
  const href = link("node", { tab: "conflicts" });
  const decide = withId(
    "decide",
    h("a", { class: "button", href }, `Decide ${counted(open, "conflict")}`),
  );
  const none = reports
    ? ["No database is linked. ", h("code", {}, "nun-db link add"), " links one with another site."]
    : "The primary runs the links, and there is none now.";
  return card(
    { title: "Links to other sites", actions: [open > 0 && decide] },
    rows.length
      ? records("Links", ["Database", "Other site", "State", "Last contact", "Lag"], rows)
      : h("p", { class: "muted" }, none),
  );
}

/** @param {SetState} state */
function troubles({
  not_serving,
  obstacle,
  stopped,
  log_failing,
  memory_warning,
  accounts_failing,
  warnings,
}) {
  const disk = "The disk is full or broken, or hangs. See the server log.";
  return [
    not_serving && notice("bad", `The data here may be out of date: ${not_serving}.`),
    obstacle && !not_serving && !log_failing && notice("bad", `Writes fail: ${obstacle}.`),
    stopped && notice("bad", `This node does not follow its replica set: ${stopped}`),
    log_failing && notice("bad", disk),
    accounts_failing && notice("warn", "The accounts server of this node does not respond."),
    memory_warning && notice("warn", `On this node, ${memory_warning}.`),
    ...warnings.map((warning) => notice("warn", `This node needs attention: ${warning}.`)),
  ];
}

/** @param {Context} context */
function overview(context) {
  const { db, session, signal } = context;
  const alarms = h("div", { class: "problem stack" });
  const load = async () => {
    /** @type {SetState} */
    const state = JSON.parse(await ask(db, ["cluster-state", "json"]));
    const linked = session.databases.filter((database) => database.is_linked);
    // Skip the `link-state` command while there is no primary: the command is forwarded to the
    // primary, and would block.
    if (linked.length && !state.primary) return { state, reports: null };
    const texts = await Promise.all(linked.map(({ name }) => ask(db, ["link-state", name])));
    return { state, reports: texts.map((text) => /** @type {Links} */ (JSON.parse(text))) };
  };
  const { element } = panel(signal, REFRESH_MS, load, ({ state, reports }) => {
    update(alarms, troubles(state));
    return h("div", { class: "stack wide" }, membersCard(state), linksCard(context, reports));
  });
  return [alarms, charts(context), element];
}

/** @type {View} */
export const nodeView = {
  name: "node",
  title: "Node",
  icon: "server",
  needsDatabase: false,
  show(context) {
    fill(
      context.root,
      heading(
        "Node",
        "The load and the clients of this node, its replica set, and its links.",
        backupButton(context),
      ),
      tabs(context, "node", [
        ["", "Overview", overview],
        ["sessions", "Sessions", sessionsCard],
        ["conflicts", "Conflicts", conflictsPanel],
      ]),
    );
  },
};

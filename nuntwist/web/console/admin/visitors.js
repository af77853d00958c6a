// Lists the connected visitors of a database: the clients whose permissions come from its access
// rules. The node keeps no list of those who have disconnected.

import { h } from "../ui/dom.js";
import { panel, records } from "./panels.js";
import { moment } from "../ui/time.js";
import { card, clipped, counted, number } from "../ui/ui.js";

/** @import { Context } from "../views.js" */

const REFRESH_MS = 5_000;
const MAX_SHOWN = 10;
/** The maximum number of `sessions` requests in one refresh. Each returns up to 200 sessions. */
const MAX_PAGES = 5;

/** Group the sessions of a database's visitors by their user. @param {Context} context */
async function load({ db, database, signal }) {
  /** @type {Map<string, {user: string | null, sessions: number, since: number}>} */
  const visitors = new Map();
  let after = 0;
  for (let page = 0; page < MAX_PAGES && after !== null; page++) {
    const response = await db.request(
      "sessions",
      { limit: 200, after, match: database },
      { signal },
    );
    for (const { standing, user, since, id, database: chosen } of response.sessions) {
      if (standing !== "visitor" || chosen !== database) continue;
      const sessions = (visitors.get(user ?? id)?.sessions ?? 0) + 1;
      visitors.set(user ?? id, { user, since, ...visitors.get(user ?? id), sessions });
    }
    after = response.next;
  }
  const shown = [...visitors.values()].slice(0, MAX_SHOWN);
  return { shown, total: visitors.size, isPart: after !== null };
}

/** Make the card that lists the connected visitors.
 * @param {Context} context */
export function visitorsCard(context) {
  const { signal, database, link } = context;
  /** @param {Awaited<ReturnType<typeof load>>} found */
  const draw = ({ shown, total, isPart }) => {
    const rows = shown.map(({ user, sessions, since }) => [
      user === null ? "No user" : clipped(user),
      number(sessions),
      moment(since),
    ]);
    const count = `${isPart ? "At least " : ""}${counted(total, "visitor")}`;
    const summary = total || isPart ? `${count} ${total === 1 ? "is" : "are"}` : "No visitor is";
    return [
      total > 0 && records("Visitors", ["Id", "Sessions", "Connected at"], rows),
      h("p", { class: "hint foot" }, `${summary} connected to this node.`),
    ];
  };
  const href = link("node", { tab: "sessions", match: database });
  return card(
    {
      title: "Visitors",
      text: "The users of your pages, anonymous or signed in. The rules say what they may do.",
      actions: [h("a", { class: "button", href }, "Show the sessions")],
    },
    panel(signal, REFRESH_MS, () => load(context), draw).element,
  );
}

// The parts that the Access and Node views share: tabs, and panels that poll the node.

import { change } from "../changes.js";
import { fill, h, update } from "../ui/dom.js";
import { hasWithdrawn } from "../ui/outdated.js";
import { command } from "../session.js";
import { badge, clipped, explain, isCancelled, notice, repeat, table } from "../ui/ui.js";

/** @import { Database } from "../../nuntwist.js" */
/** @import { Child } from "../ui/dom.js" */
/** @import { Context } from "../views.js" */

/** How long the user counts as aiming at a button after the pointer has last moved on it. */
const AIMING_MS = 3_000;

/** Run a text protocol command whose arguments have no spaces; returns the response without its
 * first word.
 * @param {Database} db @param {string[]} words @param {AbortSignal} [signal] */
export async function ask(db, words, signal) {
  if (words.some((word) => /[ \n]/.test(word))) throw new Error("A name cannot have spaces");
  // End the command with a space, because the node strips a trailing semicolon, which could be part
  // of the last argument.
  const [response = ""] = await command(db, `${words.join(" ")} `, signal);
  return response.replace(/^\S+ ?/, "");
}

/** Like `ask`, for a command that changes something.
 * @param {Database} db @param {string[]} words */
export const order = (db, words) => change((signal) => ask(db, words, signal));

/** Make the tab bar of a view, and the content of the tab that the URL selects.
 * @param {Context} context @param {string} view
 * @param {[name: string, title: string, make: (context: Context) => Child | Child[]][]} all The
 *   name of the first one is empty. */
export function tabs(context, view, all) {
  const chosen = all.find(([name]) => name === context.params.get("tab")) ?? all[0];
  const links = all.map(([tab, title]) =>
    h(
      "a",
      { href: context.link(view, { tab }), "aria-current": tab === chosen[0] && "page" },
      title,
    ),
  );
  return [
    h("nav", { class: "subviews", "aria-label": "Sections" }, links),
    chosen[2](context),
  ].flat();
}

/** Make a box that polls its data, and is redrawn when they change. It keeps its scroll
 * position, and the focus on a control with the same `data-id`. Polling does not redraw it while
 * the user aims at one of its buttons, because the click could then hit the button of another row.
 * @template T
 * @param {AbortSignal} signal stops the polling @param {number} ms the time between two polls
 * @param {() => Promise<T>} load @param {(data: T) => Child | Child[]} draw */
export function panel(signal, ms, load, draw) {
  const problem = h("div", { class: "problem" });
  const content = h("div", { class: "content" }, h("p", { class: "loading muted" }, "Loading…"));
  let shown = "";
  let latest = 0;
  /** The button onto which the pointer has moved, until it is clicked. @type {Element | null} */
  let aimedAt = null;
  let movedAt = 0;
  const isAiming = () => aimedAt?.matches(":hover") && performance.now() - movedAt < AIMING_MS;
  content.addEventListener("pointermove", (event) => {
    movedAt = performance.now();
    aimedAt = /** @type {Element} */ (event.target).closest("button");
  });
  content.addEventListener("click", () => {
    aimedAt = null;
  });
  /** @param {T} data */
  const redraw = (data) => {
    const focused = content.contains(document.activeElement) ? document.activeElement : null;
    /** @param {Element} element */
    const idOf = (element) => element.getAttribute("data-id") ?? element.ariaLabel;
    const places = [...content.querySelectorAll(".scroll")].map((scroller) => scroller.scrollLeft);
    fill(content, draw(data));
    content.querySelectorAll(".scroll").forEach((scroller, at) => {
      scroller.scrollLeft = places[at] ?? 0;
    });
    if (!focused || !idOf(focused)) return;
    const same = [...content.querySelectorAll("*")].find(
      (control) => idOf(control) === idOf(focused),
    );
    if (same instanceof HTMLElement) same.focus({ preventScroll: true });
  };
  /** @param {boolean} isPoll */
  const loadAndDraw = async (isPoll) => {
    const turn = ++latest;
    try {
      const data = await load();
      if (turn !== latest) return;
      if (isPoll && isAiming()) return;
      fill(problem);
      const text = JSON.stringify(data);
      if (text !== shown || hasWithdrawn(content)) redraw(data);
      shown = text;
    } catch (/** @type {any} */ error) {
      // Do not report `outcome_unknown`: it means a lost connection, for which the console already
      // shows a banner.
      if (isCancelled(error) || error.kind === "outcome_unknown" || turn !== latest) return;
      if (!shown) fill(content);
      update(problem, notice("bad", explain(error), shown && " What follows may be out of date."));
    }
  };
  repeat(ms, signal, () => loadAndDraw(true));
  const refresh = () => loadAndDraw(false);
  return { element: h("div", { class: "panel flush" }, problem, content), refresh };
}

/** Make a responsive table. On a narrow screen, each row is shown as a block, and each cell is
 * labelled with the name of its column.
 * @param {Parameters<typeof table>} parts */
export function records(...parts) {
  const element = table(...parts);
  element.classList.add("records");
  for (const cell of element.querySelectorAll("td")) cell.dataset.column = parts[1][cell.cellIndex];
  return element;
}

/** Give a button or link a stable `data-id`, so that `panel` can restore the focus to it after a
 * redraw.
 * @param {string | number} id @param {HTMLElement} control */
export function withId(id, control) {
  control.dataset.id = `${id}`;
  return control;
}

/** Format a number of seconds in its largest unit. @param {number} seconds */
export function duration(seconds) {
  if (seconds < 60) return `${Math.max(0, Math.round(seconds))} s`;
  if (seconds < 3_600) return `${Math.floor(seconds / 60)} min`;
  return seconds < 86_400
    ? `${Math.floor(seconds / 3_600)} h`
    : `${Math.floor(seconds / 86_400)} d`;
}

/** Put a smaller line below the content of a cell. @param {Child | Child[]} text */
export const below = (text) => h("span", { class: "hint" }, text);

const STANDINGS = {
  admin: "Admin",
  token: "Database token",
  user: "User",
  visitor: "Visitor",
  nobody: "Not logged in",
};
/** @typedef {{standing: keyof typeof STANDINGS, user: string | null, address: string}} Client */

/** Show who a client is, with its address. @param {Client} client @param {boolean} [isSelf] */
export const who = ({ standing, user, address }, isSelf) => [
  h(
    "span",
    { class: "line" },
    user === null ? STANDINGS[standing] : clipped(user),
    isSelf && badge("You", "info"),
  ),
  below(
    h("span", { class: "line" }, user === null ? address : `${STANDINGS[standing]} · ${address}`),
  ),
];

// The requests that the node has recently denied, with an explanation of each.

import { h } from "../ui/dom.js";
import { ask, below, panel, records, who, withId } from "./panels.js";
import { moment } from "../ui/time.js";
import { ACTIONS, question } from "./question.js";
import { badge, button, card, clipped, counted, dialog, empty, explain, notice } from "../ui/ui.js";

/** @import { Client } from "./panels.js" */
/** @import { Context } from "../views.js" */
/** @typedef {Client & {database: string | null, roles: string[], request: string, time: number,
 *   key: string | null, kind: string, reason: string, action: string | null, count: number,
 *   template: string | null, by_plugin: boolean}} Refusal */

const REFRESH_MS = 3_000;

/** Find the action with which `check_access` can re-test a refused request. If the client may not
 * learn whether the key exists, the refusal says only `write`, so this reads the key to choose
 * between `create` and `update`.
 * @param {Context} context @param {Refusal} refusal */
async function actionOf({ db }, { action, request, key }) {
  if (action && ACTIONS.includes(action)) return action;
  if (request === "remove") return "delete";
  if (request === "publish") return request;
  const found = await db.request("get", { key }).catch(() => ({}));
  return found.version ? "update" : "create";
}

/** Describe which limit of an access rule a write has violated. Also returns the name of the rule's
 * setting for that limit, or an empty string if it is unknown.
 * @param {Refusal} refusal @returns {[text: string, setting: string]} */
function brokenLimit({ kind, reason }) {
  if (kind === "too_large") return ["The value is longer than max_bytes allows.", "max_bytes"];
  if (kind !== "rate_limited") return ["The value is not what the rule allows.", ""];
  // The per-user upload limit also returns `rate_limited`, but is not a setting of the rule.
  const setting = reason.startsWith("the rate") ? "rate" : "";
  return ["The visitor has written too much in a short time, and may try again later.", setting];
}

/** Explain a refusal that was not caused by a condition in the rules.
 * @param {Context} context @param {Refusal} refusal */
async function advice({ db, link }, refusal) {
  const { request, standing, user, kind, database, template } = refusal;
  const users = h("a", { href: link("access", { tab: "users" }) }, "Users and tokens");
  if (refusal.by_plugin) {
    return ["The code of a plugin or of a function has refused this request, not the rules."];
  }
  if (refusal.reason.startsWith("the growth")) {
    return [
      "The visitors of this address have added as much data as growth in [auth] allows. ",
      "If the address is your proxy, add it to NUN_TRUSTED_PROXIES.",
    ];
  }
  if (template !== null) {
    const [text, setting] = brokenLimit(refusal);
    return [text, " ", h("a", { href: link("access", { template, setting }) }, "Show the rule")];
  }
  if (kind === "not_found")
    return ["The client names ", h("code", {}, database), " as its database."];
  if (kind === "rate_limited") return ["The client has tried too often. It may try again later."];
  if (kind === "too_large") return ["The request is over a limit or a quota of the node."];
  if (request === "login") {
    return ["A client needs a valid token, or rules that let visitors in. See ", users, "."];
  }
  if (standing === "nobody") return ["The client has to log in to a database first."];
  if (standing === "visitor") return ["Only an admin or a client with a token may ask for this."];
  const list = await ask(db, ["get-permissions", user ?? "all"]);
  const has = list === "<Empty>" ? "no permission list" : ["the permissions ", h("code", {}, list)];
  return [user === null ? "The token has " : "This user has ", has, " under ", users, "."].flat();
}

/** Open a dialog that explains a refusal. @param {Context} context @param {Refusal} refusal */
async function explainRefusal(context, refusal) {
  const { user, roles, key, request, reason, action, standing, kind } = refusal;
  const title = "Why was this refused?";
  const facts = h(
    "p",
    {},
    h("code", { class: "strong" }, `${request} ${key ?? ""}`),
    below(`${moment(refusal.time)} · ${explain(reason)}`),
  );
  if (standing !== "visitor" || kind !== "forbidden" || action === null || key === null) {
    return dialog(title, facts, notice("info", await advice(context, refusal)));
  }
  const given = { user: user ?? "", roles, key, action: await actionOf(context, refusal) };
  const asking = question(context, given).element;
  const text =
    "This result is for the current rules and data. The node does not keep the value, " +
    "the claims or the query options of a request, so add them here.";
  dialog(title, facts, h("p", { class: "hint" }, text), asking);
  asking.requestSubmit();
}

/** Make the card that lists the requests that the node has recently refused.
 * @param {Context} context */
export function refusalsCard(context) {
  const { db, session, database, signal } = context;
  const load = async () => {
    /** @type {{refusals: Refusal[]}} */
    const { refusals } = await db.request("refusals", {}, { signal });
    const { counters, replicas } = JSON.parse(await ask(db, ["cluster-state", "json"]));
    // Also keep refusals for unknown databases: the client may have misspelt this one's name.
    const others = session.databases.map(({ name }) => name).filter((name) => name !== database);
    const own = refusals.filter((refusal) => !others.includes(refusal.database ?? ""));
    return { own, pages: counters.pages_refused, isAlone: replicas.length < 2 };
  };
  /** @param {Refusal} refusal */
  const row = (refusal) => [
    [
      h("span", { class: "line" }, moment(refusal.time)),
      refusal.count > 1 && badge(`${refusal.count} times`, "warn"),
    ],
    who(refusal),
    h(
      "span",
      { class: "line" },
      badge(refusal.request),
      clipped(refusal.key ?? (refusal.request === "login" ? (refusal.database ?? "") : "")),
    ),
    h("div", { class: "prose" }, explain(refusal.reason)),
    withId(
      JSON.stringify({ ...refusal, time: 0, count: 0 }),
      button("Why?", () => explainRefusal(context, refusal)),
    ),
  ];
  const origins =
    "because of their origin or host. The server log names them, and says what to set.";
  const nothing = "When a login, a read or a write is refused, it appears here with its reason.";
  const elsewhere = "Each node and each worker lists only the refusals of its own clients.";
  const { element } = panel(signal, REFRESH_MS, load, ({ own, pages, isAlone }) => [
    pages > 0 &&
      notice("warn", `The node has also refused ${counted(pages, "request")} of pages ${origins}`),
    own.length
      ? records("Refusals", ["Time", "Who", "Request", "Reason", "Details"], own.map(row))
      : empty("shield", "Nobody was refused", nothing),
    !isAlone && h("p", { class: "hint foot" }, elsewhere),
  ]);
  const text = "The node keeps the last 100 since its start, without values or tokens.";
  return card({ title: "Latest refusals", text }, element);
}

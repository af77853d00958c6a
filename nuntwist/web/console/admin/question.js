// The form that tests whether the access rules allow a given user an action on a key.

import { read } from "../changes.js";
import { fill, h, update } from "../ui/dom.js";
import { current } from "../ui/outdated.js";
import { explain, field, form, input, notice, repeat, submitButton } from "../ui/ui.js";

/** @import { Context } from "../views.js" */

const REFRESH_MS = 3_000;
export const ACTIONS = ["read", "list", "create", "update", "delete", "publish"];
const WITH_VALUE = ["create", "update", "publish"];
/** The actions for which the form shows the Claims field. Only their access rules can have
 * requirements (extra conditions on a write), and only those read the claims of a sign-in token. */
const WITH_CLAIMS = ["create", "update", "delete"];

/** Parse the JSON text of a form field; returns undefined if the field is empty.
 * @param {{value: string}} control @param {string} name what it holds, for the error */
export function parsed({ value }, name) {
  try {
    return value.trim() ? JSON.parse(value) : undefined;
  } catch (error) {
    throw new Error(`${name} must be JSON. ${explain(error)}`);
  }
}

/** Make the notice for the result of `check_access`.
 * @param {Context} context @param {{allowed: boolean, template: string | null, reason: string}} result
 * @param {(template: string) => void} [showRule] */
function verdictNotice({ link }, { allowed, template, reason }, showRule) {
  const onclick = (/** @type {Event} */ event) => {
    if (!showRule || !template) return;
    event.preventDefault();
    showRule(template);
  };
  const rule = template && h("a", { href: link("access", { template }), onclick }, "Show the rule");
  const why = allowed ? ["The rule says ", h("code", {}, reason), "."] : explain(reason);
  const title = h("strong", {}, allowed ? "Allowed. " : "Refused. ");
  return current(notice(allowed ? "good" : "warn", title, why, " ", rule));
}

/** Make the box for the verdict. It asks the node again and again, because a verdict changes with
 * the rules and with the data.
 * @param {Context} context @param {(template: string) => void} [showRule] */
function liveVerdict(context, showRule) {
  const element = h("div", { class: "problem", role: "status" });
  /** The parameters of the shown verdict. @type {object | undefined} */
  let asked;
  const clear = () => {
    asked = undefined;
    fill(element);
  };
  /** @param {object} params */
  const show = async (params) => {
    asked = params;
    const result = await read((signal) => context.db.request("check_access", params, { signal }));
    if (asked === params) update(element, verdictNotice(context, result, showRule));
  };
  const refresh = async () => {
    const params = asked;
    if (!params || !element.isConnected || !element.hasChildNodes()) return;
    await show(params).catch((error) => {
      if (asked === params) update(element, notice("warn", explain(error)));
    });
  };
  repeat(REFRESH_MS, context.signal, refresh);
  return { element, clear, show, refresh };
}

/** Make the form that asks the node whether the access rules allow a user an action on a key.
 * Its `refresh` brings the verdict up to date at once.
 * @param {Context} context
 * @param {{user: string, roles: string[], action: string, key: string}} [given] initial values
 * @param {(template: string) => void} [showRule] shows a rule without leaving the form */
export function question(context, given, showRule) {
  const user = input({ value: given?.user ?? "anon:someone", class: "mono" });
  const roles = input({ value: given?.roles.join(", "), placeholder: "none" });
  const key = input({ value: given?.key, required: true, class: "mono" });
  const options = ACTIONS.map((name) => h("option", { selected: name === given?.action }, name));
  const action = h("select", {}, options);
  const value = h("textarea", { rows: 2, spellcheck: "false", placeholder: '{"text": "Hello"}' });
  const valueField = field("Value", value, "JSON, for the schema and the requirements.");
  const query = input({ class: "mono", placeholder: '{"order_by": "at"}' });
  const queryField = field("Query options", query, 'JSON, such as {"where": {"done": false}}.');
  const claims = input({ class: "mono", placeholder: '{"plan": "pro"}' });
  const claimsField = field("Claims", claims);
  const verdict = liveVerdict(context, showRule);
  const reset = () => {
    valueField.hidden = !WITH_VALUE.includes(action.value);
    queryField.hidden = action.value !== "list";
    claimsField.hidden = !WITH_CLAIMS.includes(action.value);
    verdict.clear();
  };
  const submit = async () => {
    verdict.clear();
    await verdict.show({
      action: action.value,
      key: key.value.trim(),
      user: user.value.trim() || null,
      roles: roles.value.split(/[\s,]+/).filter(Boolean),
      ...(!valueField.hidden && { value: parsed(value, "The value") }),
      ...(!queryField.hidden && { value: parsed(query, "The options") }),
      ...(!claimsField.hidden && { claims: parsed(claims, "The claims") }),
    });
    verdict.element.scrollIntoView({ block: "nearest" });
  };
  const element = form(
    submit,
    // If the form was prefilled from a refused request, show the result of the check above the
    // fields.
    given && verdict.element,
    field("Key or pattern", key),
    field("User", user, "Such as signed:ann, or empty for no user."),
    h("div", { class: "action-and-roles" }, field("Action", action), field("Roles", roles)),
    valueField,
    queryField,
    claimsField,
    !given && verdict.element,
    h("div", { class: "row end" }, submitButton("Check", "")),
  );
  element.addEventListener("input", reset);
  reset();
  return { element, refresh: verdict.refresh };
}

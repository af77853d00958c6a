// The dialog in which the admin calls a query or a transaction, as the admin or as a visitor.

import { parsed } from "../admin/question.js";
import { change, read } from "../changes.js";
import { fill, h } from "../ui/dom.js";
import { coloured, faultOf, indented } from "../ui/json.js";
import { dialog, explain, field, form, input, notice, output, submitButton } from "../ui/ui.js";

/** @import { Context } from "../views.js" */
/** @import { FunctionInfo } from "./functions.js" */

/** The maximum number of characters of a result that are shown. */
const MAX_SHOWN = 30_000;

/** Show what a call has returned. It stays text, so that long numbers keep their digits.
 * @param {string} response the JSON object with the `value` */
function result(response) {
  const value =
    /^\{\s*"value"\s*:(.*?)(?:,"position":"[^"]*")?\}\s*$/s.exec(response)?.[1] ?? response;
  if (value === "null") return notice("good", "The call has succeeded, and returned nothing.");
  const isLong = value.length > MAX_SHOWN;
  const text = isLong ? `${value.slice(0, MAX_SHOWN)}…` : coloured(indented(value));
  return [
    notice("good", `The call has succeeded. ${isLong ? "Its result begins:" : "It returned:"}`),
    output("Result", text),
  ];
}

/** Make the fields that choose the caller. `search` returns the query string for that caller. */
function callerFields() {
  const choice = h("select", {}, h("option", {}, "The admin"), h("option", {}, "A visitor"));
  const user = input({ value: "anon:someone", class: "mono" });
  const roles = input({ placeholder: "none" });
  const claims = input({ class: "mono", placeholder: '{"plan": "pro"}' });
  const details = h(
    "div",
    { class: "stack", hidden: true },
    field("User", user, "Such as signed:ann, or empty for no user. The rules apply."),
    field("Roles", roles),
    field("Claims", claims),
  );
  choice.onchange = () => {
    details.hidden = choice.selectedIndex === 0;
  };
  const search = () => {
    if (details.hidden) return "";
    const visitor = {
      user: user.value.trim() || null,
      roles: roles.value.split(/[\s,]+/).filter(Boolean),
      claims: parsed(claims, "The claims"),
    };
    return `?visitor=${encodeURIComponent(JSON.stringify(visitor))}`;
  };
  return { fields: [field("Run as", choice), details], search };
}

/** Open the dialog.
 * @param {Context} context @param {FunctionInfo} info
 * @param {() => void} onCalled runs after each call, also one that has failed */
export function openCall({ session, database }, { name, kind, parameters }, onCalled) {
  const isQuery = kind === "query";
  const caller = callerFields();
  const all = Object.entries(parameters ?? {});
  const required = all.filter(([, isRequired]) => isRequired).map(([key]) => [key, null]);
  const optional = all.filter(([, isRequired]) => !isRequired).map(([key]) => key);
  const area = h("textarea", { rows: 4, spellcheck: "false", autocapitalize: "off" });
  area.value = JSON.stringify(Object.fromEntries(required), null, 2);
  const hint = `A JSON object.${optional.length ? ` Optional: ${optional.join(", ")}.` : ""}`;
  const outcome = h("div", { class: "problem stack", role: "status" });
  const submit = async () => {
    fill(outcome);
    const fault = faultOf(area.value);
    if (fault) {
      area.setSelectionRange(fault.at, fault.at + fault.length);
      area.focus();
      throw new Error(`The arguments are not JSON. ${explain(fault)}`);
    }
    const body = `{"name":${JSON.stringify(name)},"args":${area.value}}`;
    const path = (isQuery ? "read_call" : "call") + caller.search();
    /** @param {AbortSignal} signal */
    const send = async (signal) => {
      const response = await session.rest(database, path, { body, signal });
      return response.text();
    };
    try {
      fill(outcome, result(await (isQuery ? read(send) : change(send))));
      outcome.scrollIntoView({ block: "nearest" });
    } finally {
      onCalled();
    }
  };
  dialog(
    `Call ${name}`,
    h(
      "p",
      { class: "hint" },
      isQuery ? "A query only reads." : `Its writes to ${database} are real.`,
    ),
    form(
      submit,
      field("Arguments", area, hint),
      ...caller.fields,
      outcome,
      h("div", { class: "row end" }, submitButton("Call")),
    ),
  );
  area.focus();
}

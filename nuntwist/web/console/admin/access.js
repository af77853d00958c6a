// The Access view: a database's access rules, recently denied requests, and users and tokens.

import { fill, h } from "../ui/dom.js";
import { tabs } from "./panels.js";
import { question } from "./question.js";
import { refusalsCard } from "./refusals.js";
import { RulesCard } from "./rules.js";
import { card, heading } from "../ui/ui.js";
import { usersCard } from "./users.js";
import { visitorsCard } from "./visitors.js";

/** @import { Context, View } from "../views.js" */

/** @param {Context} context */
function rulesTab(context) {
  const text = "This tests the saved rules against the current data. Nothing is written.";
  const rules = new RulesCard(context, () => asking.refresh());
  const asking = question(context, undefined, (template) => rules.showRule(template));
  const aside = card({ title: "May this user do that?", text }, asking.element);
  return h("div", { class: "with-aside" }, rules.element, aside);
}

/** @type {View} */
export const accessView = {
  name: "access",
  title: "Access",
  icon: "shield",
  needsDatabase: true,
  show(context) {
    fill(
      context.root,
      heading("Access", `Who may read and write ${context.database}, and who was refused.`),
      tabs(context, "access", [
        ["", "Rules", rulesTab],
        ["refusals", "Refusals", refusalsCard],
        ["users", "Users and tokens", (context) => [usersCard(context), visitorsCard(context)]],
      ]),
    );
  },
};

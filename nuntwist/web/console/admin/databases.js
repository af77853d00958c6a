// The list of databases, and the form that creates one. A first visit begins here.

import { requestChange } from "../changes.js";
import { fill, h } from "../ui/dom.js";
import { order, panel, withId } from "./panels.js";
import { issueToken, rememberLogin, showToken } from "./tokens.js";
import {
  badge,
  button,
  card,
  dialog,
  explain,
  field,
  form,
  heading,
  input,
  number,
  submitButton,
  table,
  toast,
} from "../ui/ui.js";

/** @import { Context, View } from "../views.js" */

const REFRESH_MS = 3_000;
const COLUMNS = ["Name", "Keys", "Sessions", "Access", "Conflict strategy"];
const STARTER_RULES = `# Visitors of your pages need no token. They may do only what these rules allow.

[auth]
anonymous = "2000/hour"  # So many new visitors may come from one address.

# Everybody reads the notes and adds some. Only its author changes or removes a note.
[keys."notes/{id}"]
list = "anyone"
create = "anyone"
update = "owner"
delete = "owner"
owner = "author"
rate = "30/minute"
max_bytes = "2KiB"
`;

/** Make the form that creates a database and then shows how to connect to it.
 * @param {Context} context */
function creation({ session, link }) {
  const name = input({ required: true, placeholder: "my-app", pattern: "[^\\s]+" });
  const withRules = h("input", { type: "checkbox", checked: true });
  const submit = async () => {
    const database = name.value;
    const token = await issueToken(database, (token) =>
      order(session.admin, ["create-db", database, token]),
    );
    const db = session.connect(database);
    const isRemembered = await rememberLogin({ session, database, db }, { token, isUnsaved: true });
    if (withRules.checked) {
      // The token is shown only once, so a failure here must not prevent the user from seeing it.
      await requestChange(db, "set_rules", { text: STARTER_RULES }).catch((error) =>
        toast(`Check the rules under Access. ${explain(error)}`, "bad"),
      );
    }
    db.close();
    if (!isRemembered) return showToken(database, token);
    await session.refresh().catch(() => {});
    location.hash = link("connect", { db: database });
  };
  const hint = "Visitors can read and add notes/…, and change their own. All else needs the token.";
  return form(
    submit,
    field("Name", name, "It has no spaces. Clients name it when they connect."),
    h(
      "label",
      { class: "choice" },
      withRules,
      h("span", {}, "Add starter rules", h("span", { class: "hint" }, hint)),
    ),
    h("div", { class: "row end" }, submitButton("Create database")),
  );
}

/** @param {Context} context @param {import("../session.js").DatabaseInfo} database */
const databaseRow = ({ link }, { name, keys, sessions, has_rules, is_linked, strategy }) => [
  withId(name, h("a", { href: link("data", { db: name }), class: "strong" }, name)),
  number(keys),
  number(sessions),
  [has_rules ? badge("Rules", "good") : badge("Tokens only"), is_linked && badge("Linked", "info")],
  strategy,
];

/** @type {View} */
export const databasesView = {
  name: "databases",
  title: "Databases",
  icon: "database",
  needsDatabase: false,
  async show(context) {
    const { root, session, signal } = context;
    await session.refresh();
    if (!session.databases.length) {
      const text = "A database holds keys with JSON values, and tells its clients of each change.";
      root.classList.add("narrow");
      fill(
        root,
        heading("Welcome to nuntwist", "The node is running. It has no database yet."),
        card({ title: "Create your first database", text }, creation(context)),
      );
      return;
    }
    const create = () => dialog("New database", creation(context)).querySelector("input")?.focus();
    const load = async () => {
      await session.refresh();
      return session.databases;
    };
    const listed = panel(signal, REFRESH_MS, load, (databases) =>
      table(
        "Databases",
        COLUMNS,
        databases.map((database) => databaseRow(context, database)),
      ),
    );
    fill(
      root,
      heading(
        "Databases",
        "Each has its own keys, tokens and rules.",
        button("New database", create, { icon: "plus", kind: "primary" }),
      ),
      h("div", { class: "card" }, listed.element),
    );
  },
};

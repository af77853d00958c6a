// The users of a database, their permissions, and their tokens.

import { checkUnchanged } from "../changes.js";
import { h } from "../ui/dom.js";
import { below, order, panel, records, withId } from "./panels.js";
import {
  createUser,
  issueToken,
  readAccess,
  rememberLogin,
  setPermissions,
  showToken,
  USER_PREFIX,
} from "./tokens.js";
import {
  badge,
  button,
  card,
  clipped,
  confirm,
  dialog,
  field,
  form,
  input,
  submitButton,
  toast,
} from "../ui/ui.js";

/** @import { Context } from "../views.js" */
/** @typedef {Context & {refresh: () => Promise<void>}} Users */
/** A user, its permission list, and the version of its token. `name` is null for clients that use
 * the database's own token.
 * @typedef {{name: string | null, list: string | null, version: string | null}} Holder */

const PAGE = 25;
const REFRESH_MS = 15_000;
const SYNTAX =
  "Write letters, a space and patterns, as in “rwl cards/*,=title|i =count”. " +
  "The letters are r (read), w (write), i (increment), x (remove), l (list), a (arbiter) and s (link). " +
  "Without any l, each r also allows listing.";

/** Change a user, unless somebody else has changed its token or its permissions since it was shown.
 * @template T @param {Users} users @param {Holder} holder @param {() => Promise<T>} send */
async function changeUser({ db, refresh }, { name, version, list }, send) {
  const what = name ? `the user ${name}` : "the database token";
  try {
    await checkUnchanged(what, { version, list }, (signal) => readAccess(db, name, signal));
    return await send();
  } finally {
    refresh();
  }
}

/** @param {Users} users */
function create({ db, refresh }) {
  const name = input({ required: true, placeholder: "backend" });
  const list = input({ required: true, value: "rl *", class: "mono" });
  const submit = async () => {
    const token = await createUser(db, name.value, list.value).finally(() => void refresh());
    box.close();
    showToken(name.value, token);
  };
  const end = h("div", { class: "row end" }, submitButton("Create user"));
  const box = dialog(
    "New user",
    form(submit, field("Name", name), field("Permissions", list, SYNTAX), end),
  );
  name.focus();
}

/** @param {Users} users @param {Holder} holder */
function editPermissions(users, holder) {
  const { name, list } = holder;
  const text = input({ required: true, value: list ?? (name ? "" : "rwixl *"), class: "mono" });
  const submit = async () => {
    await changeUser(users, holder, () => setPermissions(users.db, name ?? "all", text.value));
    box.close();
    toast("The permissions are in force.");
  };
  const end = h("div", { class: "row end" }, submitButton("Save permissions"));
  const title = `Permissions of ${name ?? "the database token"}`;
  const box = dialog(title, form(submit, field("Permissions", text, SYNTAX), end));
  text.focus();
}

/** @param {Users} users @param {Holder} holder */
function replaceToken(users, holder) {
  const { db, database } = users;
  const { name } = holder;
  const closes = h("input", { type: "checkbox" });
  const submit = async () => {
    const words = ["set-token", closes.checked ? "close" : "keep", ...(name ? [name] : [])];
    const token = await changeUser(users, holder, () =>
      issueToken(name ?? database, (token) => order(db, [...words, token])),
    );
    box.close();
    showToken(name ?? database, token);
    if (!name) await rememberLogin(users, { token, isUnsaved: false });
  };
  const anonymous = name ? "" : " Anonymous visitors keep their ids.";
  const box = dialog(
    `Replace the token of ${name ?? database}?`,
    form(
      submit,
      h("p", {}, `Nobody can log in with the old token afterwards.${anonymous}`),
      h("label", { class: "choice" }, closes, "Also close the sessions that use the old token"),
      h("div", { class: "row end" }, submitButton("Replace token", "danger")),
    ),
  );
}

/** @param {Users} users @param {Holder} holder @param {string} name */
async function remove(users, holder, name) {
  const text = "Its token and its permissions are removed, and its sessions are closed.";
  if (!(await confirm(`Remove the user ${name}?`, text, "Remove"))) return;
  await changeUser(users, holder, () => order(users.db, ["drop-user", name]));
  toast("The user was removed.");
}

/** @param {Users} users @param {Holder} holder */
function row(users, holder) {
  const { name, list } = holder;
  const actions = [
    button("Permissions", () => editPermissions(users, holder)),
    button("New token", () => replaceToken(users, holder)),
    name &&
      button(`Remove ${name}`, () => remove(users, holder, name), {
        icon: "trash",
        kind: "quiet",
        hideLabel: true,
      }),
  ];
  const unlisted = name ? badge("Nothing", "warn") : badge("All keys", "info");
  return [
    name
      ? clipped(name)
      : [h("span", { class: "line" }, "Database token"), below("Clients that name no user")],
    list === null ? unlisted : clipped(list),
    h(
      "div",
      { class: "line" },
      actions.map((action, at) => action && withId(`${at} ${name ?? ""}`, action)),
    ),
  ];
}

/** Make the card with the users. @param {Context} context */
export function usersCard(context) {
  const { db, signal } = context;
  const search = input({
    type: "search",
    "aria-label": "Find a user",
    placeholder: "Name begins with…",
  });
  const load = async () => {
    // Query the keys that store the users, because `list-users` has no limit on its output. Their
    // values are token hashes, which the node masks in the response.
    const query = { pattern: `${USER_PREFIX}${search.value.replace(/[\s*]/g, "")}*`, limit: PAGE };
    /** @type {{entries: {key: string}[], more: boolean}} */
    const { entries, more } = await db.request("get", query, { signal });
    const names = [null, ...entries.map(({ key }) => key.slice(USER_PREFIX.length))];
    const holders = await Promise.all(
      names.map(async (name) => ({ name, ...(await readAccess(db, name, signal)) })),
    );
    return { holders, more, isSearch: !!search.value };
  };
  /** @returns {Promise<void>} */
  const refresh = () => listed.refresh();
  const users = { ...context, refresh };
  const listed = panel(signal, REFRESH_MS, load, ({ holders, more, isSearch }) => {
    const none = isSearch
      ? "No name begins with that text."
      : "No program has a name and a token of its own yet.";
    const note = more ? `These are the first ${PAGE} users. Type a name to find others.` : none;
    return [
      records(
        "Users",
        ["Name", "May use", "Actions"],
        holders.map((holder) => row(users, holder)),
      ),
      (more || holders.length === 1) && h("p", { class: "hint foot" }, note),
    ];
  });
  search.addEventListener("input", refresh);
  const add = button("New user", () => create(users), { icon: "plus", kind: "primary" });
  const text = "Your servers and scripts log in with these. Permissions say what they may do.";
  return card({ title: "Users with a token", text, actions: [search, add] }, listed.element);
}

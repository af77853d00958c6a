// The users of a database, their permissions, and their tokens. A token is shown once.

import { h } from "../ui/dom.js";
import { ask, below, panel, records, withId } from "./panels.js";
import { command, newToken } from "../session.js";
import {
  badge,
  button,
  card,
  clipped,
  confirm,
  copyButton,
  dialog,
  field,
  form,
  input,
  notice,
  submitButton,
  toast,
} from "../ui/ui.js";

/** @import { Context } from "../views.js" */
/** @typedef {Context & {refresh: () => Promise<void>}} Users */
/** A user and its permission list. `name` is null for clients that use the database's own token.
 * @typedef {{name: string | null, list: string | null}} Holder */

const PAGE = 25;
const REFRESH_MS = 15_000;
const USER_PREFIX = "$$user_";
const SYNTAX =
  "Write letters, a space and patterns, as in “rwl cards/*,=title|i =count”. " +
  "The letters are r (read), w (write), i (increment), x (remove), l (list), a (arbiter) and s (link). " +
  "Without any l, each r also allows listing.";

/** @param {string} title @param {string} token */
function showToken(title, token) {
  const box = dialog(
    title,
    h(
      "div",
      { class: "row" },
      h("code", { class: "token grow" }, token),
      copyButton("Copy the token", token),
    ),
    notice("warn", "Copy it now. The node keeps only its hash, so it cannot be shown again."),
    h(
      "div",
      { class: "row end" },
      button("Done", () => box.close(), { kind: "primary" }),
    ),
  );
}

/** @param {Users} users */
function create({ db, refresh }) {
  const name = input({ required: true, placeholder: "backend" });
  const list = input({ required: true, value: "rl *", class: "mono" });
  const token = newToken();
  const submit = async () => {
    // If an earlier submit created the user but its permissions were refused, only set those.
    if (!name.disabled) {
      // Check first, because `create-user` would replace the token of an existing user.
      const { version } = await db.request("get", { key: USER_PREFIX + name.value });
      if (version) throw new Error("There is a user of that name already");
      await ask(db, "create-user", name.value, token);
      name.disabled = true;
    }
    await command(db, `set-permissions ${name.value} ${list.value.trim()}`).finally(refresh);
    box.close();
    showToken(`The token of ${name.value}`, token);
  };
  const end = h("div", { class: "row end" }, submitButton("Create user"));
  const box = dialog(
    "New user",
    form(submit, field("Name", name), field("Permissions", list, SYNTAX), end),
  );
  name.focus();
}

/** @param {Users} users @param {Holder} holder */
function editPermissions({ db, refresh }, { name, list }) {
  const text = input({ required: true, value: list ?? (name ? "" : "rwixl *"), class: "mono" });
  const submit = async () => {
    await command(db, `set-permissions ${name ?? "all"} ${text.value.trim()}`);
    box.close();
    toast("The permissions are in force.");
    await refresh();
  };
  const end = h("div", { class: "row end" }, submitButton("Save permissions"));
  const title = `Permissions of ${name ?? "the database token"}`;
  const box = dialog(title, form(submit, field("Permissions", text, SYNTAX), end));
  text.focus();
}

/** @param {Users} users @param {Holder} holder */
function replaceToken({ db, session, database }, { name }) {
  const closes = h("input", { type: "checkbox" });
  const submit = async () => {
    const token = newToken();
    await ask(db, "set-token", closes.checked ? "close" : "keep", ...(name ? [name] : []), token);
    if (!name) session.tokens.set(database, token);
    box.close();
    showToken(`The token of ${name ?? database}`, token);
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

/** @param {Users} users @param {string} name */
async function remove({ db, refresh }, name) {
  const text = "Its token and its permissions are removed, and its sessions are closed.";
  if (!(await confirm(`Remove the user ${name}?`, text, "Remove"))) return;
  await ask(db, "drop-user", name);
  toast("The user was removed.");
  await refresh();
}

/** @param {Users} users @param {Holder} holder */
function row(users, holder) {
  const { name, list } = holder;
  const actions = [
    button("Permissions", () => editPermissions(users, holder)),
    button("New token", () => replaceToken(users, holder)),
    name &&
      button(`Remove ${name}`, () => remove(users, name), {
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
    const lists = await Promise.all(names.map((name) => ask(db, "get-permissions", name ?? "all")));
    const holders = names.map((name, at) => ({
      name,
      list: lists[at] === "<Empty>" ? null : lists[at],
    }));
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

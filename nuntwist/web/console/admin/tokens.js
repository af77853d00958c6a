// Makes new tokens and users. The node keeps only the hash of a token, so it is shown once.

import { isUnknown, read, requestChange } from "../changes.js";
import { newToken } from "../session.js";
import { h } from "../ui/dom.js";
import { markUnsaved } from "../ui/unsaved.js";
import { button, copyButton, dialog, notice } from "../ui/ui.js";
import { ask, order } from "./panels.js";

/** @import { Database } from "../../nuntwist.js" */
/** @import { KnownLogin } from "../session.js" */
/** @import { Context } from "../views.js" */

export const USER_PREFIX = "$$user_";
const TOKEN_KEY = "$$token";

/** Show a token, with a button that copies it.
 * @param {string} token @param {() => void} onCopied is also called after Ctrl+C */
export function tokenRow(token, onCopied) {
  const code = h("code", { class: "token", oncopy: onCopied }, token);
  const row = h("div", { class: "row" }, code, copyButton("Copy the token", token, onCopied));
  return { row, code };
}

/** Open a dialog with a token. It counts as unsaved until the user copies it or presses Done.
 * @param {string} owner @param {string} token
 * @param {string} [doubt] why it may not be valid */
export function showToken(owner, token, doubt) {
  const advice = "Copy it now. The node keeps only its hash, so it cannot be shown again.";
  const { row, code } = tokenRow(token, () => markUnsaved(code, false));
  code.classList.add("grow");
  markUnsaved(code, true);
  const box = dialog(
    `The token of ${owner}`,
    row,
    notice("warn", doubt && h("p", { class: "strong" }, doubt), advice),
    h(
      "div",
      { class: "row end" },
      button("Done", () => box.close(), { kind: "primary" }),
    ),
  );
}

/** Keep a token that was just stored, for the examples of Connect. Returns false if its version
 * cannot be read, because the console could then not tell when it is replaced.
 * @param {Pick<Context, "session" | "database" | "db">} context
 * @param {Omit<KnownLogin, "version">} login */
export async function rememberLogin({ session, database, db }, login) {
  const reading = read((signal) => readVersion(db, login.user ?? null, signal));
  const version = await reading.catch(() => null);
  if (version) session.logins.set(database, { ...login, version });
  return !!version;
}

/** Return the remembered login of a database, unless its token has been replaced or removed.
 * @param {Context} context */
export async function currentLogin({ session, database, db, signal }) {
  const login = session.logins.get(database);
  if (!login) return undefined;
  const version = await readVersion(db, login.user ?? null, signal);
  const isReplaced = version !== login.version && session.logins.get(database) === login;
  if (isReplaced) session.logins.delete(database);
  return session.logins.get(database);
}

/** Store a new token, and return it. If the outcome is unknown, the token may be in force, so it is
 * shown before this fails.
 * @param {string} owner @param {(token: string) => Promise<unknown>} store */
export async function issueToken(owner, store) {
  const token = newToken();
  try {
    await store(token);
  } catch (error) {
    const doubt = "The node did not respond. If it has made the change, this is the token.";
    if (isUnknown(error)) showToken(owner, token, doubt);
    throw error;
  }
  return token;
}

/** Read the version of a token; null if there is none.
 * @param {Database} db @param {string | null} name a user, or null for the database's own token
 * @param {AbortSignal} signal @returns {Promise<string | null>} */
async function readVersion(db, name, signal) {
  const key = name === null ? TOKEN_KEY : USER_PREFIX + name;
  const { version = null } = await db.request("get", { key }, { signal });
  return version;
}

/** Read the version of a token, and its permission list. Each is null if there is none.
 * @param {Database} db @param {string | null} name a user, or null for the database's own token
 * @param {AbortSignal} signal @returns {Promise<{version: string | null, list: string | null}>} */
export async function readAccess(db, name, signal) {
  const [version, list] = await Promise.all([
    readVersion(db, name, signal),
    ask(db, ["get-permissions", name ?? "all"], signal),
  ]);
  return { version, list: list === "<Empty>" ? null : list };
}

/** Set a permission list. @param {Database} db @param {string} name @param {string} list */
export const setPermissions = (db, name, list) =>
  requestChange(db, "command", { text: `set-permissions ${name} ${list.trim()}` });

/** Create a user with its permissions, and return its token. If the permissions are refused, no
 * user is left.
 * @param {Database} db @param {string} name @param {string} list */
export async function createUser(db, name, list) {
  // Check first, because the commands would replace the token and the list of an existing name.
  const found = await read((signal) => readAccess(db, name, signal));
  if (found.version) throw new Error("There is a user of that name already");
  if (found.list !== null && found.list !== list.trim()) {
    throw new Error(`That name has the permissions “${found.list}” already`);
  }
  return issueToken(name, async (token) => {
    // The user comes first, because only this command refuses a reserved name such as `all`.
    await order(db, ["create-user", name, token]);
    try {
      await setPermissions(db, name, list);
    } catch (error) {
      if (isUnknown(error)) throw error;
      await order(db, ["drop-user", name]).catch((failure) => {
        showToken(name, token, "The permissions were refused, and the user may still exist.");
        throw new Error(`The user may still exist. ${failure.message}`);
      });
      throw error;
    }
  });
}

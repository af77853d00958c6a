// The connection, and the transactions that write several keys.
import { connect } from "nuntwist";
import { Accounts } from "nuntwist/accounts";
import type { Schema } from "../schema";

// The page has no token of the database. rules.toml says what its users may do.
const settings = {
  url: import.meta.env.VITE_NUNTWIST_URL ?? location.origin,
  database: "chat",
  persist: true,
};
export const accounts = import.meta.env.VITE_ACCOUNTS ? new Accounts<Schema>(settings) : undefined;
export const { getToken } = accounts ?? window;
export const db = accounts?.db ?? connect<Schema>({ ...settings, getToken });

// Reload the page after an edit of this file. A hot update would leave the old connection open.
import.meta.hot?.accept(() => location.reload());

export type MessageKey = `messages/${string}/${string}/${string}`;
export type Message = Schema["queries"]["history"]["returns"]["items"][number];

const WEEK_MS = 7 * 24 * 3600 * 1000;

const randomCode = () =>
  Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");

export const idOf = (key: string) => key.slice(key.lastIndexOf("/") + 1);
export const authorOf = (messageKey: string) => messageKey.split("/")[2];
/** The last segments of the keys of a result. */
export const idsOf = (keys?: Map<string, unknown>) => [...(keys?.keys() ?? [])].map(idOf);

export async function createRoom(name: string) {
  const room = randomCode().slice(0, 12);
  await db.transaction([
    { key: `rooms/${room}`, value: { name } },
    { key: `members/${room}/${db.user}`, value: true },
    { key: `moderators/${room}/${db.user}`, value: true },
    { key: `joined/${db.user}/${room}`, value: { seen: 0 } },
  ]);
  return room;
}

export const invite = (room: string, name: string) =>
  db.set(`invites/${room}/${randomCode()}`, name, { ttl_ms: WEEK_MS });

export const join = (room: string, code: string) =>
  db.transaction([
    { key: `joined/${db.user}/${room}`, value: { code, seen: 0 } },
    { key: `members/${room}/${db.user}`, value: true },
  ]);

const removal = (key: string): { op: "remove"; key: string } => ({ op: "remove", key });

/** Remove a member, and revoke the invitations, with which the member could return. */
export async function expel(room: string, user: string) {
  const invitations = await db.query(`invites/${room}/*`);
  await db.transaction([
    { op: "remove", key: `typing/${room}/${user}` },
    { op: "remove", key: `moderators/${room}/${user}` },
    { op: "remove", key: `members/${room}/${user}` },
    ...Array.from(invitations.entries.keys(), removal),
  ]);
}

/** Have the node remove the user's keys, and then discard the identity. */
export async function deleteAccount() {
  if (accounts) return accounts.delete();
  await db.call("delete_account");
  const signedOut = db.signOut({ forget: true });
  // With an OpenID provider, the user logs in there again and does not become anonymous.
  await (getToken ? Promise.allSettled([signedOut, db.signIn(getToken)]) : signedOut);
}

// What a browser remembers of its users in `localStorage`: the token of its anonymous user, and who
// has last logged in with each kind of credential. This file also opens and deletes their cache.

import { matches, publicName, rounded } from "./values.js";

/** @import { Settings } from "./nuntwist.js" */
/** The result of a login. `ahead` is the node's time minus `Date.now()`, in milliseconds.
 * @typedef {{user: string | null, roles: string[], ahead: number}} Login */

/** The most credentials whose last login is remembered. Each fixed token counts as one. */
const MAX_LOGINS = 8;

/** The kind of a credential. A fixed token is a kind of its own, and only its hash is stored.
 * @param {Settings} settings */
export const kindOf = ({ getToken, token, user, database }) => {
  if (getToken || !token) return getToken ? "getToken" : "anonymous";
  // `publicName` takes 55 characters: the 32 of the previous hash, and 23 of the text.
  const text = encodeURI(JSON.stringify([database, user, token]));
  return (text.match(/.{1,23}/g) ?? []).reduce((hash, part) => publicName(hash + part), "");
};

/** Use `localStorage`, unless there is none, as in Node.js, or the browser forbids it.
 * @template T @param {(storage: Storage) => T} action */
const locally = (action) => {
  try {
    return action(localStorage);
  } catch {
    // The callers work without the storage.
  }
};

/** The users of one database. Without `localStorage`, only the anonymous token is remembered, for
 * as long as this object lasts. */
export class Users {
  /** The anonymous token that this page last received. @type {string | undefined} */
  ownToken;
  #tokenName;
  #loginsName;
  #cacheName;
  #remembers;

  /** @param {string} scope Distinguishes the databases that one origin uses.
   * @param {boolean} remembers whether logins are remembered */
  constructor(scope, remembers) {
    this.#tokenName = `nuntwist user ${scope}`;
    this.#loginsName = `nuntwist logins ${scope}`;
    this.#cacheName = `nuntwist cache ${scope}`;
    this.#remembers = remembers;
  }

  /** The token with which to log in anonymously. Another tab may have stored it. */
  readToken() {
    return (locally((storage) => storage.getItem(this.#tokenName)) ?? this.ownToken) || undefined;
  }

  /** An empty token discards the anonymous user. If the item were removed instead, another tab would
   * log in with its `ownToken`, and store that again. @param {string} token */
  keepToken(token) {
    this.ownToken = token;
    locally((storage) => storage.setItem(this.#tokenName, token));
  }

  /** The last login with the same kind of credential. @param {Settings} settings */
  lastLogin(settings) {
    return this.#logins()?.get(kindOf(settings));
  }

  /** @param {Settings} settings @param {Login} login */
  keepLogin(settings, login) {
    const logins = this.#logins();
    if (!logins) return;
    const kind = kindOf(settings);
    logins.delete(kind);
    const text = JSON.stringify([...logins.set(kind, login)].slice(-MAX_LOGINS));
    locally((storage) => storage.setItem(this.#loginsName, text));
  }

  forgetLogins() {
    locally((storage) => storage.removeItem(this.#loginsName));
  }

  /** Load the code of the cache, and give the state of a session a cache.
   * @param {import("./cache.js").Session} session */
  async openCache(session) {
    const context = { database: this.#cacheName, rounded, matches };
    try {
      const { Cache } = await import("./cache.js");
      session.state.cache = new Cache({ ...session, ...context });
    } catch (error) {
      console.warn("nuntwist: the cache cannot be loaded:", error);
    }
  }

  /** Delete the cache of all users. Other tabs are notified of that, and stop storing. */
  deleteCache() {
    locally(() => indexedDB.deleteDatabase(this.#cacheName));
  }

  /** @returns {Map<string, Login> | undefined} */
  #logins() {
    if (!this.#remembers) return;
    return locally((storage) => new Map(JSON.parse(storage.getItem(this.#loginsName) ?? "[]")));
  }
}

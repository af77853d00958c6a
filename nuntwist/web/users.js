// What a browser remembers of its users: the token of its anonymous user, who has last logged in
// with each kind of credential, and the scopes. This file also opens and deletes their cache.
//
// A scope is the namespace of everything that the browser stores for one database of one server. It
// is the JSON text of the addresses and the database name with which the browser first connected.
// If the list of addresses changes later, the new list is mapped to the same scope. So stored data
// never has to move.
//
// Items are read from `localStorage`, which is synchronous, and otherwise from an asynchronous
// store. That store has a copy of the token and the scopes, because workers have no `localStorage`,
// and because a crash can lose its last changes while the outbox keeps the writes of that user.

import { guardMethods } from "./errors.js";
import { indexedItems, suppliedItems } from "./host.js";
import { attempt } from "./storage.js";
import { hooksOf } from "./tokens.js";
import { matches, publicName, rounded } from "./values.js";

/** @import { Change } from "./host.js" */
/** @import { Settings } from "./nuntwist.js" */
/** The result of a login. `ahead` is the node's time minus `Date.now()`, in milliseconds.
 * @typedef {{user: string | null, roles: string[], ahead: number}} Login */
/** @typedef {"user" | "logins" | "scopes" | "cache"} Item */
/** A list of node addresses, and the storage namespace (scope) that it uses.
 * @typedef {[string[], string]} Alias */

/** The maximum number of credentials whose last login is remembered. Each distinct `token` setting
 * counts as one credential. */
const MAX_LOGINS = 8;

/** Return the name under which the last login with these credentials is remembered: "getToken",
 * "anonymous", or a hash for a fixed `token`, so that the token itself is not stored.
 * @param {Settings} settings */
export const kindOf = ({ getToken, token, user, database }) => {
  if (getToken || !token) return getToken ? "getToken" : "anonymous";
  // The hash function takes at most 55 characters, so hash in rounds: each takes the 32 characters
  // of the previous hash and the next 23 of the text.
  const text = encodeURI(JSON.stringify([database, user, token]));
  return (text.match(/.{1,23}/g) ?? []).reduce((hash, part) => publicName(hash + part), "");
};

/** Parse a stored array. A missing or damaged item is empty.
 * @param {string | null | undefined} text @returns {any[]} */
const parseList = (text) => {
  try {
    return [...JSON.parse(text ?? "")];
  } catch {
    return [];
  }
};

/** Return the storage namespace (scope) of the known address list that is most similar to `url`;
 * undefined if no list shares an address with `url`.
 * @param {string[]} url @param {Alias[]} aliases In a tie, the first one is chosen. */
const closestScope = (url, aliases) => {
  let closest;
  let best = 0;
  for (const [addresses, scope] of aliases) {
    if (`${addresses}` === `${url}`) return scope;
    const shared = url.filter((address) => addresses.includes(address));
    const likeness = shared.length / new Set([...url, ...addresses]).size;
    if (likeness <= best) continue;
    best = likeness;
    closest = scope;
  }
  return closest;
};

/** The users of one database. Without any storage, only this object knows the anonymous token. */
export class Users {
  /** The namespace of this database's data in the browser's storage, which separates the databases
   * that one origin uses. It may change while `loading` is set.
   * @type {string} */
  scope;
  /** It is set until the asynchronous store has been read. @type {Promise<void> | undefined} */
  loading;
  /** The anonymous token that this page last received. @type {string | undefined} */
  ownToken;
  /** Whether the anonymous user's token could not be stored. A later page could then not log in as
   * that user to send the stored writes. */
  isTemporary = false;

  #settings;
  #onFailure;
  #store;
  /** Whether the asynchronous store is in use. After a failure, no login waits for it again. */
  #usesStore;
  /** The items of the asynchronous store, as last seen. @type {Map<Item, string | undefined>} */
  #copies = new Map();

  /** @param {Settings & {url: string[]}} settings
   * @param {(reason: string) => void} onFailure The anonymous user will not outlast this page. */
  constructor(settings, onFailure) {
    const { url, database, storage, outbox } = settings;
    this.#settings = settings;
    this.#onFailure = onFailure;
    this.#store = storage ? suppliedItems(storage) : globalThis.indexedDB && indexedItems;
    this.#usesStore = !!this.#store && (outbox !== false || !this.#locally(Boolean));
    const found = this.#findScope();
    this.scope = found ?? JSON.stringify([url, database]);
    if (this.#usesStore && !this.#read("logins")) this.loading = this.#load();
    else if (found) this.#keepScope();
  }

  /** Call a function once the storage namespace and the remembered logins have been read, or at
   * once if they already have.
   * @param {() => void} call */
  whenLoaded(call) {
    if (this.loading) this.loading.then(call);
    else call();
  }

  /** Before a login, read the token that a worker or another tab may have stored. */
  async refresh() {
    await this.loading;
    if (this.#readLocal("user") == null) await this.#update("user");
  }

  /** The token with which to log in anonymously. Another tab may have stored it. */
  readToken() {
    return (this.#read("user") ?? this.ownToken) || undefined;
  }

  /** Store the anonymous token of a login. It returns false if another tab or a worker has stored
   * a different token meanwhile, which is kept.
   * @param {string} token @param {string | undefined} sent the token that the login has sent */
  async keepToken(token, sent) {
    /** @param {string | undefined} stored */
    const isExpected = (stored) => (stored || undefined) === sent || stored === token;
    if (!isExpected(this.readToken())) return false;
    const wasDiscarded = this.#readLocal("user") === "";
    const wasLocal = this.#readLocal("user") != null && this.#writeLocal("user", token);
    this.ownToken = token;
    this.#keepScope();
    // A worker may have stored the token of a different anonymous user. Keep that token, because
    // the worker's stored writes cannot be sent without it.
    const copying = this.#update("user", (stored) =>
      wasDiscarded || stored === undefined || isExpected(stored) ? token : stored,
    );
    if (wasLocal) return true;
    // Wait until a new user's token is stored, because its stored writes are useless without it. If
    // two tabs store a token at once, the first transaction wins.
    const isCopied = await copying;
    if (!isExpected(this.readToken())) return false;
    if (this.#writeLocal("user", token)) return true;
    if (wasDiscarded) this.#removeLocal("user");
    if (isCopied) return true;
    if (!this.#read("user")) {
      this.isTemporary = true;
      this.#onFailure("the anonymous user cannot be stored");
    }
    this.#copies.set("user", token);
    return true;
  }

  /** Discard the anonymous user's token. The stored token is set to an empty string instead of
   * being removed, because otherwise another tab would log in with its in-memory copy (`ownToken`)
   * and store it again. */
  forgetToken() {
    this.ownToken = "";
    if (!this.#writeLocal("user", "")) this.#removeLocal("user");
    this.#erase("user");
  }

  /** The last login with the same kind of credential, unless its user is known to be gone.
   * @param {Settings} settings @returns {Login | undefined} */
  lastLogin(settings) {
    if (this.#settings.outbox === false || this.loading) return;
    const login = new Map(parseList(this.#read("logins"))).get(kindOf(settings));
    if (login && !hooksOf(settings)?.isFormerGuest(login.user)) return login;
  }

  /** @param {Settings} settings @param {Login} login */
  keepLogin(settings, login) {
    if (this.#settings.outbox === false) return;
    const kind = kindOf(settings);
    /** @param {string | undefined} stored */
    const add = (stored) => {
      const others = parseList(stored).filter(([other]) => other !== kind);
      return JSON.stringify([...others, [kind, login]].slice(-MAX_LOGINS));
    };
    this.#keepScope();
    if (this.#writeLocal("logins", add(this.#read("logins")))) return;
    this.#removeLocal("logins");
    this.#update("logins", add);
  }

  forgetLogins() {
    this.#removeLocal("logins");
    this.#erase("logins");
  }

  /** Import cache.js, and attach a cache to the state of a session.
   * @param {import("./cache.js").Session} session */
  async openCache(session) {
    try {
      const { Cache } = await import("./cache.js");
      await this.loading;
      const context = { database: this.#nameOf("cache"), rounded, matches };
      session.state.cache = guardMethods(new Cache({ ...session, ...context }));
    } catch (error) {
      console.warn("nuntwist: the cache cannot be loaded:", error);
    }
  }

  /** Delete the cache of all users. Other tabs are notified of that, and stop storing. */
  deleteCache() {
    try {
      indexedDB.deleteDatabase(this.#nameOf("cache"));
    } catch {
      // Without IndexedDB there is no cache.
    }
  }

  async #load() {
    await this.#update("scopes");
    const found = this.#findScope();
    this.scope = found ?? this.scope;
    await this.#update("logins");
    if (found) this.#keepScope();
    this.loading = undefined;
  }

  #findScope() {
    const { url, database } = this.#settings;
    const aliases = [this.#readLocal("scopes"), this.#copies.get("scopes")].flatMap(parseList);
    // Version 1.1.0 did not store which namespace an address list uses. Derive that from the names
    // of its `localStorage` entries, which contain the addresses.
    for (const name of this.#locally(Object.keys)?.sort().reverse() ?? []) {
      const scope = /^nuntwist (?:user|logins) (.*)/.exec(name)?.[1];
      const [addresses, itsDatabase] = parseList(scope);
      if (itsDatabase === database) aliases.push([addresses, scope]);
    }
    return closestScope(url, aliases);
  }

  /** Record which storage namespace the current list of node addresses uses. A later list that
   * shares an address then finds the same data, so the nodes can be replaced one by one. */
  #keepScope() {
    const { url } = this.#settings;
    /** @param {string | null | undefined} stored */
    const add = (stored) => {
      const others = parseList(stored).filter(([addresses]) => `${addresses}` !== `${url}`);
      return JSON.stringify([[url, this.scope], ...others]);
    };
    this.#writeLocal("scopes", add(this.#readLocal("scopes")));
    const copy = this.#copies.get("scopes");
    if (add(copy) !== copy) this.#update("scopes", add);
  }

  /** @param {Item} item */
  #nameOf(item) {
    return `nuntwist ${item} ${item === "scopes" ? this.#settings.database : this.scope}`;
  }

  /** @param {Item} item */
  #read(item) {
    return this.#readLocal(item) ?? this.#copies.get(item);
  }

  /** Read or change an item of the asynchronous store; returns whether that has succeeded.
   * @param {Item} item @param {Change} [change] @param {boolean} [isWanted] */
  async #update(item, change = (stored) => stored, isWanted = this.#usesStore) {
    if (!isWanted) return false;
    try {
      this.#copies.set(item, await this.#store(this.#nameOf(item), change));
      return true;
    } catch (error) {
      if (this.#settings.storage) console.warn('nuntwist: "storage" has failed:', error);
      this.#usesStore = false;
      return false;
    }
  }

  /** Empty an item of the asynchronous store, even if this page does not use that store.
   * @param {Item} item */
  #erase(item) {
    this.#copies.delete(item);
    this.#update(item, () => "", !!this.#store);
  }

  /** Run an action on `localStorage`, unless the application has supplied its own `storage`, or
   * there is none, as in Node.js, or the browser forbids it.
   * @template T @param {(storage: Storage) => T} action */
  #locally(action) {
    // Where Node.js has no such storage, it has a hidden getter that prints a warning.
    if (!globalThis.document && !Object.keys(globalThis).includes("localStorage")) return;
    if (!this.#settings.storage) return attempt(() => action(localStorage));
  }

  /** @param {Item} item */
  #readLocal(item) {
    return this.#locally((storage) => storage.getItem(this.#nameOf(item)));
  }

  /** Returns whether `localStorage` has the text now. @param {Item} item @param {string} text */
  #writeLocal(item, text) {
    this.#locally((storage) => storage.setItem(this.#nameOf(item), text));
    return this.#readLocal(item) === text;
  }

  /** @param {Item} item */
  #removeLocal(item) {
    this.#locally((storage) => storage.removeItem(this.#nameOf(item)));
  }
}

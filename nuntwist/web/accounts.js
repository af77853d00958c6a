// The client of the accounts server: it fetches tokens, and tracks who is signed in to the browser.
// docs/guide/accounts.md explains it. A node serves this file separately from the JavaScript
// client, so it can import only nuntwist.js.

import { connect, NuntwistError } from "./nuntwist.js";

/** @import { Database, Problem, Settings, TypedDatabase } from "./nuntwist.js" */
/** @import { AccountsHooks } from "./tokens.js" */
/**
 * Who uses this browser.
 * @typedef {object} AccountState
 * @property {"loading" | "guest" | "signed-in"} status It is `loading` until `db.ready` is
 *   fulfilled. A page that starts offline then has the state of the last visit.
 * @property {string | null} email The verified email address; null for a guest. While loading, this
 *   field and the next two are those of the last visit.
 * @property {string | null} name The user's name at GitHub or Google, if there is one.
 * @property {string | null} picture The URL of the user's picture there.
 * @property {boolean} [passwords] Whether the accounts server has passwords on. It is undefined until
 *   the server has said so.
 */
/** The user of the last token, and the `changeMark` from before its request. `marksChanges` is
 * missing if the server does not set that cookie, whose value then proves nothing.
 * @typedef {{user: string, mark: string, marksChanges?: true}} Confirmation */

/** @type {AccountState} */
const LOADING = { status: "loading", email: null, name: null, picture: null };
/** A reconnect reuses a token that is valid for this much longer, so that a crowd that has lost its
 * node does not also queue for tokens. So does a paused session, which spares the accounts server
 * during an outage of PostgreSQL. */
const LOGIN_MS = 30_000;
/** While logins are refused, as after a change of the signing key, a token is replaced at this
 * age. */
const REFUSED_MS = 30_000;
const TIMEOUT_MS = 20_000;
/** A hidden tab runs its timers up to this late. A later timeout means that the tab was suspended. */
const TIMER_DELAY_MS = 2_000;
/** A node that is too busy to refuse a request needs fewer of them. So each timeout in a row adds
 * TIMEOUT_MS to the back-off, up to this time. */
const LAST_BACK_OFF_MS = 60_000;
/** The accounts server refuses a body with a longer token, so only its start is sent. Such a
 * renewal waits among the newcomers, but a full node does not refuse it. */
const MAX_PROOF_LENGTH = 1_000;
/** `getToken` waits this long for a renewal, which a load balancer may have sent to a lost or busy
 * instance. It then uses the old token, if that is still valid. */
const RENEWAL_WAIT_MS = 2_000;
/** The `localStorage` key that stores the id of the account whose data may be in the offline
 * cache. */
const ACCOUNT_ITEM = "account";
/** The `localStorage` key that stores the header of that account's last token, which names the
 * signing key. */
const SIGNER_ITEM = "account signer";
/** The `localStorage` keys that store the account's details, so that the page can show them
 * offline. */
const EMAIL_ITEM = "account email";
const NAME_ITEM = "account name";
const PICTURE_ITEM = "account picture";
/** The `localStorage` key that stores the id of a former guest who has no stored writes left. */
const FLUSHED_ITEM = "account flushed guest";
/** The `localStorage` key that stores the last `Confirmation`. */
const CONFIRMATION_ITEM = "account confirmation";
/** The reason with which a request for a token is aborted in order to be sent again. */
const RESEND = "resend";
/** The reason with which it is aborted when another tab has stolen the lock. */
const STOLEN = "stolen";

/** Return the value of the cookie that the accounts server replaces at each sign-in and sign-out. */
const changeMark = () =>
  /(?:^|\s)(?:__Host-)?account-change=(\w+)/.exec(globalThis.document?.cookie)?.[1] ?? "";

/** @type {AccountsHooks["isCurrent"]} */
const isCurrent = (user) => {
  /** @type {Partial<Confirmation>} */
  const last = JSON.parse(localStorage.getItem(CONFIRMATION_ITEM) ?? "{}");
  if ((last.mark ?? "") !== changeMark() || (last.user ?? user) !== user) return false;
  return last.marksChanges;
};

/** A former account stays assumed, because `signOut` must find its stored writes to delete them.
 * @type {AccountsHooks["isFormerGuest"]} */
const isFormerGuest = (user) =>
  isCurrent(user) === false && user !== localStorage.getItem(ACCOUNT_ITEM);

/** Make the connection wait before its next attempt, if `getToken` fails with this error.
 * @param {Error} error @param {Problem} problem @param {number} meanMs */
const withBackOff = (error, problem, meanMs) =>
  Object.assign(error, { backOff: { problem, ms: meanMs * (0.5 + Math.random()) } });

/** Send a request to the accounts server, and return its response as JSON.
 * @param {string} path @param {Record<string, string>} fields
 * @param {AbortController} [request] @returns {Promise<any>} */
const post = async (path, fields, request = new AbortController()) => {
  const { signal } = request;
  const timeout = new DOMException("The accounts server does not respond.", "TimeoutError");
  const timer = setTimeout(() => request.abort(timeout), TIMEOUT_MS);
  let response;
  let body;
  try {
    response = await fetch(path, { method: "POST", body: new URLSearchParams(fields), signal });
    body = await response.json().catch(() => signal.throwIfAborted());
  } finally {
    clearTimeout(timer);
  }
  const { ok, status } = response;
  if (ok && body) return body;
  if (body?.retry_after_ms) throw withBackOff(new Error(body.error), "busy", body.retry_after_ms);
  if (status === 429) {
    // The accounts server explains its limits. A node that has no free connection does not.
    if (!body?.error) throw withBackOff(new Error("The server is full."), "busy", 0);
    throw new NuntwistError({ message: body.error, data: { kind: "rate_limited" } });
  }
  if (typeof body?.error === "string" && status !== 404) throw new Error(body.error);
  if (status >= 500) throw new Error(`The accounts server cannot be reached (status ${status}).`);
  throw new Error(
    `The response to ${path} (status ${status}) is not from the accounts server. ` +
      "In development, add [auth.accounts] to rules.toml and run nun-db dev. " +
      'Whatever "url" says, the server of this page must forward /accounts/* to nun-db dev, serve ' +
      "or accounts. In Next.js, add a rewrite.",
  );
};

/** Run `work` under the Web Lock that all tabs share, and return its result. A running tab
 * releases that lock within TIMEOUT_MS, but a suspended one keeps it. So the lock is stolen when no
 * tab has begun its work for that long.
 * @param {() => Promise<void>} work
 * @param {() => void} cancel Ends the work if the lock is stolen. It then runs again, in its turn.
 * @returns {Promise<void>} */
const withLock = async (work, cancel, steal = false) => {
  const waiting = new AbortController();
  const beginnings = new BroadcastChannel("accounts lock");
  const startTimer = () => setTimeout(() => waiting.abort(), TIMEOUT_MS);
  let timer = startTimer();
  beginnings.onmessage = () => {
    clearTimeout(timer);
    timer = startTimer();
  };
  /** @type {Promise<void> | undefined} */
  let result;
  try {
    await navigator.locks.request(
      "accounts",
      steal ? { steal } : { signal: waiting.signal },
      () => {
        beginnings.postMessage(null);
        result = work();
        // An error of the work must not be taken for the loss of the lock.
        return result.catch(() => {});
      },
    );
    return result;
  } catch (/** @type {any} */ error) {
    if (error.name !== "AbortError") throw error;
  } finally {
    clearTimeout(timer);
    beginnings.close();
  }
  const wasStolen = result !== undefined;
  if (wasStolen) cancel();
  return withLock(work, cancel, !wasStolen);
};

/** @param {string} name @param {string | null} text null removes the item */
const storeItem = (name, text) => {
  if (text === null) localStorage.removeItem(name);
  else localStorage.setItem(name, text);
};

/** @param {AccountState} state */
const storeDetails = ({ email, name, picture }) => {
  storeItem(EMAIL_ITEM, email);
  storeItem(NAME_ITEM, name);
  storeItem(PICTURE_ITEM, picture);
};

/** Return a closed database for server-side rendering. It has opened no connection and keeps no
 * timer, so a build can exit. @param {Settings} settings @returns {Database} */
const closedDatabase = (settings) => {
  /** @type {any} */
  const WebSocket = class {
    close() {}
  };
  const url = "http://localhost";
  const db = connect({ ...settings, url, WebSocket, outbox: false, persist: false });
  db.close();
  return db;
};

/** Report that the application was loaded in place of a page of the accounts server. */
const reportWrongPage = () =>
  console.error(
    `nuntwist: ${location.pathname} is a page of the accounts server, but the application was ` +
      "loaded in its place, so nobody can sign in or out. Let your service worker and your web " +
      "server pass /accounts/* on. With vite-plugin-pwa, set workbox.navigateFallbackAllowlist.",
  );

/** Connects to a database as the guest or the account of this browser. A page needs only one.
 * During server-side rendering, `db` is closed and `state` is `loading`.
 * @template [Schema=unknown] the type that `nun-db types` writes, to check keys and values */
export class Accounts {
  /** The database, as `connect` returns it. Do not call its `signIn` or `signOut`; link to
   * `/accounts/login/` and `/accounts/logout/` instead.
   * @readonly @type {unknown extends Schema ? Database : TypedDatabase<Schema>} */
  db;

  /** The same database, without the types of a schema. @type {Database} */
  #db;
  #state = LOADING;
  /** @type {Set<(email: string | null, state: AccountState) => void>} */
  #listeners = new Set();
  /** The latest response of `/accounts/token`. `previous` is the guest that this browser used
   * before it signed in.
   * @type {{token: string, user: string, guest: boolean, email?: string | null,
   *   name?: string | null, picture?: string | null, passwords?: boolean,
   *   previous?: {token: string, user: string}} | undefined} */
  #grant;
  #issued = 0;
  #expires = 0;
  /** The requests for a token that have timed out since the last success. */
  #timeouts = 0;
  /** The request for a token that is in flight. @type {Promise<void> | undefined} */
  #renewal;
  /** Aborts that request. @type {AbortController | undefined} */
  #request;
  #settings;
  /** The user of the last visit, whom the database assumes until its first login. */
  #initialUser;
  #hasBegunFlush = false;
  /** @type {BroadcastChannel | undefined} */
  #otherTabs;
  /** Tells the other tabs that the network has returned. @type {BroadcastChannel | undefined} */
  #resends;

  /** Start connecting. It throws `invalid` as `connect` does, and for a credential in the settings.
   * @param {Omit<Settings, "token" | "getToken" | "user">} settings those of `connect` */
  constructor(settings) {
    for (const name of ["token", "getToken", "user"]) {
      if (Reflect.get(settings ?? {}, name) === undefined) continue;
      const message = `"${name}" is not a setting of Accounts, which gets the tokens itself`;
      throw new NuntwistError({ message, data: { kind: "invalid" } });
    }
    const isServer = !globalThis.window && !globalThis.location;
    if (globalThis.location?.pathname?.startsWith("/accounts/")) reportWrongPage();
    const open = isServer ? closedDatabase : connect;
    /** @type {AccountsHooks} */
    const hooks = { isCurrent, isFormerGuest, resend: () => this.#resend() };
    const getToken = Object.assign(this.getToken, { nuntwistHooks: hooks });
    this.#db = open({ ...settings, getToken });
    this.db = /** @type {any} */ (this.#db);
    this.#settings = settings;
    this.#initialUser = this.#db.user;
    if (isServer) return;
    this.#state = {
      status: "loading",
      email: localStorage.getItem(EMAIL_ITEM),
      name: localStorage.getItem(NAME_ITEM),
      picture: localStorage.getItem(PICTURE_ITEM),
    };
    // This is the first callback of `ready`, so code that awaits `ready` finds the state current.
    this.#announceWhenReady();
    this.#otherTabs = new BroadcastChannel("accounts");
    this.#otherTabs.onmessage = ({ data }) => {
      const grant = this.#grant;
      if (!grant || (data.user === grant.user && data.guest === grant.guest)) return;
      if (grant.guest) storeItem(FLUSHED_ITEM, null);
      // A guest who has signed up keeps the user id, and so may stay for a pending write.
      if (data.user === grant.user) location.reload();
      else this.#endAndReload();
    };
    this.#resends = new BroadcastChannel("accounts resend");
    this.#resends.onmessage = () => this.#request?.abort(RESEND);
    // Reload a page that the browser restores from its back/forward cache, because the user may
    // have signed out meanwhile.
    addEventListener("pageshow", ({ persisted }) => persisted && this.#endAndReload());
  }

  /** The verified email address of the account, in lower case; null for a guest. Until the accounts
   * server has responded, as when the page is offline, it is the address of the last visit. After a
   * sign-in, it is set only when `db.user` is the account.
   * @returns {string | null} */
  get email() {
    return this.#state.email;
  }

  /** Who uses this browser. It is the same object until one of its fields changes.
   * @returns {AccountState} */
  get state() {
    return this.#state;
  }

  /** Call a function with `email` and `state`, now and after each change of the state. Returns a
   * function that unsubscribes. In React, use the hook `useAccount`.
   * @type {(listener: (email: string | null, state: AccountState) => void) => () => void} */
  subscribe = (listener) => {
    this.#listeners.add(listener);
    listener(this.email, this.#state);
    return () => void this.#listeners.delete(listener);
  };

  /** Return a valid token, for example for a REST request. The last token is reused for half of its
   * lifetime, and for longer by a reconnect. The promise is rejected if no valid token can be
   * obtained.
   * @type {() => Promise<string>} */
  getToken = async () => {
    // A phone reaches `nun-db dev --lan` at an IP address, without HTTPS and so without locks.
    const isAddress = /^[\d.]+$/.test(globalThis.location?.hostname);
    if (!globalThis.isSecureContext && !isAddress)
      throw new Error("Accounts need HTTPS or localhost.");
    if (Date.now() > this.#reuseUntil()) {
      try {
        this.#renewal ??= this.#renewWithLock();
        const renewal = this.#renewal;
        const delay = new Promise((resolve) => setTimeout(resolve, RENEWAL_WAIT_MS));
        await Promise.race([renewal, delay]);
        if (Date.now() > this.#expires) await renewal;
      } catch (error) {
        // Ignore a failed renewal while the old token is valid. Do not log the error here, because
        // the JavaScript client logs the reason of a failed login once.
        if (Date.now() > this.#expires) throw error;
      }
    }
    if (!this.#grant || Date.now() > this.#expires) throw new Error("There is no valid token.");
    // If the token has another user, the database starts a new session, with a new `ready`, and
    // calls this function again.
    this.#announceWhenReady();
    return this.#grant.token;
  };

  /** Delete the account or the guest, and reload the page as a new guest. The accounts server first
   * calls the application's function `delete_account`. If that fails, this call fails too.
   * @type {() => Promise<void>} */
  delete = async () => {
    await post("/accounts/delete", { user: this.#db.user ?? "" });
    storeDetails(LOADING);
    location.hash = "";
    this.#endAndReload();
  };

  /** End the session before the reload, which a `beforeunload` handler lets the user cancel. */
  #endAndReload() {
    Reflect.get(this.#db, Symbol.for("nuntwist.abandon"))();
    this.#grant = undefined;
    this.#issued = 0;
    this.#expires = 0;
    this.#setState(LOADING);
    // The listeners of the state run in microtasks, and must clear the page before the browser asks.
    setTimeout(() => location.reload());
  }

  /** Return until when the last token is reused, as `Date.now()` counts. */
  #reuseUntil() {
    // A node asks for a renewal only in the second half of a token's lifetime.
    const halfway = (this.#issued + this.#expires) / 2;
    if (this.#db.status === "online") return halfway;
    if (this.#db.problem === "login_refused") return Math.min(halfway, this.#issued + REFUSED_MS);
    return Math.max(halfway, this.#expires - LOGIN_MS);
  }

  #renewWithLock() {
    // Without the lock, two tabs that open at once would each create a guest user.
    const renew = () => this.#renew();
    const cancel = () => this.#request?.abort(STOLEN);
    const renewal = navigator.locks ? withLock(renew, cancel) : renew();
    return renewal.finally(() => {
      this.#renewal = undefined;
    });
  }

  /** Repeat a request for a token that may hang. It may be that of a hidden tab, which does not
   * watch the network, and for whose lock this tab waits. */
  #resend() {
    this.#request?.abort(RESEND);
    this.#resends?.postMessage(RESEND);
  }

  /** Ask for a token. With a valid one as proof, the request passes the newcomers at a busy node.
   * @returns {Promise<any>} the response, or undefined if the request must be repeated */
  async #requestToken() {
    const token = this.#grant?.token.slice(0, MAX_PROOF_LENGTH) ?? "";
    const hasProof = Date.now() < this.#expires;
    const request = new AbortController();
    this.#request = request;
    const deadline = Date.now() + TIMEOUT_MS;
    try {
      const grant = await post("/accounts/token", hasProof ? { token } : {}, request);
      // A tab that resumes may read its response before it learns that its lock was stolen. The
      // browser may have another user by then.
      return Date.now() > deadline ? undefined : grant;
    } catch (/** @type {any} */ error) {
      if (request.signal.reason === STOLEN) throw error;
      const wasSuspended = Date.now() > deadline + TIMER_DELAY_MS;
      if (request.signal.reason === RESEND || wasSuspended) return undefined;
      // Some browsers report a timeout as an abort.
      if (!["TimeoutError", "AbortError"].includes(error.name)) throw error;
      this.#timeouts++;
      const meanMs = Math.min(LAST_BACK_OFF_MS, TIMEOUT_MS * this.#timeouts);
      throw withBackOff(error, "unreachable", meanMs);
    }
  }

  /** @returns {Promise<void>} */
  async #renew() {
    const asked = Date.now();
    const mark = changeMark();
    const grant = await this.#requestToken();
    if (!grant) return this.#renew();
    this.#timeouts = 0;
    this.#grant = grant;
    this.#issued = asked;
    this.#expires = asked + grant.expires_in * 1000;
    /** @type {Confirmation} */
    const confirmation = { user: grant.user, mark, marksChanges: grant.marks_changes };
    storeItem(CONFIRMATION_ITEM, JSON.stringify(confirmation));
    const account = localStorage.getItem(ACCOUNT_ITEM);
    const [signer = ""] = grant.token.split(".");
    // A server with another key has lost its data, and cannot know whether the session has ended.
    // The account's unsent writes must then stay until the restore.
    const isSameSigner = (localStorage.getItem(SIGNER_ITEM) ?? signer) === signer;
    if (account !== null && account !== grant.user && isSameSigner) {
      // The browser is no longer signed in to the stored account, perhaps because of a sign-out on
      // another device. Call `signOut` to delete that account's cached data.
      void Promise.allSettled([this.#db.signOut(), this.#db.signIn(this.getToken)]);
    }
    storeItem(ACCOUNT_ITEM, grant.guest ? null : grant.user);
    storeItem(SIGNER_ITEM, grant.guest ? null : signer);
    this.#otherTabs?.postMessage({ user: grant.user, guest: grant.guest });
    const isOtherUser = grant.guest ? this.email !== null : account !== grant.user;
    if (isOtherUser) {
      storeDetails(LOADING);
      this.#setState(LOADING);
    }
  }

  #announceWhenReady() {
    this.#db.ready.then(
      () => this.#onReady(),
      () => {},
    );
  }

  /** Announce the account, but only when new writes belong to it. */
  #onReady() {
    const grant = this.#grant;
    if (!grant) {
      // The page is offline or its network is slow, so it has assumed the user of the last visit.
      this.#setState({ ...this.#state, status: this.email ? "signed-in" : "guest" });
      return;
    }
    if (grant.user !== this.#db.user) return;
    const { email = null, name = null, picture = null, passwords } = grant;
    const status = grant.guest ? "guest" : "signed-in";
    this.#setState({ status, email, name, picture, passwords });
    storeDetails(this.#state);
    if (grant.previous) this.#flushGuest(grant.previous);
  }

  /** @param {AccountState} state */
  #setState(state) {
    if (JSON.stringify(state) === JSON.stringify(this.#state)) return;
    this.#state = state;
    // In a microtask, a listener that throws cannot fail the login or stop the other listeners.
    for (const listener of this.#listeners) {
      queueMicrotask(() => this.#listeners.has(listener) && listener(state.email, state));
    }
  }

  /** Send the stored writes of the guest that this browser was before the sign-in. They use a
   * connection of their own, so that the application's database never logs in as that guest.
   * @param {{token: string, user: string}} guest */
  #flushGuest({ token, user }) {
    if (this.#hasBegunFlush || !this.#db.durable) return;
    if (localStorage.getItem(FLUSHED_ITEM) === user) return;
    this.#hasBegunFlush = true;
    const guest = connect({ ...this.#settings, token, persist: false });
    guest.onerror = Reflect.get(this.#db, Symbol.for("nuntwist.reportWrite"));
    const closeIfDone = () => {
      // The token has expired, so try again with the next one.
      if (guest.status === "refused") this.#hasBegunFlush = false;
      if (guest.status !== "online" || guest.pending) return;
      // A page that began as the guest may still have held the lock on some writes, so the next
      // page checks once more.
      if (guest.durable && this.#initialUser !== user) storeItem(FLUSHED_ITEM, user);
      guest.close();
    };
    guest.onstatus = closeIfDone;
    guest.onpending = closeIfDone;
  }
}

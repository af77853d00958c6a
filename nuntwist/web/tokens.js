// Calls the application's `getToken`: before a connection, and to renew a signed token.

/** @import { Settings, Token } from "./nuntwist.js" */
/** What `Accounts` attaches to its `getToken`, as the property `nuntwistHooks`.
 * @typedef {object} AccountsHooks
 * @property {(user: unknown) => boolean | undefined} isCurrent Whether the remembered user is still
 *   the user of the browser; undefined if that is unknown.
 * @property {(user: unknown) => boolean} isFormerGuest Whether the remembered user is a guest who
 *   has signed in since.
 * @property {() => void} resend Repeats the request for a token, if there is one. */

/** The timeout of `getToken`. */
const TOKEN_MS = 35_000;
/** A token that no login has used serves further connection attempts for this time. */
const KEEP_TOKEN_MS = 10_000;
/** The back-off of a renewal starts at FIRST_RENEWAL_MS, and doubles. Near the expiry it shrinks to
 * a quarter of the remaining time, but not below MIN_RENEWAL_MS. */
const FIRST_RENEWAL_MS = 4_000;
const MIN_RENEWAL_MS = 2_000;

/** @param {Settings} settings @returns {AccountsHooks | undefined} */
export const hooksOf = ({ getToken }) => /** @type {any} */ (getToken)?.nuntwistHooks;

/** Provides the tokens of one session. */
export class TokenSource {
  /** The token that the application has supplied for this socket. Even if that is an anonymous one,
   * it is independent of the anonymous user that the browser stores. @type {Token} */
  given;
  /** Whether `getToken` is that of `Accounts`. Its request may wait in the queue of a busy node,
   * to which probes would add. */
  mayQueue;

  #getToken;
  #signal;
  #onFetched;
  /** When `getToken` has returned `given`, until a login uses that token. */
  #fetchedAt = -Infinity;
  /** The timeout of `getToken`, or the back-off of a renewal. @type {any} */
  #timer;

  /** @param {Settings} settings @param {AbortSignal} signal aborted when the session ends
   * @param {(ms: number) => void} onFetched is told how long a token of `Accounts` has taken */
  constructor(settings, signal, onFetched) {
    this.given = settings.token;
    this.mayQueue = !!hooksOf(settings);
    this.#getToken = settings.getToken;
    this.#signal = signal;
    this.#onFetched = onFetched;
  }

  /** Whether a new socket can log in with `given`, without a call of `getToken`. */
  get isFresh() {
    return !this.#getToken || Math.abs(Date.now() - this.#fetchedAt) < KEEP_TOKEN_MS;
  }

  /** Keep a token for the next login. @param {Token} token */
  keep(token) {
    this.given = token;
    this.#fetchedAt = Date.now();
  }

  /** Make the next socket call `getToken` again. */
  markStale() {
    this.#fetchedAt = -Infinity;
  }

  /** Call `getToken`, with a timeout. @returns {Promise<Token>} */
  fetch() {
    const getToken = this.#getToken;
    const began = performance.now();
    return new Promise((resolve, reject) => {
      this.cancel();
      this.#timer = setTimeout(() => reject(new Error("getToken has timed out")), TOKEN_MS);
      // The function may use the database, so `connect` must return first.
      Promise.resolve()
        .then(() => (this.#signal.aborted ? undefined : getToken?.()))
        .then((token) => {
          if (this.mayQueue) this.#onFetched(performance.now() - began);
          resolve(token);
        }, reject);
    });
  }

  /** Repeat a failed renewal after a back-off.
   * @param {() => void} renew
   * @param {number} expires when the old token expires, as `Date.now()` counts
   * @param {number} retries how often this renewal was repeated already */
  retryRenewal(renew, expires, retries) {
    const limit = Math.max(MIN_RENEWAL_MS, (expires - Date.now()) / 4);
    const most = Math.min(FIRST_RENEWAL_MS * 2 ** retries, limit);
    this.cancel();
    this.#timer = setTimeout(renew, (most * (1 + Math.random())) / 2);
  }

  /** Stop the timeout, or the back-off. */
  cancel() {
    clearTimeout(this.#timer);
  }
}

// The page's side of examples/accounts: it gets tokens, and follows the user of the browser.
import type { Database } from "nuntwist";

type Connection = Pick<Database, "user" | "status" | "pending" | "signIn" | "signOut">;
type Grant = { token: string; user: string; guest: boolean; expires_in: number; previous?: Grant };

/** A token is replaced this long before it expires, which is before the node asks for another. */
const RENEW_MS = 75_000;
const POLL_MS = 200;
const TIMEOUT_MS = 20_000;
/** This item of `localStorage` has the id of the account whose data may be in the cache. */
const ACCOUNT = "account";

async function post(path: string, fields: Record<string, string> = {}) {
  const response = await fetch(`/accounts/${path}`, {
    method: "POST",
    body: new URLSearchParams(fields),
    signal: AbortSignal.timeout(TIMEOUT_MS),
  });
  if (response.ok) return response.json();
  const answer = await response.json().catch(() => ({}));
  throw new Error(answer.error ?? "The accounts cannot be reached.");
}

export class Accounts {
  #db?: Connection;
  #grant?: Grant;
  #expires = 0;
  #hasLeftGuest = false;
  #leaving?: ReturnType<typeof setInterval>;
  #otherTabs = new BroadcastChannel("accounts");

  /** Whether the browser had an account when it last got a token. */
  get isSignedIn() {
    return localStorage.getItem(ACCOUNT) !== null;
  }

  /** Give this object the database that uses its `getToken`. */
  attach(db: Connection) {
    this.#db = db;
    this.#otherTabs.onmessage = ({ data }) => {
      const grant = this.#grant;
      if (grant && (data.user !== grant.user || data.guest !== grant.guest)) location.reload();
    };
    // The user may have signed out while this page was in the browser's history.
    addEventListener("pageshow", ({ persisted }) => persisted && location.reload());
  }

  /** Return a valid token. The last one is reused, so a reconnect usually needs no request. */
  getToken = async () => {
    if (Date.now() > this.#expires - RENEW_MS) {
      // Without the lock, two new tabs would become two guests.
      await navigator.locks.request("accounts", () => this.#renew()).catch(console.warn);
    }
    if (!this.#grant || Date.now() > this.#expires) throw new Error("There is no valid token.");
    const { token, previous } = this.#grant;
    if (!previous || previous.user !== this.#db?.user || this.#hasLeftGuest) return token;
    this.#leaving ??= setInterval(() => this.#leaveGuest(), POLL_MS);
    return previous.token;
  };

  /** Delete the account or the guest with its keys, and begin again as a new guest. */
  async delete() {
    await post("delete", { user: this.#db?.user ?? "" });
    location.hash = "";
    location.reload();
  }

  async #renew() {
    const asked = Date.now();
    const grant: Grant = await post("token");
    this.#grant = grant;
    this.#expires = asked + grant.expires_in * 1000;
    const account = localStorage.getItem(ACCOUNT);
    if (account !== null && account !== grant.user) {
      // The session has ended, perhaps from another device. Signing out deletes the cache.
      void Promise.allSettled([this.#db?.signOut(), this.#db?.signIn(this.getToken)]);
    }
    if (grant.guest) localStorage.removeItem(ACCOUNT);
    else localStorage.setItem(ACCOUNT, grant.user);
    this.#otherTabs.postMessage({ user: grant.user, guest: grant.guest });
  }

  /** Switch to an existing account as soon as the guest's pending writes have been sent. */
  #leaveGuest() {
    if (this.#db?.status !== "online" || this.#db.pending) return;
    clearInterval(this.#leaving);
    this.#hasLeftGuest = true;
    void this.#db.signIn(this.getToken);
  }
}

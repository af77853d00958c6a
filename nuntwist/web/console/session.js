// The admin's session. The password is only in this object, so a reload asks for it again.

import { connect, NuntwistError } from "../nuntwist.js";

/** @import { Database } from "../nuntwist.js" */
/** @typedef {{name: string, strategy: string, keys: number, sessions: number, has_rules: boolean,
 *   is_linked: boolean}} DatabaseInfo */
/** A token that this session has made, and the version under which the node has stored it. Without
 * a `user`, it is the database's own. `isUnsaved` says that the operator has yet to copy it.
 * @typedef {{user?: string, token: string, version: string, isUnsaved: boolean}} KnownLogin */

/** The address of the node, with a final slash. A proxy may have added a prefix to it. */
export const NODE_URL = new URL("..", import.meta.url).href;

/** Run a command of the text protocol; returns the messages of its response.
 * @param {Database} db @param {string} text @param {AbortSignal} [signal]
 * @returns {Promise<string[]>} */
export const command = async (db, text, signal) =>
  (await db.request("command", { text }, { signal })).messages ?? [];

/** Make a random token. */
export const newToken = () =>
  Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) =>
    byte.toString(16).padStart(2, "0"),
  ).join("");

/** A full node refuses the WebSocket of a page, unless its URL announces the admin's login. */
class AdminSocket extends WebSocket {
  /** @param {string | URL} url */
  constructor(url) {
    super(`${url}&admin=1`);
  }
}

export class Session {
  /** The databases of the node, as of the last `refresh`. @type {DatabaseInfo[]} */
  databases = [];
  /** The logins for the examples of Connect, by database name.
   * @type {Map<string, KnownLogin>} */
  logins = new Map();
  /** The nodes of the replica set, and why this one is not current, as of the last `refresh`.
   * @type {Pick<import("./admin/node.js").SetState, "replicas" | "not_serving">} */
  replicaSet = { replicas: [], not_serving: null };
  /** Called after each `refresh`. */
  onrefresh = () => {};
  #password;

  /** @param {string} user @param {string} password */
  constructor(user, password) {
    this.user = user;
    this.#password = password;
    /** The connection for requests that need no database. */
    this.admin = this.connect("$admin");
  }

  /** Open a connection as the admin. @param {string} database */
  connect(database) {
    const db = connect({
      url: NODE_URL,
      database,
      user: this.user,
      token: this.#password,
      outbox: false,
      WebSocket: AdminSocket,
    });
    // Close a refused connection. Otherwise, requests to a missing database would wait until
    // somebody creates it.
    db.onstatus = (status) => status === "refused" && db.close();
    return db;
  }

  /** The databases whose tokens would be lost with this session. */
  get unsavedTokens() {
    return [...this.logins].filter(([, { isUnsaved }]) => isUnsaved).map(([database]) => database);
  }

  /** Whether a database existed at the last `refresh`. @param {string} database */
  has(database) {
    return this.databases.some(({ name }) => name === database);
  }

  /** Read the list of databases and the state of the replica set again. */
  async refresh() {
    const [{ databases }, [state]] = await Promise.all([
      this.admin.request("databases"),
      command(this.admin, "cluster-state json"),
    ]);
    const former = this.databases;
    this.databases = databases;
    this.replicaSet = JSON.parse(state.slice(state.indexOf("{")));
    for (const { name } of former) if (!this.has(name)) this.logins.delete(name);
    this.onrefresh();
  }

  /** Send a request to the REST API of a database. Unlike the client, this passes JSON as text,
   * so that long numbers keep their digits. It fails with a `NuntwistError`, whose kind is
   * `outcome_unknown` if the node itself has not responded.
   * @param {string} database @param {string} path such as `keys?key=a`
   * @param {{body?: string, signal?: AbortSignal}} [options] With a body it is a POST. */
  async rest(database, path, { body, signal } = {}) {
    const login = new TextEncoder().encode(`${this.user}:${this.#password}`);
    const response = await fetch(`${NODE_URL}v1/db/${encodeURIComponent(database)}/${path}`, {
      method: body === undefined ? "GET" : "POST",
      headers: {
        Authorization: `Basic ${btoa(String.fromCharCode(...login))}`,
        "Content-Type": "application/json",
      },
      body,
      signal,
      // Without this option, a 401 response makes the browser show its own password prompt, and
      // remember the password.
      credentials: "omit",
      cache: "no-store",
    }).catch((error) => {
      signal?.throwIfAborted();
      throw new NuntwistError({
        message: "The node did not respond. Try again when it is back",
        data: { kind: "outcome_unknown", cause: error },
      });
    });
    if (response.ok) return response;
    const data = await response.json().catch(() => ({}));
    throw new NuntwistError({
      message: data.detail ?? `The node responded with status ${response.status}`,
      // A proxy reports a gateway error also if the node has received the request.
      data: { kind: response.status >= 500 ? "outcome_unknown" : "invalid", ...data },
    });
  }
}

// The shell of the console: it signs in, draws the navigation, and shows the view that the URL
// names.

import { outdatedNotice } from "./banner.js";
import { fill, h, icon, update } from "./ui/dom.js";
import { ignoreDoubleClicks } from "./ui/double-click.js";
import { setOutdated } from "./ui/outdated.js";
import { brand, signIn } from "./sign-in.js";
import {
  button,
  confirmDiscard,
  confirmLoss,
  empty,
  explain,
  heading,
  isCancelled,
  repeat,
  toasts,
} from "./ui/ui.js";
import { drafts, hasUnsaved } from "./ui/unsaved.js";
import { VIEWS } from "./views.js";

/** @import { Database } from "../nuntwist.js" */
/** @import { Session } from "./session.js" */
/** @import { View } from "./views.js" */

const REFRESH_MS = 5_000;
/** A node that takes longer than this to respond to a refresh counts as not responding. */
const SILENCE_MS = 5_000;
const THEME = "nuntwist console theme";

/** Apply the saved light or dark theme, or switch to the other theme and save that choice.
 * @param {boolean} isSwitch */
function setTheme(isSwitch) {
  const { dataset } = document.documentElement;
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  if (isSwitch) dataset.theme = (dataset.theme || system) === "dark" ? "light" : "dark";
  try {
    if (isSwitch) localStorage.setItem(THEME, dataset.theme === system ? "" : `${dataset.theme}`);
    else dataset.theme = localStorage.getItem(THEME) ?? "";
  } catch {
    // The browser forbids storage, so the choice lasts as long as the page.
  }
}

class Shell {
  #session;
  #life = new AbortController();
  /** The name of the chosen database. */
  #database = "";
  /** The connection to the chosen database, once a view needs it. @type {Database | undefined} */
  #db;
  /** @type {{view: View, life: AbortController, update?: Function} | undefined} */
  #shown;
  /** Whether the user is being asked whether to leave the view. */
  #isAsking = false;
  /** Whether the last refresh is overdue. */
  #isSilent = false;
  /** When the view was last known to be current, in seconds since 1970. */
  #currentAt = Date.now() / 1000;
  #main = h("main", { tabindex: -1 });
  #nav = h("nav", { "aria-label": "Views" });
  #status = h("span", { class: "connection", role: "status" });
  #banner = h("div", { class: "banner" });
  #picker = h("select", {
    "aria-label": "Database",
    onchange: () => {
      const view = this.#shown?.view.needsDatabase ? this.#shown.view : VIEWS[0];
      location.hash = this.#link(view.name, { db: this.#picker.value });
    },
  });

  /** @param {HTMLElement} root @param {Session} session
   * @param {(reason?: string) => void} onEnd It is called when the session has ended. */
  constructor(root, session, onEnd) {
    this.#session = session;
    const { signal } = this.#life;
    /** @param {string} [reason] */
    const end = (reason) => {
      this.#life.abort();
      this.#leave();
      this.#db?.close();
      session.admin.close();
      setOutdated(false);
      onEnd(reason);
    };
    const signOut = async () => {
      const lost = [
        ...[...drafts.keys()].map((name) => `your changes to the rules of ${name}`),
        ...session.unsavedTokens.map((name) => `the token of ${name}`),
        ...(hasUnsaved(document.body) ? ["what you have typed"] : []),
      ];
      const list = new Intl.ListFormat("en").format(lost);
      const subject = list.replace(/^./, (letter) => letter.toUpperCase());
      if (subject && !(await confirmLoss(subject))) return;
      drafts.clear();
      end();
    };
    const quiet = /** @type {const} */ ({ kind: "quiet", hideLabel: true });
    const skip = button("Skip to the content", () => this.#main.focus());
    skip.classList.add("skip");
    const sidebar = h(
      "header",
      { class: "sidebar" },
      skip,
      brand(),
      h("div", { class: "picker" }, icon("database"), this.#picker),
      this.#nav,
      h(
        "div",
        { class: "account" },
        this.#status,
        button("Switch between light and dark", () => setTheme(true), {
          icon: "theme",
          isRepeatable: true,
          ...quiet,
        }),
        button("Sign out", signOut, { icon: "leave", ...quiet }),
      ),
    );
    fill(root, h("div", { class: "shell" }, sidebar, this.#main));
    session.admin.onstatus = (status) =>
      status === "refused" ? end("The node no longer accepts this password.") : this.#showStatus();
    session.admin.onproblem = () => this.#showStatus();
    session.onrefresh = () => {
      this.#showDatabases();
      if (!session.has(this.#database)) this.#showMissing();
      // The view would cover a dialog that has stayed open with typed text.
      else if (!this.#shown && !hasUnsaved(document.body)) this.#route();
      this.#showStatus();
    };
    addEventListener("hashchange", (event) => this.#navigate(event.oldURL), { signal });
    /** @param {Event} event */
    const guardTokens = (event) => session.unsavedTokens.length && event.preventDefault();
    addEventListener("beforeunload", guardTokens, { signal });
    this.#route();
    this.#showStatus();
    repeat(REFRESH_MS, signal, () => this.#refresh());
  }

  /** Refresh the session. This also detects a hung node, whose connections stay open. */
  async #refresh() {
    const timer = setTimeout(() => {
      this.#isSilent = true;
      this.#showStatus();
    }, SILENCE_MS);
    // Ignore errors: the old list stays, and the status already shows a lost connection.
    await this.#session.refresh().catch(() => {});
    clearTimeout(timer);
    this.#isSilent = false;
    this.#showStatus();
  }

  /** Show the view of a new URL, unless the user wants to keep unsaved text.
   * @param {string} former the URL before the change */
  async #navigate(former) {
    if (this.#isAsking) return;
    if (hasUnsaved(document.body)) {
      this.#isAsking = true;
      const mayLeave = await confirmDiscard(document.body);
      this.#isAsking = false;
      if (this.#life.signal.aborted) return;
      if (!mayLeave) {
        history.pushState(null, "", former);
        return this.#showDatabases();
      }
    }
    for (const dialog of document.querySelectorAll("dialog")) dialog.close();
    this.#route();
    this.#showStatus();
  }

  /** @param {string} view @param {Record<string, string>} [params] */
  #link(view, params) {
    const given = Object.entries({ db: this.#database, ...params }).filter(([, value]) => value);
    const query = `${new URLSearchParams(given)}`.replaceAll("%2F", "/");
    return `#/${view}${query && "?"}${query}`;
  }

  /** Say why the view may be out of date; undefined if it is current. */
  #trouble() {
    const { admin, replicaSet } = this.#session;
    const lost = "The connection to the node is lost. Reconnecting…";
    const why = replicaSet.not_serving ?? "see its server log";
    const unavailable = `The node responds, but is unavailable: ${why}.`;
    // The client is also offline if its node responds, but has no primary or has lost its engine.
    if (admin.status === "offline") return admin.problem === "unavailable" ? unavailable : lost;
    if (this.#isSilent) return "The node does not respond.";
    if (!this.#shown?.view.needsDatabase) return undefined;
    if (replicaSet.not_serving) return unavailable;
    return this.#db?.status === "offline" ? lost : undefined;
  }

  #showStatus() {
    if (this.#life.signal.aborted) return;
    const trouble = this.#trouble();
    if (!trouble) this.#currentAt = Date.now() / 1000;
    setOutdated(!!trouble);
    this.#status.classList.toggle("lost", !!trouble);
    const { replicas } = this.#session.replicaSet;
    update(this.#status, h("span", {}, trouble ? "Waiting" : "Connected"));
    update(this.#banner, trouble && outdatedNotice(trouble, this.#currentAt, replicas));
  }

  #showDatabases() {
    const known = this.#session.databases.map(({ name }) => name);
    const names = [...new Set([...known, this.#database])].filter(Boolean);
    const values = names.length ? names : [""];
    // Replace the options only if they differ, because doing so closes an open dropdown.
    if (`${values}` !== `${[...this.#picker.options].map(({ value }) => value)}` || !names.length) {
      fill(
        this.#picker,
        values.map((value) => h("option", { value }, value || "No database")),
      );
    }
    this.#picker.value = this.#database;
    this.#picker.disabled = !names.length;
  }

  /** End the view. A dialog with typed text stays open, so that the user can still copy it. */
  #leave() {
    this.#shown?.life.abort();
    this.#shown = undefined;
    for (const dialog of document.querySelectorAll("dialog")) {
      if (!hasUnsaved(dialog)) dialog.close();
    }
  }

  /** Return the connection to the chosen database, and open it if there is none yet. */
  #connect() {
    if (this.#db) return this.#db;
    this.#db = this.#session.connect(this.#database);
    const db = this.#db;
    db.onstatus = (status) => {
      if (db !== this.#db) return;
      if (status === "refused") this.#showMissing();
      // If the database was dropped, the client just goes offline and keeps reconnecting. Refresh
      // the list of databases to find out whether it still exists.
      if (status === "offline") this.#refresh();
      else this.#showStatus();
    };
    return db;
  }

  /** Close the connection to a database that does not exist. If the current view needs that
   * database, replace the view with a "Not found" message. */
  #showMissing() {
    const db = this.#db;
    this.#db = undefined;
    db?.close();
    if (!this.#shown?.view.needsDatabase) return;
    this.#leave();
    const text = `The node has no database "${this.#database}". It may have been dropped.`;
    const all = h("a", { class: "button", href: "#/databases" }, "Show all databases");
    const missing = empty("database", "No such database", text, all);
    fill(this.#main, this.#banner, h("div", { class: "view" }, heading("Not found", ""), missing));
  }

  #route() {
    const [, name, query] = location.hash.match(/^#\/([^?]*)\??(.*)/) ?? [];
    const params = new URLSearchParams(query);
    const names = this.#session.databases.map((info) => info.name);
    const last = names.includes(this.#database) ? this.#database : names[0];
    const database = params.get("db") || last || "";
    const view =
      VIEWS.find(
        (candidate) => candidate.name === name && (database || !candidate.needsDatabase),
      ) ??
      VIEWS.find((candidate) =>
        database ? candidate.needsDatabase : candidate.name === "databases",
      );
    if (!view) return;
    if (database !== this.#database) {
      this.#leave();
      this.#db?.close();
      this.#db = undefined;
      this.#database = database;
    }
    history.replaceState(null, "", this.#link(view.name, Object.fromEntries(params)));
    if (this.#shown?.view === view && this.#shown.update) return this.#shown.update(params);
    this.#leave();
    this.#showNavigation(view);
    this.#show(view, params);
  }

  /** @param {View} current */
  #showNavigation(current) {
    /** @param {View} view */
    const item = (view) =>
      h(
        "a",
        { href: this.#link(view.name), "aria-current": view === current && "page" },
        icon(view.icon),
        view.title,
      );
    fill(
      this.#nav,
      VIEWS.filter((view) => view.needsDatabase && this.#database).map(item),
      h("span", { class: "group" }, "Server"),
      VIEWS.filter((view) => !view.needsDatabase).map(item),
    );
    this.#showDatabases();
    const names = [current.title, current.needsDatabase && this.#database, "nuntwist"];
    document.title = names.filter(Boolean).join(" · ");
  }

  /** @param {View} view @param {URLSearchParams} params */
  async #show(view, params) {
    const root = h("div", { class: "view" });
    const life = new AbortController();
    fill(this.#main, this.#banner, root);
    if (document.activeElement !== this.#picker) this.#main.focus({ preventScroll: true });
    this.#shown = { view, life };
    try {
      const outcome = view.show({
        root,
        session: this.#session,
        database: this.#database,
        db: view.needsDatabase ? this.#connect() : this.#session.admin,
        params,
        signal: life.signal,
        link: (...parts) => this.#link(...parts),
      });
      if (typeof outcome === "function") this.#shown.update = outcome;
      await outcome;
    } catch (error) {
      if (isCancelled(error)) return;
      const again = button("Try again", () => this.#route());
      const problem = empty("alert", "This view could not be loaded", explain(error), again);
      fill(root, heading(view.title, ""), problem);
    }
  }
}

setTheme(false);
ignoreDoubleClicks();
const root = h("div");
fill(document.body, root, toasts);
/** @type {string | undefined} */
let reason;
for (;;) {
  const session = await signIn(root, reason);
  reason = await new Promise((onEnd) => new Shell(root, session, onEnd));
}

// The panel that adds, edits or removes one key.
//
// It reads and writes JSON text over REST, so long numbers are not rounded. Each write is
// conditional on the version that the user has opened, until they acknowledge a newer one: by
// loading it, or by choosing to overwrite it. A key may change faster than anybody can acknowledge,
// so after a refusal the user can insist, and the write then applies to any version.

import { change, conflict, isUnknown } from "../changes.js";
import { fill, h, update } from "../ui/dom.js";
import { indented } from "../ui/json.js";
import { moment } from "../ui/time.js";
import {
  button,
  confirm,
  dialog,
  dismiss,
  explain,
  field,
  form,
  input,
  isCancelled,
  notice,
  output,
  showError,
  submitButton,
  toast,
} from "../ui/ui.js";
import { FileBox } from "./file-box.js";
import { ValueBox } from "./value-box.js";

/** @import { Context } from "../views.js" */
/** A key as it was read; null stands for a missing key.
 * @typedef {{json: string, version: string, expiry: string} | null} Entry */

/** The minimum interval between two reads of a key that keeps changing. */
const REREAD_MS = 250;
const NO_TTL = "It has no TTL now.";
const CHANGED_AGAIN =
  "Nothing was written, because the key has changed again. " +
  'If you press "Overwrite with mine" now, it replaces whatever value the key has';
const LIFETIME_ENDED =
  "Nothing was written, because the key had a lifetime, which has ended with it. Choose a TTL";

/** Describe when a key expires; returns an empty text if it is permanent.
 * @param {Context} context @param {string} key */
async function expiryOf({ db }, key) {
  const { expires, ephemeral } = await db.request("lifetime", { key });
  if (expires !== null) return `It expires on ${moment(expires, true)}.`;
  return ephemeral ? "It is removed when the session that wrote it ends." : "";
}

export class Editor {
  /** The entry that the user has opened or acknowledged; undefined before the first read.
   * @type {Entry | undefined} */
  #base;
  /** The key's latest entry, while a warning says that it differs from the base.
   * @type {Entry | undefined} */
  #newer;
  /** The version that the warning offers to overwrite. It does not follow further changes, which
   * the user may have missed. @type {string | undefined} */
  #offered;
  /** Whether the user was told that the next overwrite applies to any version. */
  #mayInsist = false;
  /** Whether the form is being submitted by a button of the warning. */
  #isOverwriting = false;
  /** Whether the key has had a TTL, or was ephemeral, since its value was loaded. */
  #hadLifetime = false;
  /** Whether a write of this editor got no response, so that a change may be its own. */
  #mayHaveWritten = false;
  #newerValue = output("The new value");
  #newerExpiry = h("p");
  #removeAnyway = button("Remove anyway", () => this.#sendRemoval({}), { kind: "danger" });
  #context;
  #key;
  #life = new AbortController();
  /** This editor's write in flight. Reads wait for it, so that its change is not reported as
   * somebody else's.
   * @type {Promise<unknown> | undefined} */
  #writing;
  #box = new ValueBox();
  #file = new FileBox();
  #name = input({ class: "mono", required: true });
  #notice = h("div", { class: "problem", role: "status" });
  #expiry = h("p", { class: "hint" });
  #seconds = input({ type: "number", min: 1, value: 3600, required: true });
  #secondsField = field("Seconds", this.#seconds);
  #ttl = h("select", { onchange: () => this.#showTtl() });
  #fields = h("div", { class: "stack fields" });
  #form;
  #panel;

  /** @param {Context} context
   * @param {{key?: string, prefix: string, onClose: () => void}} what Without a `key`, it adds one
   *   whose name begins with `prefix`. */
  constructor(context, { key, prefix, onClose }) {
    this.#context = context;
    this.#key = key;
    this.#name.value = key ?? prefix;
    this.#name.readOnly = key !== undefined;
    fill(
      this.#ttl,
      key && h("option", { value: "keep" }, "Leave as it is"),
      h("option", { value: "never" }, "Never expires"),
      h("option", { value: "after" }, "Expires after…"),
    );
    fill(
      this.#fields,
      field("Key", this.#name),
      this.#file.element,
      this.#box.element,
      // The notice is below the value, so that it does not move the text that is being edited.
      this.#notice,
      h("div", { class: "pair" }, field("TTL", this.#ttl), this.#secondsField, this.#expiry),
    );
    this.#form = form(
      () => this.#save(),
      this.#fields,
      h(
        "div",
        { class: "row" },
        key && button("Remove", () => this.#remove(), { icon: "trash" }),
        h("span", { class: "grow" }),
        button("Cancel", () => dismiss(this.#panel)),
        submitButton("Save"),
      ),
    );
    this.#panel = dialog(key ? "Edit key" : "New key", this.#form);
    this.#panel.classList.add("drawer");
    this.#panel.addEventListener("keydown", (event) => {
      if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) this.#form.requestSubmit();
    });
    this.#panel.addEventListener("close", () => {
      this.#life.abort();
      onClose();
    });
    this.#showTtl();
    if (key) this.#follow(key);
    else {
      this.#take(null);
      this.#name.focus();
    }
  }

  #showTtl() {
    const hasSeconds = this.#ttl.value === "after";
    this.#seconds.disabled = !hasSeconds;
    this.#secondsField.hidden = !hasSeconds;
  }

  /** Read the key now, and again after each change. @param {string} key */
  #follow(key) {
    const { signal } = this.#life;
    let isStale = false;
    let isReading = false;
    /** @param {any} error */
    const fail = (error) => {
      if (isCancelled(error)) return;
      const again = h("div", { class: "row" }, button("Read it again", reread));
      this.#showNotice(notice("bad", explain(error), again));
    };
    const reread = async () => {
      isStale = true;
      if (isReading) return;
      isReading = true;
      while (isStale && !signal.aborted) {
        isStale = false;
        await this.#read(key).catch(fail);
        await new Promise((resolve) => setTimeout(resolve, REREAD_MS));
      }
      isReading = false;
    };
    this.#box.element.inert = true;
    this.#showNotice(h("p", { class: "muted" }, "Loading…"));
    // A plain watch could take a key that contains * for a pattern.
    const stop = key.includes("*")
      ? this.#context.db.watch(`${key.split("*")[0]}*`, { equal: key, limit: 1 }, reread, fail)
      : this.#context.db.watch(key, reread, fail);
    signal.addEventListener("abort", stop);
  }

  /** @param {string} key */
  async #read(key) {
    const { session, database } = this.#context;
    const { signal } = this.#life;
    /** @type {Entry} */
    let entry = null;
    try {
      const response = await session.rest(database, `keys?${new URLSearchParams({ key })}`, {
        signal,
      });
      const version = `${response.headers.get("ETag")}`.replace(/^W\/|"/g, "");
      const json = (await response.text()).trim();
      entry = { json, version, expiry: await expiryOf(this.#context, key) };
    } catch (/** @type {any} */ error) {
      if (error.kind !== "not_found") throw error;
    }
    await this.#writing?.catch(() => {});
    if (!this.#panel.open) return;
    this.#compare(entry);
    this.#file.show(this.#context.db, key, entry && JSON.parse(entry.json));
  }

  /** Show how the node's entry differs from the base, without touching the text.
   * @param {Entry} entry */
  #compare(entry) {
    this.#hadLifetime ||= !!entry?.expiry;
    if (this.#base === undefined) {
      this.#take(entry);
      this.#box.focus();
    } else if (entry?.version === this.#base?.version) this.#showBase();
    else if (entry && this.#mayHaveWritten && this.#box.has(entry.json)) {
      this.#take(entry);
      this.#showNotice(notice("good", "The key now has the value that you typed."));
    } else this.#warn(entry);
  }

  /** Replace the notice below the value. @param {HTMLElement} [element] */
  #showNotice(element) {
    this.#newer = undefined;
    fill(this.#notice, element);
  }

  /** Describe the base, which is what the node has. */
  #showBase() {
    const base = this.#base;
    this.#offered = undefined;
    fill(this.#expiry, base && (base.expiry || NO_TTL));
    if (base) this.#showNotice();
    else this.#showNotice(notice("info", "There is no such key. Saving creates it."));
  }

  /** Let the user decide between their text and a newer entry. @param {Entry} entry */
  #warn(entry) {
    fill(this.#expiry);
    update(this.#newerValue, entry && indented(entry.json));
    update(this.#newerExpiry, entry && (entry.expiry || NO_TTL));
    // If the key changes again, keep the existing warning, because a button that is constantly
    // replaced cannot be clicked.
    if (this.#newer === undefined || !this.#newer !== !entry) {
      this.#showNotice(entry ? this.#changeWarning() : this.#removalWarning());
    }
    this.#newer = entry;
    this.#offered ??= entry?.version;
  }

  #changeWarning() {
    const title = h("strong", {}, "This key has changed since you opened it.");
    const load = button("Load the new value", () => this.#take(this.#newer ?? null));
    const overwrite = button("Overwrite with mine", () => this.#overwrite());
    const choices = h("div", { class: "row" }, load, overwrite, this.#removeAnyway);
    return notice("warn", title, this.#newerExpiry, this.#newerValue, choices);
  }

  #removalWarning() {
    const title = h("strong", {}, "This key was removed or has expired since you opened it.");
    const create = button("Create it again", () => this.#overwrite());
    return notice("warn", title, h("div", { class: "row" }, create));
  }

  /** Acknowledge the entry of the warning, and save over it. */
  #overwrite() {
    if (this.#form.ariaBusy) return;
    const newer = this.#newer;
    if (newer && newer.version !== this.#offered && !this.#mayInsist) {
      return showError(this.#form, this.#refuseOverwrite());
    }
    this.#base = newer;
    this.#isOverwriting = true;
    this.#form.requestSubmit();
    this.#isOverwriting = false;
  }

  /** Let the next overwrite apply to any version; returns the error that says so. */
  #refuseOverwrite() {
    this.#mayInsist = true;
    return new Error(CHANGED_AGAIN);
  }

  /** Make an entry the base, and show its value. @param {Entry} entry */
  #take(entry) {
    this.#base = entry;
    this.#hadLifetime = !!entry?.expiry;
    this.#mayHaveWritten = false;
    this.#mayInsist = false;
    this.#removeAnyway.hidden = true;
    this.#box.set(entry?.json ?? "{}");
    this.#box.element.inert = false;
    if (this.#key) this.#showBase();
    showError(this.#form);
  }

  /** Send a `set` or `remove` request over REST, and close the editor if it succeeds.
   * @param {string} method @param {object} params @param {string} [json] the value */
  async #write(method, params, json) {
    const { session, database } = this.#context;
    const head = JSON.stringify({ key: this.#key ?? this.#name.value, ...params });
    const body = json === undefined ? head : `${head.slice(0, -1)},"value":${json}}`;
    try {
      const sent = change((signal) => session.rest(database, method, { body, signal }));
      this.#writing = sent.then(() => this.#panel.close());
      await this.#writing;
    } catch (/** @type {any} */ error) {
      this.#mayHaveWritten ||= isUnknown(error);
      if (error.kind !== "conflict") throw error;
      const why = this.#key ? "the key has changed since you opened it" : "this key exists already";
      throw conflict(`Nothing was ${method === "set" ? "written" : "removed"}, because ${why}`);
    }
  }

  async #save() {
    if (this.#base === undefined) throw new Error("The key has not been read yet");
    if (!this.#base && this.#hadLifetime && this.#ttl.value === "keep") {
      this.#ttl.focus();
      throw new Error(LIFETIME_ENDED);
    }
    const isOverwriting = this.#isOverwriting;
    this.#mayInsist &&= isOverwriting;
    const version = this.#mayInsist ? undefined : this.#base?.version;
    const condition = version ? { if_version: version } : { if_exists: !!this.#base };
    const ttl = {
      keep: { keep_ttl: true },
      after: { ttl_ms: this.#seconds.valueAsNumber * 1000 },
    }[this.#ttl.value];
    await this.#write("set", { ...ttl, ...condition }, this.#box.get()).catch((error) => {
      throw isOverwriting && error.kind === "conflict" ? this.#refuseOverwrite() : error;
    });
    toast("Saved.");
  }

  async #remove() {
    const seen = this.#base;
    if (!seen) return showError(this.#form, new Error("There is no value to remove"));
    const text = [h("code", {}, this.#key), " and its value are removed. This cannot be undone."];
    if (!(await confirm("Remove this key?", text, "Remove key"))) return;
    await this.#sendRemoval({ if_version: seen.version });
  }

  /** @param {{if_version?: string}} condition */
  async #sendRemoval(condition) {
    try {
      await this.#write("remove", condition);
      toast("Removed.");
    } catch (/** @type {any} */ error) {
      if (error.kind === "conflict") this.#removeAnyway.hidden = false;
      // A toast would be hidden behind the panel.
      showError(this.#form, error);
    }
  }
}

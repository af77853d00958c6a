// The parts that all views share: buttons, fields, cards, tables, dialogs and toasts.

import { fill, h, icon } from "./dom.js";
import { hasUnsaved, markUnsaved } from "./unsaved.js";

/** @import { Child, Icon } from "./dom.js" */

const TOAST_MS = 5_000;
const MAX_TOASTS = 3;
/** How many characters at the end of a clipped text stay visible. Keep it equal to the number in
 * the `.clipped` rules of style.css. */
const TAIL = 12;
let lastId = 0;

/** Make an id that no other element has. */
export const newId = () => `id-${++lastId}`;

/** Format a number with thousands separators. @param {number} count */
export const number = (count) => count.toLocaleString("en");

/** Format a count with its noun, as in "2 keys". @param {number} count @param {string} noun */
export const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;

/** Format a size, as in "1.5 KiB". @param {number} bytes */
export function size(bytes) {
  const power = Math.min(3, Math.floor(Math.log2(bytes || 1) / 10));
  return `${Number((bytes / 1024 ** power).toFixed(1))} ${["B", "KiB", "MiB", "GiB"][power]}`;
}

/** The message of an error, as a sentence. @param {any} error */
export function explain(error) {
  const text = String(error?.message ?? error);
  return (
    text.replace(/^[a-z]+ /, (word) => word[0].toUpperCase() + word.slice(1)) +
    (/\w$/.test(text) ? "." : "")
  );
}

/** Whether an error only means that the user has navigated away. @param {any} error */
export const isCancelled = (error) => error?.name === "AbortError" || error?.kind === "closed";

/** The ARIA live region that holds the toasts. */
export const toasts = h("div", { class: "toasts", role: "status" });

/** Show the outcome of an action for a few seconds.
 * @param {string} text @param {"good" | "bad"} [tone] */
export function toast(text, tone = "good") {
  const element = h(
    "div",
    { class: `toast ${tone}` },
    icon(tone === "good" ? "check" : "alert"),
    text,
  );
  if (toasts.childElementCount >= MAX_TOASTS) toasts.firstElementChild?.remove();
  toasts.append(element);
  setTimeout(() => element.remove(), TOAST_MS);
}

/** Make a button. While its action runs it ignores clicks, and a failure becomes a toast.
 * @param {string} label @param {() => unknown} action
 * @param {{icon?: Icon, kind?: "primary" | "danger" | "quiet", hideLabel?: boolean,
 *   isRepeatable?: boolean}} [options] With `isRepeatable`, a double click counts as two clicks. */
export function button(label, action, { icon: name, kind, hideLabel, isRepeatable } = {}) {
  const onclick = async () => {
    if (element.ariaBusy) return;
    element.ariaBusy = "true";
    try {
      await action();
    } catch (error) {
      if (!isCancelled(error)) toast(explain(error), "bad");
    } finally {
      element.ariaBusy = null;
    }
  };
  const named = hideLabel ? { "aria-label": label, title: label } : {};
  const element = h(
    "button",
    {
      type: "button",
      class: `button ${kind ?? ""} ${hideLabel ? "square" : ""}`,
      "data-repeatable": isRepeatable,
      onclick,
      ...named,
    },
    name && icon(name),
    !hideLabel && label,
  );
  return element;
}

/** Make a text input with autocompletion, automatic capitals and spell checking turned off, as
 * suits names and keys.
 * @param {Record<string, any>} [attributes] */
export const input = (attributes = {}) =>
  h("input", { autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...attributes });

/** Put a label above a control, and a hint below it.
 * @param {string} label @param {HTMLElement} control @param {string} [hint] */
export function field(label, control, hint) {
  control.id ||= newId();
  const note = hint ? h("p", { class: "hint", id: newId() }, hint) : undefined;
  if (note) control.setAttribute("aria-describedby", note.id);
  return h("div", { class: "field" }, h("label", { for: control.id }, label), control, note);
}

/** Make a coloured box with a message. Screen readers announce it if the tone is `bad`.
 * @param {"info" | "good" | "warn" | "bad"} tone @param {(Child | Child[])[]} children */
export const notice = (tone, ...children) =>
  h(
    "div",
    { class: `notice ${tone}`, role: tone === "bad" && "alert" },
    icon(tone === "good" ? "check" : "alert"),
    h("div", {}, ...children),
  );

/** Make a small label. @param {string} text @param {"info" | "good" | "warn" | "bad"} [tone] */
export const badge = (text, tone) => h("span", { class: `badge ${tone ?? ""}` }, text);

/** Show a key or a name on one line, with the full text as a tooltip. If it is too long, its
 * middle is left out, because keys often differ only at their end.
 * @param {string} text @param {string} [title] */
export function clipped(text, title = text) {
  const letters = [...text];
  const head = letters.length > TAIL && h("span", {}, letters.slice(0, -TAIL).join(""));
  return h("code", { class: "clipped", title }, head, letters.slice(-TAIL).join(""));
}

/** Show an error above the last child of a form, and scroll to it. A form that has left the
 * document gets a toast instead.
 * @param {HTMLFormElement} element @param {any} [error] Without one, the shown error is cleared. */
export function showError(element, error) {
  const place = /** @type {Element} */ (element.querySelector("[data-error]"));
  fill(place, error && notice("bad", explain(error)));
  if (!error) return;
  if (element.isConnected) place.scrollIntoView({ block: "nearest" });
  else toast(explain(error), "bad");
}

/** Make a form. It accepts no input and no submission while `submit` is running. If `submit` fails,
 * the error is shown above the last child, which usually has the buttons.
 *
 * Typed text counts as unsaved until `submit` succeeds, except in a field with `data-disposable`.
 * @param {() => unknown} submit @param {(Child | Child[])[]} children */
export function form(submit, ...children) {
  const onsubmit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    if (element.ariaBusy) return;
    element.ariaBusy = "true";
    showError(element);
    try {
      await submit();
      markUnsaved(element, false);
    } catch (error) {
      if (!isCancelled(error)) showError(element, error);
    } finally {
      element.ariaBusy = null;
    }
  };
  const onbeforeinput = (/** @type {Event} */ event) => element.ariaBusy && event.preventDefault();
  const oninput = (/** @type {Event} */ event) => {
    const control = /** @type {Element} */ (event.target);
    const isText = control.matches("textarea, input:not([type=checkbox])");
    if (isText && !control.closest("[data-disposable]")) markUnsaved(element, true);
  };
  const last = children.pop();
  const problem = h("div", { class: "problem", "data-error": true });
  const attributes = { class: "stack", onsubmit, onbeforeinput, oninput };
  const element = h("form", attributes, ...children, problem, last);
  return element;
}

/** Make the button that submits a form. @param {string} label @param {string} [kind] */
export const submitButton = (label, kind = "primary") =>
  h("button", { class: `button ${kind}` }, label);

/** Make the title of a view, with its actions.
 * @param {string} title @param {string} text @param {Child[]} actions */
export const heading = (title, text, ...actions) =>
  h(
    "header",
    { class: "heading" },
    h("div", {}, h("h1", {}, title), h("p", {}, text)),
    h("div", { class: "row" }, actions),
  );

/** Make a box with a title. A table in it reaches to its edges.
 * @param {{title: string, text?: string, actions?: Child[]}} head
 * @param {(Child | Child[])[]} children */
export const card = ({ title, text, actions }, ...children) =>
  h(
    "section",
    { class: "card" },
    h(
      "header",
      {},
      h("div", {}, h("h2", {}, title), text && h("p", {}, text)),
      h("div", { class: "row" }, actions),
    ),
    ...children,
  );

/** Make a table that scrolls sideways if it must.
 * @param {string} label @param {string[]} columns @param {(Child | Child[])[][]} rows */
export const table = (label, columns, rows) =>
  h(
    "div",
    { class: "scroll", tabindex: 0, role: "group", "aria-label": label },
    h(
      "table",
      { "aria-label": label },
      h(
        "thead",
        {},
        h(
          "tr",
          {},
          columns.map((name) => h("th", { scope: "col" }, name)),
        ),
      ),
      h(
        "tbody",
        {},
        rows.map((row) =>
          h(
            "tr",
            {},
            row.map((cell) => h("td", {}, cell)),
          ),
        ),
      ),
    ),
  );

/** Make an empty state: it says that there is nothing to show, and offers actions.
 * @param {Icon} name @param {string} title @param {string} text @param {Child[]} actions */
export const empty = (name, title, text, ...actions) =>
  h(
    "div",
    { class: "empty" },
    h("span", { class: "emblem" }, icon(name)),
    h("strong", {}, title),
    h("p", {}, text),
    h("div", { class: "row" }, actions),
  );

/** Close a dialog, unless it has unsaved text that the user wants to keep.
 * @param {HTMLDialogElement} box */
export async function dismiss(box) {
  if (!hasUnsaved(box) || (await confirmDiscard(box))) box.close();
}

/** Open a modal dialog. It leaves the document when it closes.
 * @param {string} title @param {(Child | Child[])[]} children */
export function dialog(title, ...children) {
  const id = newId();
  const close = button("Close", () => dismiss(element), {
    icon: "close",
    kind: "quiet",
    hideLabel: true,
  });
  const oncancel = (/** @type {Event} */ event) => {
    event.preventDefault();
    dismiss(element);
  };
  const element = h(
    "dialog",
    { "aria-labelledby": id, oncancel, onclose: () => element.remove() },
    h("div", { class: "dialog-head" }, h("h2", { id }, title), close),
    ...children,
  );
  document.body.append(element);
  element.showModal();
  return element;
}

// Handle Escape before the browser does, which lets a page prevent only the first `cancel` in a row.
addEventListener("keydown", (event) => {
  if (event.key !== "Escape" || event.isComposing) return;
  const top = [...document.querySelectorAll("dialog")].findLast((box) => box.open);
  if (!top) return;
  event.preventDefault();
  dismiss(top);
});

/** Ask before something is destroyed; returns whether the user agreed.
 * @param {string} title @param {Child | Child[]} text @param {string} verb the label of the button
 * @param {Child} [details] shown below the text @returns {Promise<boolean>} */
export function confirm(title, text, verb, details) {
  const cancel = button("Cancel", () => box.close());
  const agree = button(verb, () => box.close("yes"), { kind: "danger" });
  const buttons = h("div", { class: "row end" }, cancel, agree);
  const box = dialog(title, h("p", {}, text), details, buttons);
  cancel.focus();
  return new Promise((resolve) =>
    box.addEventListener("close", () => resolve(box.returnValue === "yes")),
  );
}

/** Ask before the unsaved text inside an element is lost; returns whether the user agreed.
 * @param {Element} element */
export function confirmDiscard(element) {
  if (element.querySelector(".token[data-unsaved]")) {
    return confirm("Discard the new token?", "It cannot be shown again.", "Discard");
  }
  return confirmLoss("What you have typed");
}

/** Ask before something is lost; returns whether the user agreed. @param {string} what */
export const confirmLoss = (what) =>
  confirm("Discard your changes?", `${what} will be lost.`, "Discard");

/** Make a box that shows a text in full, and scrolls if it is long.
 * @param {string} label @param {(Child | Child[])[]} children */
export const output = (label, ...children) =>
  h("pre", { class: "output", tabindex: 0, role: "group", "aria-label": label }, ...children);

/** Make a button that copies a text. @param {string} label @param {string} text
 * @param {() => void} [onCopied] */
export const copyButton = (label, text, onCopied) =>
  button(
    label,
    async () => {
      if (!navigator.clipboard) throw new Error("The browser copies only on HTTPS or localhost");
      await navigator.clipboard.writeText(text);
      onCopied?.();
      toast("Copied.");
    },
    { icon: "copy", kind: "quiet", hideLabel: true },
  );

/** Let the browser save a file. @param {string} name @param {BlobPart[]} parts */
export function download(name, parts) {
  const href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  h("a", { href, download: name }).click();
  // Revoke the URL late: some browsers read it only after the user has chosen where to save.
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** Run a task now, and again `ms` milliseconds after each run. Runs are skipped while the tab is
 * hidden, and one follows as soon as it is shown. The task must handle its own errors.
 * @param {number} ms @param {AbortSignal} signal stops the repetition @param {() =>
 *   Promise<unknown>} task */
export async function repeat(ms, signal, task) {
  for (let isFirst = true; !signal.aborted; isFirst = false) {
    if (isFirst || !document.hidden) await task();
    const pause = new AbortController();
    await new Promise((resolve) => {
      setTimeout(resolve, ms);
      document.addEventListener("visibilitychange", resolve, { signal: pause.signal });
    });
    pause.abort();
  }
}

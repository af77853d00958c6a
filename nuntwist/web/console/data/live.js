// The Live view: the changes and messages of a pattern as they happen. It reads no stored keys.

import { fill, h, icon } from "../ui/dom.js";
import { dated, preview } from "../ui/json.js";
import { current, hasWithdrawn } from "../ui/outdated.js";
import {
  badge,
  button,
  clipped,
  counted,
  empty,
  explain,
  heading,
  input,
  number,
  repeat,
} from "../ui/ui.js";

/** @import { Context, View } from "../views.js" */
/** @typedef {{time: Date, kind: keyof typeof TONES, key: string, text: string}} Happening */

/** The maximum number of events in the list, and in the buffer that collects events while the list
 * is paused. */
const MAX_EVENTS = 200;
/** The list is drawn at most this often. */
const DRAW_MS = 150;
/** How soon the state is shown again when a silent node responds. */
const REFRESH_MS = 1_000;
const TONES = /** @type {const} */ ({
  set: "good",
  removed: "bad",
  expired: "warn",
  message: "info",
  gap: undefined,
});
const CLOCK = new Intl.DateTimeFormat("en-GB", {
  hour: "2-digit",
  minute: "2-digit",
  second: "2-digit",
  fractionalSecondDigits: 3,
});

class Live {
  #context;
  #pattern;
  #isListening = false;
  #isPaused = false;
  /** The latest events that are not in the list yet. @type {Happening[]} */
  #waiting = [];
  /** `all` counts all events, and `undrawn` those since the list was last drawn. */
  #counts = { all: 0, undrawn: 0 };
  /** @type {number | undefined} */
  #timer;
  #rows = h("tbody");
  #table = h(
    "table",
    { class: "events", "aria-label": "Events" },
    h(
      "thead",
      {},
      h(
        "tr",
        {},
        ["Time", "Event", "Key", "Value"].map((name) => h("th", { scope: "col" }, name)),
      ),
    ),
    this.#rows,
  );
  #nothing = h("div");
  #state = h("span");
  #summary = h("span", { class: "grow muted" });
  #pause = button("Pause", () => this.#togglePause(), { icon: "pause", isRepeatable: true });

  /** @param {Context} context */
  constructor(context) {
    this.#context = context;
    const { root, params, link, signal } = context;
    this.#pattern = params.get("pattern") || "*";
    const pattern = input({
      value: this.#pattern,
      "aria-label": "Pattern",
      placeholder: "A key, or a prefix and *",
    });
    /** @param {Event} event */
    const onsubmit = (event) => {
      event.preventDefault();
      location.hash = link("live", { pattern: pattern.value.trim() });
    };
    const clear = () => {
      fill(this.#rows);
      this.#waiting = [];
      this.#counts = { all: 0, undrawn: 0 };
      this.#draw();
    };
    const text = `Changes and messages of ${this.#pattern} appear here as they happen.`;
    fill(this.#nothing, empty("pulse", "Nothing has happened yet", text));
    root.classList.add("tall");
    fill(
      root,
      heading(
        "Live",
        `What clients write and publish in ${context.database}.`,
        button("Clear", clear, { icon: "trash" }),
        this.#pause,
      ),
      h(
        "div",
        { class: "card sheet" },
        h(
          "form",
          { class: "toolbar", onsubmit },
          h("div", { class: "search" }, icon("search"), pattern),
          h("button", { class: "button" }, "Listen"),
        ),
        h(
          "div",
          { class: "scroll grow", tabindex: 0, role: "group", "aria-label": "Events" },
          this.#table,
          this.#nothing,
        ),
        h("div", { class: "footer" }, this.#state, this.#summary),
      ),
    );
    this.#listen();
    this.#draw();
    repeat(REFRESH_MS, signal, async () => hasWithdrawn(this.#state) && this.#draw());
  }

  #listen() {
    const { session, database, signal } = this.#context;
    // Use a separate connection, so that a pattern with many events delays nothing else in the
    // console.
    const db = session.connect(database);
    signal.addEventListener("abort", () => db.close());
    // Listen to a prefix even for a single key, and filter the events here. A listener of a single
    // key would first receive the stored value, which would look like a change.
    const isPrefix = this.#pattern.endsWith("*");
    const isWanted = (/** @type {string} */ key) => isPrefix || key === this.#pattern;
    db.onchanges = (changes) => {
      for (const { key, value, removed, reason } of changes) {
        if (!isWanted(key)) continue;
        if (removed) this.#add(reason === "expired" ? "expired" : "removed", key, "");
        else this.#add("set", key, preview(value));
      }
    };
    db.onstatus = (status) => {
      if (this.#isListening && status === "offline") {
        this.#add("gap", "", "The connection was lost. Events of that time are missing.");
      }
      this.#isListening = status === "online";
      this.#draw();
    };
    db.listen(
      isPrefix ? this.#pattern : `${this.#pattern}*`,
      (key, value) => isWanted(key) && this.#add("message", key, preview(value)),
      (error) => {
        db.close();
        fill(this.#rows);
        fill(this.#nothing, empty("alert", "This pattern cannot be followed", explain(error)));
        this.#draw();
        fill(this.#state, badge("Stopped", "bad"));
      },
    );
  }

  /** @param {Happening["kind"]} kind @param {string} key @param {string} text */
  #add(kind, key, text) {
    if (this.#waiting.push({ time: new Date(), kind, key, text }) > MAX_EVENTS)
      this.#waiting.shift();
    this.#counts.all++;
    this.#counts.undrawn++;
    this.#timer ??= setTimeout(() => this.#draw(), DRAW_MS);
  }

  #togglePause() {
    this.#isPaused = !this.#isPaused;
    fill(this.#pause, this.#isPaused ? [icon("play"), "Resume"] : [icon("pause"), "Pause"]);
    this.#draw();
  }

  /** @param {Happening} event */
  #row({ time, kind, key, text }) {
    const href = this.#context.link("data", { key });
    const name = clipped(key);
    return h(
      "tr",
      {},
      h("td", { class: "muted" }, CLOCK.format(time)),
      h("td", {}, badge(kind, TONES[kind])),
      h("td", {}, kind === "set" ? h("a", { href, "aria-label": key }, name) : name),
      h("td", {}, kind === "gap" ? text : dated(text)),
    );
  }

  #draw() {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    if (!this.#isPaused) {
      this.#rows.prepend(
        ...this.#waiting
          .splice(0)
          .map((event) => this.#row(event))
          .reverse(),
      );
      while (this.#rows.childElementCount > MAX_EVENTS) this.#rows.lastElementChild?.remove();
      this.#counts.undrawn = 0;
    }
    const { all, undrawn } = this.#counts;
    this.#table.hidden = !this.#rows.childElementCount;
    this.#nothing.hidden = !this.#table.hidden;
    const running = this.#isListening ? current(badge("Listening", "good")) : badge("Connecting");
    fill(this.#state, this.#isPaused ? badge("Paused", "warn") : running);
    fill(
      this.#summary,
      counted(all, "event"),
      undrawn > 0 && `, ${number(undrawn)} since the pause`,
      all > MAX_EVENTS && `. The list keeps ${MAX_EVENTS}.`,
    );
  }
}

/** @type {View} */
export const liveView = {
  name: "live",
  title: "Live",
  icon: "pulse",
  needsDatabase: true,
  show(context) {
    new Live(context);
  },
};

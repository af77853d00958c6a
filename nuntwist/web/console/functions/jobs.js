// A table to page through the stored jobs of a database, and to run, retry or discard them.

import { checkUnchanged, requestChange } from "../changes.js";
import { h } from "../ui/dom.js";
import { current } from "../ui/outdated.js";
import { below, panel, records, withId } from "../admin/panels.js";
import { moment } from "../ui/time.js";
import { badge, button, card, clipped, confirm, counted, empty, number, toast } from "../ui/ui.js";

/** @import { Context } from "../views.js" */
/** @typedef {{id: string, name: string, state: string, due: number, attempts: number,
 *   error: string | null, key?: string | null, args: string}} Job */

const REFRESH_MS = 3_000;
const COLUMNS = ["Job", "State", "Last error", "Actions"];
/** @type {Record<string, {title: string, tone?: "info" | "warn" | "bad", action?: string}>} */
const STATES = {
  failed: { title: "Failed", tone: "bad", action: "Retry" },
  held: { title: "Held after a restore", tone: "warn", action: "Release" },
  missing: { title: "Function missing", tone: "warn" },
  running: { title: "Running", tone: "info" },
  scheduled: { title: "Scheduled", action: "Run now" },
};

/** What an operator must have seen of a job before changing it. @param {Job} [job] */
const essentialsOf = (job) => [job?.state, job?.args];

/** Make the buttons of a job.
 * @param {Job} job @param {(method: string, job: Job) => Promise<void>} send */
function jobActions(job, send) {
  const { id, name, state } = job;
  const { action } = STATES[state];
  const retry = async () => {
    await send("retry_job", job);
    toast(state === "held" ? "The job is scheduled." : "The job is due now.");
  };
  const discard = button("Discard", async () => {
    const text = ["This job of ", h("code", {}, name), " will never be completed."];
    if (!(await confirm("Discard this job?", text, "Discard"))) return;
    await send("discard_job", job);
    toast("The job was discarded.");
  });
  return h(
    "div",
    { class: "line" },
    action ? withId(`retry-${id}`, button(action, retry)) : null,
    withId(`discard-${id}`, discard),
  );
}

/** Make the cells that describe a job. @param {Job} job */
function jobCells({ id, name, state, due, attempts, error, key, args }) {
  const { title, tone } = STATES[state];
  const isWaiting = state !== "failed" && state !== "running";
  return [
    [
      clipped(name, `${name}, id ${id}`),
      key ? below(clipped(`Key: ${key}`)) : null,
      args !== "{}" && below(clipped(args)),
    ],
    [current(badge(title, tone)), isWaiting && below(`Due ${moment(due / 1000)}`)],
    error
      ? [h("div", { class: "prose" }, error), below(counted(attempts, "failed attempt"))]
      : h("span", { class: "muted" }, "None"),
  ];
}

/** Make the card with the jobs. @param {Context} context */
export function jobsCard({ db, signal }) {
  /** The cursors of the result pages visited so far, ending with the current one. The Previous
   * button uses them. */
  let cursors = [""];
  /** @param {string[]} wanted */
  const turnTo = (wanted) => {
    cursors = wanted;
    return listed.refresh();
  };
  /** @param {string} label @param {string[]} wanted */
  const pageButton = (label, wanted) =>
    withId(
      label,
      button(label, () => turnTo(wanted), { isRepeatable: true }),
    );
  const filter = h(
    "select",
    { "aria-label": "State of the jobs", onchange: () => turnTo([""]) },
    h("option", { value: "" }, "All states"),
    Object.entries(STATES).map(([value, { title }]) => h("option", { value }, title)),
  );
  const load = async (until = signal) => {
    const params = { state: filter.value || undefined, after: cursors.at(-1) };
    /** @type {{total: number, jobs: Job[], next: string | null}} */
    const page = await db.request("jobs", params, { signal: until });
    return { ...page, visited: cursors };
  };
  /** @param {string} method @param {Job} job */
  const send = async (method, job) => {
    try {
      await checkUnchanged("the job", essentialsOf(job), async (until) => {
        const { jobs } = await load(until);
        return essentialsOf(jobs.find(({ id }) => id === job.id));
      });
      await requestChange(db, method, { id: job.id });
    } finally {
      listed.refresh();
    }
  };
  /** @param {Job} job */
  const jobRow = (job) => [...jobCells(job), jobActions(job, send)];
  /** @type {ReturnType<typeof panel>} */
  const listed = panel(signal, REFRESH_MS, load, ({ total, jobs, next, visited }) => [
    jobs.length
      ? records("Jobs", COLUMNS, jobs.map(jobRow))
      : empty("check", "No jobs", "A job leaves this list when it succeeds."),
    total > 0 &&
      h(
        "div",
        { class: "row foot" },
        h("span", { class: "hint grow" }, `${number(jobs.length)} of ${counted(total, "job")}`),
        visited.length > 1 && pageButton("Previous", visited.slice(0, -1)),
        next !== null && pageButton("Next", [...visited, next]),
      ),
  ]);
  const text = "A failed job is removed after 14 days, unless it repeats.";
  return card({ title: "Jobs", text, actions: [filter] }, listed.element);
}

// A canvas without graphics. The user drags one shape, and measures the lag of the other user's.
// A shape's `x` is the time of its move in milliseconds since the drag began, so it only grows.

import { connect } from "/nuntwist.js";

const { mine, theirs, method } = Object.fromEntries(new URLSearchParams(location.search));
const db = connect({ database: "app" });

// The report survives a reload.
const empty = { shown: {}, moved: 0, calls: 0, lags: [], backwards: [], errors: [] };
const report = JSON.parse(sessionStorage.getItem("report")) ?? empty;
addEventListener("pagehide", () => sessionStorage.setItem("report", JSON.stringify(report)));

const fail = (error) => report.errors.push(`${error.kind}: ${error.message}`);
db.onerror = fail;

/** @param {Iterable<[string, {x: number}]>} shapes */
function show(shapes) {
  for (const [key, { x }] of shapes) {
    if (x < report.shown[key]) report.backwards.push([key, report.shown[key], x]);
    report.shown[key] = x;
  }
  window.isLoaded = true;
}

function move(x) {
  if (method === "call") return db.call("move", { key: mine, x, y: x });
  return db.merge(mine, { x, y: x }, { throttle: true });
}

/** Move the shape `rate` times a second, until `seconds` after the wall time `began`. */
async function drag({ began, seconds, rate }) {
  const dueStep = () => Math.floor(((Date.now() - began) * rate) / 1000);
  const lastStep = seconds * rate;
  const writes = [];
  let step = report.calls ? dueStep() : 0;
  while (step < lastStep) {
    await new Promise((resolve) => setTimeout(resolve, 1000 / rate));
    // Timers are late on a busy machine, so make all the calls that are due.
    while (step < Math.min(dueStep(), lastStep)) {
      step += 1;
      report.calls += 1;
      report.moved = Math.round((step * 1000) / rate);
      writes.push(move(report.moved).catch(fail));
    }
    const elapsed = Date.now() - began;
    report.lags.push((elapsed - report.shown[theirs]) / 1000);
  }
  window.isDropped = true;
  await Promise.all(writes);
  window.areWritesSettled = true;
}

if (method === "call") db.watchCall("canvas", {}, show, fail);
else db.watch("shapes/*", show, fail);
Object.assign(window, { drag, report });

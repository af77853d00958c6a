// Charts of the node's recent load metrics.

import { fill, h, svg } from "../ui/dom.js";
import { panel } from "./panels.js";
import { moment } from "../ui/time.js";

/** @import { Context } from "../views.js" */
/** @typedef {{time: number, writes: number, deliveries: number, sessions: number,
 *   latency_ms: number | null, latency_p99_ms: number | null}} Sample */
/** @typedef {{title: string, unit: string, field: keyof Sample}} Series */

const REFRESH_MS = 2_500;
const SECONDS = 600;
/** A metrics sample that is more than this many seconds older than the latest one is not shown as
 * the current value. */
const CURRENT_SECONDS = 15;
const HEIGHT = 100;
/** @type {Series[]} */
const SERIES = [
  { title: "Writes", unit: "a second", field: "writes" },
  { title: "Deliveries", unit: "a second", field: "deliveries" },
  { title: "Latency", unit: "ms", field: "latency_ms" },
  { title: "Sessions", unit: "open", field: "sessions" },
];

/** @param {number | null | undefined} value */
const short = (value) =>
  value?.toLocaleString("en", { notation: "compact", maximumSignificantDigits: 3 }) ?? "–";

/** The smallest round number that is not below a value. @param {number} value */
function ceiling(value) {
  const unit = 10 ** Math.floor(Math.log10(value || 1));
  return unit * ([1, 2, 4, 6, 8].find((step) => step * unit >= value) ?? 10);
}

/** @param {Series} series @param {Sample[]} samples */
function chart({ title, unit, field }, samples) {
  const end = samples.at(-1)?.time ?? 0;
  // The time axis spans whole minutes, and only as many as there are samples for.
  const minutes = Math.max(1, Math.ceil((end - (samples[0]?.time ?? 0)) / 60));
  const points = samples.flatMap((sample) => {
    const value = sample[field];
    const x = SECONDS * (1 - (end - sample.time) / (60 * minutes));
    return value === null ? [] : [{ sample, value, x }];
  });
  const most = Math.max(0, ...points.map(({ value }) => value));
  const top = ceiling(most);
  const line = points.map(({ x, value }) => `${x},${HEIGHT * (1 - value / top)}`).join(" ");
  const reading = h("div", { class: "reading" });
  const cursor = svg("path", { class: "cursor" });
  /** @param {(typeof points)[number]} [point] the point whose value is shown; by default the
   *   latest */
  const read = (point) => {
    const { value, sample } =
      point ?? points.findLast(({ sample }) => sample.time > end - CURRENT_SECONDS) ?? {};
    const slowest =
      field === "latency_ms" && sample && `99 % under ${short(sample.latency_p99_ms)} ms`;
    const note = point ? moment(point.sample.time) : slowest || (sample && `peak ${short(most)}`);
    fill(reading, h("strong", {}, short(value)), h("span", {}, unit), h("span", {}, note));
    cursor.setAttribute("d", point ? `M${point.x} 0V${HEIGHT}` : "");
  };
  const onpointermove = (/** @type {PointerEvent} */ event) => {
    const { left, width } = plot.getBoundingClientRect();
    const x = ((event.clientX - left) / width) * SECONDS;
    read(points.toSorted((a, b) => Math.abs(a.x - x) - Math.abs(b.x - x))[0]);
  };
  const plot = svg(
    "svg",
    {
      viewBox: `0 0 ${SECONDS} ${HEIGHT}`,
      preserveAspectRatio: "none",
      role: "img",
      "aria-label": `${title} of the last ${minutes} min: at most ${short(most)} ${unit}`,
      onpointermove,
      onpointerleave: () => read(),
    },
    svg("path", {
      class: "grid",
      d: [0, 0.5, 1].map((y) => `M0 ${y * HEIGHT}H${SECONDS}`).join(""),
    }),
    line &&
      svg("polygon", { points: `${points[0].x},${HEIGHT} ${line} ${points.at(-1)?.x},${HEIGHT}` }),
    line && svg("polyline", { points: line }),
    cursor,
  );
  read();
  /** @param {string} kind @param {string[]} labels */
  const axis = (kind, labels) =>
    h(
      "div",
      { class: kind, "aria-hidden": "true" },
      labels.map((label) => h("span", {}, label)),
    );
  return h(
    "section",
    { class: "card chart" },
    h("div", {}, h("h2", {}, title), reading),
    h(
      "div",
      { class: "plot" },
      axis("values", [top, top / 2, 0].map(short)),
      plot,
      axis("times", [`${minutes} min earlier`, end ? moment(end) : ""]),
    ),
  );
}

/** Make the charts of the node's load. Each poll requests only the metrics samples that are newer
 * than those already received.
 * @param {Context} context */
export function charts({ db, signal }) {
  /** @type {Sample[]} */
  let recent = [];
  const load = async () => {
    const { samples } = await db.request("figures", { after: recent.at(-1)?.time }, { signal });
    const all = [...recent, ...samples];
    recent = all.filter(({ time }) => time > all.at(-1).time - SECONDS);
    return recent;
  };
  const draw = (/** @type {Sample[]} */ samples) =>
    h(
      "div",
      { class: "charts" },
      SERIES.map((series) => chart(series, samples)),
    );
  return panel(signal, REFRESH_MS, load, draw).element;
}

// The charts of the last hour. The page keeps each node's points, so those of a node that goes down stay in the sums.

import { byAddress } from "./cluster.js";
import { Plot } from "./plot.js";
import { bytes, clock, count, element, fill, find, micros, percent } from "./text.js";

/** @import { Point, State } from "./state.js" */
/** @typedef {{ label: string, of: (points: Point[]) => number | null }} Line One moment's figure, of the nodes' points. */
/** @typedef {{ id: string, title: string, format: (figure: number) => string, lines: Line[], most?: number }} Chart */

/** Seconds between two points. */
const STEP = 5;
const HOUR = 3600;
/** The least time that an axis shows, in seconds. */
const SHORTEST = 60;
/** After so long without a node's report, its recent points would leave a gap. */
const GAP_MS = 10_000;
/** An axis ends so far above its greatest figure. */
const HEADROOM = 1.15;

/** @type {(field: keyof Point) => (points: Point[]) => number} */
const total = (field) => (points) => points.reduce((sum, point) => sum + (point[field] ?? 0), 0);
/** @type {(field: keyof Point) => Line["of"]} */
const worst = (field) => (points) => Math.max(...points.map((point) => point[field] ?? 0)) || null;
/** @type {Line["of"]} */
function hitRatio(points) {
  const [hits, misses] = [total("hits")(points), total("misses")(points)];
  return hits + misses > 0 ? (100 * hits) / (hits + misses) : null;
}

/** @type {Chart[]} */
const CHARTS = [
  { id: "requests", title: "Requests", format: count, lines: [{ label: "per second", of: total("requests") }] },
  { id: "executed", title: "Execution time", format: micros, lines: [{ label: "p99", of: worst("p99") }, { label: "p50", of: worst("p50") }] },
  { id: "replicated", title: "Write latency", format: micros, lines: [{ label: "p99", of: worst("replicated") }] },
  { id: "hits", title: "Hit ratio", format: percent, lines: [{ label: "", of: hitRatio }], most: 100 },
  { id: "evictions", title: "Evictions", format: count, lines: [{ label: "per second", of: total("evictions") }] },
  { id: "memory", title: "Memory of keys", format: bytes, lines: [{ label: "", of: total("memory") }] },
];

/** @type {Map<string, { points: Map<number, Point>, heard: number }>} By node. */
const histories = new Map();
/** @type {Map<Chart, Plot>} */
const plots = new Map();
/** @type {number | null} Where the pointer is in a chart, from 0 to 1. All charts show that moment. */
let pointed = null;
let [hasGaps, heard] = [true, 0];

/** Whether the next question should be for the whole hour. */
export const lacksHistory = () => hasGaps || Date.now() - heard > GAP_MS;

/** @type {(state: State, isWhole: boolean) => void} */
export function remember(state, isWhole) {
  [hasGaps, heard] = [false, Date.now()];
  for (const node of state.nodes.filter((node) => node.vitals)) {
    const history = histories.get(node.id) ?? { points: new Map(), heard: 0 };
    hasGaps ||= !isWhole && heard - history.heard > GAP_MS;
    history.heard = heard;
    for (const point of node.history) history.points.set(point.at, point);
    histories.set(node.id, history);
  }
  for (const [id, { points }] of histories) {
    for (const at of points.keys()) if (at < state.at - HOUR - STEP) points.delete(at);
    if (points.size === 0 && !state.nodes.some((node) => node.id === id)) histories.delete(id);
  }
}

/** The figures under the cursor, or the newest. */
function showFigures() {
  for (const [{ id, lines, format }, plot] of plots) {
    const { figures } = plot;
    if (!figures) continue;
    const at = Math.round((pointed ?? 1) * (figures.times.length - 1));
    const shown = lines.map(({ label }, line) => {
      const figure = figures.lines[line][at];
      return element("span", `line-${line}`, element("b", "", figure === null ? "–" : format(figure)), ` ${label}`);
    });
    fill(`#${id} .figures`, ...shown);
    fill(`#${id} small`, pointed !== null && clock(figures.times[at]));
    plot.mark(pointed === null ? null : at);
  }
}

/** @type {(chart: Chart) => Plot} */
function makePlot(chart) {
  const plot = new Plot(chart.format);
  const card = element("article", "card", element("div", "head", element("h3", "", chart.title, element("small", "")), element("p", "figures")), plot.area);
  card.id = chart.id;
  find("#charts").append(card);
  for (const kind of /** @type {const} */ (["pointerdown", "pointermove", "pointerleave"])) {
    plot.field.addEventListener(kind, ({ offsetX }) => {
      pointed = kind === "pointerleave" ? null : Math.max(0, Math.min(1, offsetX / plot.field.clientWidth));
      showFigures();
    });
  }
  plots.set(chart, plot);
  return plot;
}

/**
 * The node that the charts are of; empty: all.
 * @type {(state: State) => string}
 */
function scope(state) {
  const select = /** @type {HTMLSelectElement} */ (find("#scope"));
  const chosen = state.nodes.some((node) => node.id === select.value) ? select.value : "";
  fill("#scope", new Option("All nodes", ""), ...[...state.nodes].sort(byAddress).map((node) => new Option(node.address, node.id)));
  if (select.value !== chosen) select.value = chosen;
  select.hidden = !state.clustered;
  return chosen;
}

/** @param {State} state */
export function drawCharts(state) {
  const chosen = scope(state);
  const span = Number(/** @type {HTMLSelectElement} */ (find("#span")).value);
  const nodes = [...histories].filter(([id]) => !chosen || id === chosen).map(([, { points }]) => points);
  // The sums end where every node that reports has its point; one that is far behind has a wrong clock.
  const ends = state.nodes.flatMap((node) => node.history.at(-1)?.at ?? []).filter((at) => at > state.at - 3 * STEP);
  const end = Math.min(state.at - (state.at % STEP), ...ends);
  const first = Math.min(end - SHORTEST, ...nodes.map((points) => Math.min(...points.keys())));
  const start = Math.max(first, end - span);
  const times = Array.from({ length: (end - start) / STEP + 1 }, (_, step) => start + step * STEP);
  const moments = times.map((at) => nodes.flatMap((points) => points.get(at) ?? []));
  find("#charts").classList.toggle("single", !state.clustered);
  for (const chart of CHARTS.filter(({ id }) => state.clustered || id !== "replicated")) {
    const plot = plots.get(chart) ?? makePlot(chart);
    const lines = chart.lines.map(({ of }) => moments.map((points) => (points.length > 0 ? of(points) : null)));
    const top = chart.most ?? (HEADROOM * Math.max(...lines.flat().map(Number)) || 1);
    plot.figures = { times, lines, top, unit: chart.format === bytes ? 1024 ** Math.floor(Math.log2(top) / 10) : 1 };
    plot.draw();
  }
  showFigures();
}

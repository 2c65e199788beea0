// The charts of the last hour. The page keeps each node's points, so those of a node that goes down stay in the sums.

import { byAddress } from "./cluster.js";
import { bytes, clock, count, element, fill, find, micros, percent } from "./text.js";

/** @import { Point, State } from "./state.js" */
/** @import Plot from "./uplot/uPlot.js" */
/** @typedef {{ label: string, of: (points: Point[]) => number | null }} Line One moment's figure, of the nodes' points. */
/** @typedef {{ id: string, title: string, format: (figure: number) => string, lines: Line[], most?: number }} Chart */

/** @type {typeof Plot} */
const uPlot = Reflect.get(globalThis, "uPlot");

/** Seconds between two points. */
const STEP = 5;
const HOUR = 3600;
/** The least time that an axis shows, in seconds. */
const SHORTEST = 60;
/** After so long without a node's report, its recent points would leave a gap. */
const GAP_MS = 10_000;
const HEIGHT = 104;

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
/** @type {Map<string, Plot>} */
const plots = new Map();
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

/** @type {(name: string) => string} */
const styled = (name) => getComputedStyle(document.documentElement).getPropertyValue(name);

/**
 * The figures under the cursor, or the newest.
 * @type {(chart: Chart, plot: Plot) => void}
 */
function showFigures({ id, lines, format }, plot) {
  const pointed = plot.cursor.idx ?? null;
  const at = pointed ?? plot.data[0].length - 1;
  const figures = lines.map(({ label }, line) => {
    const figure = plot.data[line + 1][at] ?? null;
    return element("span", `line-${line}`, element("b", "", figure === null ? "–" : format(figure)), ` ${label}`);
  });
  fill(`#${id} .figures`, ...figures);
  fill(`#${id} small`, pointed !== null && clock(plot.data[0][at]));
}

/** @type {(chart: Chart) => Plot} */
function makePlot(chart) {
  const area = element("div", "plot");
  const card = element("article", "card", element("div", "head", element("h3", "", chart.title, element("small", "")), element("p", "figures")), area);
  card.id = chart.id;
  find("#charts").append(card);
  const axis = { stroke: () => styled("--muted"), font: "11px system-ui, sans-serif", ticks: { show: false }, gap: 4 };
  const binary = [1, 2, 4, 8, 16, 32, 64, 128, 256, 512].flatMap((step) => [0, 1, 2, 3, 4].map((power) => step * 1024 ** power));
  /** @type {Plot.Options} */
  const options = {
    width: area.clientWidth,
    height: HEIGHT,
    padding: [8, 8, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: "all" } },
    scales: { y: { range: (_plot, _least, most) => [0, chart.most ?? (most > 0 ? most * 1.15 : 1)] } },
    axes: [
      { ...axis, size: 20, space: 80, grid: { show: false }, values: (_plot, times, _axis, _space, step) => times.map((at) => clock(at).slice(0, step < 60 ? 8 : 5)) },
      {
        ...axis,
        size: 54,
        space: 24,
        grid: { stroke: () => styled("--line"), width: 1 },
        values: (_plot, figures) => figures.map((figure) => (figure === 0 ? "0" : chart.format(figure))),
        ...(chart.format === bytes && { incrs: binary.sort((a, b) => a - b) }),
      },
    ],
    series: [{}, ...chart.lines.map((_, line) => ({ width: 1.5, stroke: () => styled(`--line-${line}`), fill: () => `${styled(`--line-${line}`)}1f`, points: { show: false, filter: lonePoints } }))],
    hooks: { setCursor: [(plot) => showFigures(chart, plot)] },
  };
  const plot = new uPlot(options, [[], ...chart.lines.map(() => [])], area);
  new ResizeObserver(() => plot.setSize({ width: area.clientWidth, height: HEIGHT })).observe(area);
  plots.set(chart.id, plot);
  return plot;
}

/**
 * The figures between two gaps, which no line would show.
 * @type {(plot: Plot, line: number) => number[]}
 */
function lonePoints(plot, line) {
  const has = (/** @type {number} */ at) => typeof plot.data[line][at] === "number";
  return [...plot.data[0].keys()].filter((at) => has(at) && !has(at - 1) && !has(at + 1));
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
    const plot = plots.get(chart.id) ?? makePlot(chart);
    plot.setData([times, ...chart.lines.map(({ of }) => moments.map((points) => (points.length > 0 ? of(points) : null)))]);
    showFigures(chart, plot);
  }
}

// The health, the nodes with their replicas, and the maps of the slots.

import { bar, bytes, count, counted, duration, element, fill, find, percent } from "./text.js";

/** @import { Heat, Node, Range, Replica, Shard, State } from "./state.js" */

const SLOTS = 16_384;
/** The style sheet has so many colours for shards. */
const COLOURS = 8;
/** Ranges that are spelled out. */
const RANGES = 2;

/** @type {(shard: number) => string} */
const colour = (shard) => `shard-${(shard - 1) % COLOURS}`;
/** @type {(ranges: Range[]) => number} */
const size = (ranges) => ranges.reduce((sum, [first, last]) => sum + last - first + 1, 0);
/** @type {(figures: number[]) => number} */
const sum = (figures) => figures.reduce((all, figure) => all + figure, 0);
/** @type {(a: Node, b: Node) => number} */
export const byAddress = (a, b) => a.address.localeCompare(b.address, "en", { numeric: true });

/** @type {(ranges: Range[]) => string} */
function spelled(ranges) {
  if (ranges.length === 0 || ranges.length > RANGES) return counted(size(ranges), "slot");
  const numbers = ranges.map(([first, last]) => (first === last ? first : `${first}–${last}`)).join(", ");
  return `${size(ranges) === 1 ? "slot" : "slots"} ${numbers}`;
}

/** @param {State} state */
function drawHealth({ health, nodes, shards, keys, clustered }) {
  const headline = {
    good: clustered ? "All slots are served, and nothing needs to be done." : "The node serves, and nothing needs to be done.",
    degraded: clustered ? "All slots are served, but something needs to be done." : "The node needs attention.",
    down: "Some slots are not served.",
  }[health.state];
  const up = nodes.filter((node) => node.up).length;
  const facts = clustered ? [`${up} of ${counted(nodes.length, "node")} up`, counted(shards.length, "shard")] : ["single node"];
  find("#health").className = health.state;
  // Screen readers announce this section, so what changes every second stays out of their way.
  const figures = element("p", "facts", [...facts, sum(keys.cells) === 1 ? "1 key" : `${count(sum(keys.cells))} keys`].join(" · "));
  figures.ariaHidden = "true";
  fill(
    "#health",
    element("div", "verdict", element("b", "state", health.state), element("h2", "", headline), figures),
    health.sentences.length > 0 && element("ul", "", ...health.sentences.map((sentence) => element("li", "", sentence))),
  );
}

/** @type {(node: Node, shard: Shard, replica: Replica) => HTMLElement} */
function replicaRow(node, shard, { role, lag, leaving }) {
  const isLed = shard.replicas.some((replica) => replica.role === "leader");
  let standing = lag === null ? "" : `lag ${count(lag)}`;
  if (role === "leader") standing = spelled(shard.ranges);
  if (!isLed) standing = "no leader";
  if (!node.up) standing = "";
  const row = element(
    "li",
    `${colour(shard.id)} ${role}`,
    element("span", "chip", `shard ${shard.id}`),
    element("span", "role", node.up ? role : "unreachable", leaving && ", leaving"),
    element("span", isLed ? "standing" : "standing bad", standing),
  );
  row.title = role === "leader" ? "The slots that it serves" : "Log entries that this replica lacks";
  return row;
}

/** @type {(node: Node, state: State) => HTMLElement} */
function nodeCard(node, { shards }) {
  const rows = shards.flatMap((shard) =>
    shard.replicas.filter((replica) => replica.node === node.id).map((replica) => replicaRow(node, shard, replica)),
  );
  const { vitals } = node;
  const memory = vitals && bytes(vitals.memory) + (vitals.maxmemory > 0 ? ` of ${bytes(vitals.maxmemory)}` : "");
  const silence = node.up ? "sends no figures: busy, or an earlier release" : "does not answer";
  const facts = vitals ? [memory, counted(vitals.clients, "client"), `up ${duration(vitals.uptime)}`].join(" · ") : silence;
  const card = element(
    "article",
    node.up ? "card node" : "card node lost",
    element("h3", "", element("span", "address", node.address), element("small", "", [node.region, node.zone && `zone ${node.zone}`, vitals && `v${vitals.version}`].filter(Boolean).join(" · "))),
    element("p", "note", facts),
    vitals !== null && vitals.maxmemory > 0 && bar(vitals.memory / vitals.maxmemory),
    element("ul", "", ...rows),
  );
  card.title = `Node ${node.id}`;
  return card;
}

/** @param {State} state */
function drawNodes(state) {
  fill("#nodes", ...[...state.nodes].sort(byAddress).map((node) => nodeCard(node, state)));
  const moves = state.moves.map(({ from, to, ranges, left }) =>
    element(
      "li",
      `card ${colour(to)}`,
      element("span", "", `Moving ${spelled(ranges)} from shard ${from} to shard ${to}`),
      bar(1 - left / size(ranges)),
      element("small", "", `${counted(left, "slot")} left`),
    ),
  );
  fill("#moves", ...moves);
}

/**
 * Each cell's classes: the shard of its first slot, and whether some of its slots are to move.
 * @param {State} state
 * @returns {string[]}
 */
function cellClasses({ shards, moves, keys }) {
  const width = SLOTS / keys.cells.length;
  const owners = keys.cells.map(() => 0);
  for (const { id, ranges } of shards) {
    for (const [first, last] of ranges) owners.fill(id, Math.ceil(first / width), Math.floor(last / width) + 1);
  }
  const classes = owners.map((shard) => (shard > 0 ? colour(shard) : ""));
  for (const { to, ranges } of moves) {
    for (const [first, last] of ranges) {
      for (let cell = Math.floor(first / width); cell <= last / width; cell += 1) {
        if (owners[cell] !== to) classes[cell] += " moving";
      }
    }
  }
  return classes;
}

/**
 * @param {string} card
 * @param {Heat} heat
 * @param {string[]} classes
 * @param {{ format: (figure: number) => string, unit: string, about: string, top: string, none: string }} words
 */
function drawMap(card, { cells, top }, classes, words) {
  const map = find(`${card} .map`);
  if (map.children.length !== cells.length) map.replaceChildren(...cells.map(() => element("i", "")));
  const [width, most] = [SLOTS / cells.length, Math.max(...cells)];
  cells.forEach((figure, at) => {
    const cell = /** @type {HTMLElement} */ (map.children[at]);
    cell.className = classes[at];
    // The root keeps the others visible beside one hot cell.
    cell.style.setProperty("--heat", `${Math.round(figure > 0 ? 16 + 84 * (figure / most) ** 0.75 : 7)}%`);
    cell.title = `Slots ${at * width}–${(at + 1) * width - 1}: ${words.format(figure)} ${words.unit}`;
  });
  fill(`${card} small`, `${words.about} · ${width} slots a cell`);
  const named = top.slice(0, 4).map(([slot, figure]) => element("span", "", element("b", "", String(slot)), ` ${words.format(figure)}`));
  fill(`${card} .note`, element("span", "", named.length > 0 ? words.top : words.none), ...named);
}

/** @param {State} state */
export function drawCluster(state) {
  drawHealth(state);
  drawNodes(state);
  const classes = cellClasses(state);
  drawMap("#keys", state.keys, classes, { format: count, unit: "keys", about: `${count(sum(state.keys.cells))} keys`, top: "Fullest slots", none: "There are no keys." });
  // Shares, not rates: the samples cover other requests and another time than the chart of requests, and would contradict it.
  const all = sum(state.load.cells) || 1;
  const share = (/** @type {number} */ figure) => percent((100 * figure) / all);
  drawMap("#load", state.load, classes, { format: share, unit: "of the requests", about: "share of the requests for keys", top: "Busiest slots", none: "No requests for keys in the last seconds." });
  const shards = state.clustered ? state.shards : [];
  fill("#legend", ...shards.map((shard) => element("li", colour(shard.id), `shard ${shard.id}`)));
}

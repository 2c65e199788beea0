// Hot keys, large keys, near caches and the slow log.

import { bar, bytes, count, counted, duration, element, fill, micros } from "./text.js";

/** @import { Key, State } from "./state.js" */
/** @import { Child } from "./text.js" */

/** @type {(text: string) => HTMLElement} */
const note = (text) => element("p", "note", text);

/**
 * The first column takes the room that the others leave.
 * @type {(heads: string[], rows: Child[][]) => Child}
 */
function table(heads, rows) {
  const head = element("thead", "", element("tr", "", ...heads.map((text) => element("th", "", text))));
  const body = element("tbody", "", ...rows.map((cells) => element("tr", "", ...cells.map((cell) => element("td", "", cell)))));
  return rows.length > 0 && element("table", "", head, body);
}

/**
 * Text from a client, on one line; all of it is in the tooltip.
 * @type {(text: string, ...below: Child[]) => HTMLElement}
 */
function named(text, ...below) {
  const code = element("code", "", text === "" ? '""' : text);
  code.title = text;
  return element("div", "", code, ...below);
}

/** @type {(key: Key, share: number) => HTMLElement} */
const keyCell = ({ key, db }, share) => named(key, db > 0 && element("small", "", `database ${db}`), bar(share));

/** @type {(state: State, keys: { rows: unknown[], withheld: boolean }, none: string) => Child} */
function absent({ foreignHost, user }, { rows, withheld }, none) {
  if (!withheld) return rows.length === 0 && note(none);
  if (foreignHost) return note("Key names need a user with a password here.");
  return note(`Keys that user ${user} may not read are left out.`);
}

/** @param {State} state */
function drawKeys(state) {
  const { hotKeys: hot, largeKeys: large } = state;
  const rates = hot.rows.map((key) => key.reads + key.writes);
  const busy = hot.rows.map((key, at) => [keyCell(key, rates[at] / rates[0]), String(key.slot), count(key.reads), count(key.writes)]);
  fill("#hot", table(["Key", "Slot", "Reads/s", "Writes/s"], busy), absent(state, hot, "No requests for keys in the last seconds."));

  const sizes = large.rows.map((key) => [keyCell(key, key.bytes / large.rows[0].bytes), key.type, count(key.length), bytes(key.bytes)]);
  const search = large.percent < 100 && note(`Still searching: ${large.percent} % of the keys seen.`);
  fill("#large", table(["Key", "Type", "Length", "Memory"], sizes), absent(state, large, search ? "" : "There are no keys."), search);
}

/** @param {State} state */
function drawCaches({ caches, user }) {
  if (!caches) return fill("#caches", note(`User ${user} may not run INVALIDATIONS CACHES.`));
  const rows = caches.rows.map((cache) => [
    named(cache.name, element("small", "", `${cache.language} · user ${cache.user} · ${cache.id}`)),
    String(cache.connections),
    cache.lag === null ? "–" : count(cache.lag),
  ]);
  return fill(
    "#caches",
    table(["Name", "Connections", "Lag"], rows) || note("No near cache is connected."),
    caches.count > rows.length && note(`And ${counted(caches.count - rows.length, "cache")} with no more lag than these.`),
    caches.unanswered.length > 0 && note(`Without the connections to ${caches.unanswered.join(", ")}.`),
  );
}

/** @param {State} state */
function drawSlowLog({ slowLog, user, at, clustered }) {
  if (!slowLog) return fill("#slow", note(`User ${user} may not run SLOWLOG GET.`));
  const rows = slowLog.map((slow) => {
    const facts = [slow.withheld && "arguments withheld", `from ${slow.name || slow.client}`, clustered && `on ${slow.node}`];
    const words = slow.words.map((word) => (/^$|\s/.test(word) ? `"${word}"` : word));
    return [named(words.join(" "), element("small", "", facts.filter(Boolean).join(" · "))), micros(slow.micros), `${duration(at - slow.at)} ago`];
  });
  return fill("#slow", table(["Request", "Took", "When"], rows) || note("No request has been slower than slowlog-log-slower-than."));
}

/** @param {State} state */
export function drawTables(state) {
  drawKeys(state);
  drawCaches(state);
  drawSlowLog(state);
}

// Draws what /scene tells, five times a second, and sends what the buttons say: `data-order` is a line of src/orders.rs.
"use strict";

const EVERY_MS = 200;
const KEYS = 16;
const CACHES = 10;
/** Entries of a log that are shown. */
const ENTRIES = 40;
/** How far back the charts reach, in seconds. */
const CHART_S = 12;
/** Events that are shown without unfolding the earlier ones. */
const RECENT_EVENTS = 8;
const STATES = { c: "current", b: "overtaken", y: "reloaded", m: "old, and marked", s: "stale", n: "no answer", "-": "not read" };

const find = (selector, within = document) => within.querySelector(selector);

/** An element with attributes and what is in it. */
function make(name, attributes = {}, ...inside) {
  const svg = ["svg", "rect"].includes(name);
  const element = svg ? document.createElementNS("http://www.w3.org/2000/svg", name) : document.createElement(name);
  for (const [attribute, value] of Object.entries(attributes)) element.setAttribute(attribute, value);
  element.append(...inside);
  return element;
}

const post = (path) => fetch(path, { method: "POST" });
const button = (text, order) => make("button", { "data-order": order }, text);

/** Sets only what differs, so that the page does nothing while nothing happens. */
function say(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function press(element, isPressed, order) {
  element.setAttribute("aria-pressed", isPressed);
  element.dataset.order = order;
}

/** A row for each application and a column for each key. */
function buildGrid() {
  const keys = Array.from({ length: KEYS }, (_, key) => make("span", {}, key % 3 ? "" : String(key)));
  const grid = make("div", { class: "grid" }, make("span", { class: "across" }, "key"), make("span", { class: "down" }, "application"), make("span"), ...keys);
  for (let cache = 1; cache <= CACHES; cache++) {
    grid.append(make("span", {}, String(cache)), ...Array.from({ length: KEYS }, () => make("i")));
  }
  return grid;
}

const axis = (...labels) => make("p", { class: "axis" }, ...labels.map((label) => make("span", {}, label)));

function buildKinds(kinds) {
  const cards = kinds.map(({ title }) => {
    const figure = (name, label) => make("p", { class: name }, make("b"), make("span", {}, label));
    const figures = make("div", { class: "figures" }, figure("stale", "stale reads"), figure("reloads", "reloads"));
    const svg = make("svg", { viewBox: `${-CHART_S} 0 ${CHART_S} 1`, preserveAspectRatio: "none", role: "img", "aria-label": "stale reads and reloads over time" });
    const chart = make("div", { class: "chart" }, axis("100%", "0"), svg, axis(`${CHART_S} s ago`, "share of reads", "now"));
    return make("article", {}, make("h2", {}, title), buildGrid(), figures, chart, make("p", { class: "more" }), make("p", { class: "more" }));
  });
  find("#kinds").replaceChildren(...cards);
}

/** The scenes of the last CHART_S seconds, the oldest first. */
const scenes = [];

function remember(scene) {
  if (scene.seconds < scenes.at(-1)?.seconds) scenes.length = 0; // the simulator was started again
  scenes.push(scene);
  while (scenes[0].seconds < scene.seconds - CHART_S) scenes.shift();
}

/** What became of a kind's reads between each two scenes. All kinds have the same scale. */
function drawChart(svg, number) {
  const now = scenes.at(-1).seconds;
  const bars = scenes.slice(1).flatMap((scene, n) => {
    const before = scenes[n];
    const added = (count) => scene.kinds[number][count] - before.kinds[number][count];
    // A scenario resets the counts.
    const share = (count) => (added("reads") > 0 ? Math.min(Math.max(added(count) / added("reads"), 0), 1) : 0);
    const bar = (name, from, height) => make("rect", { class: name, x: before.seconds - now, width: scene.seconds - before.seconds, y: 1 - from - height, height });
    const isCut = [before, scene].some(({ applications }) => applications.some(({ stream, data }) => stream !== "open" || data !== "open"));
    return [bar("cut", 0, Number(isCut)), bar("reloaded", 0, share("reloads")), bar("old", share("reloads"), share("stale"))];
  });
  svg.replaceChildren(...bars);
}

function drawKind(card, kind, number) {
  const cells = card.querySelectorAll("i");
  [...kind.cells.join("")].forEach((letter, n) => {
    if (cells[n].className === letter) return;
    cells[n].className = letter;
    cells[n].title = `cache ${Math.floor(n / KEYS) + 1}, key ${n % KEYS}: ${STATES[letter]}`;
  });
  const count = (number) => number.toLocaleString("en");
  find(".stale", card).classList.toggle("bad", kind.stale > 0);
  say(find(".stale b", card), count(kind.stale));
  say(find(".reloads b", card), count(kind.reloads));
  drawChart(find("svg", card), number);
  const [oldest, rest] = card.querySelectorAll(".more");
  say(oldest, `oldest value ${(kind.longest_ms / 1000).toFixed(1)} s, ${count(kind.queries)} database queries`);
  say(rest, `${count(kind.marked)} marked as old, ${count(kind.unanswered)} without an answer`);
}

function buildApplications() {
  const row = (name, who) =>
    make(
      "tr",
      {},
      make("td", {}, name),
      make("td", {}, button("stream", `cut stream ${who}`), " ", button("data", `cut data ${who}`), " ", button("both", `cut both ${who}`)),
      make("td", {}, button("pause", `pause ${who}`), " ", button("kill", `kill ${who}`)),
      make("td"),
    );
  const rows = Array.from({ length: CACHES }, (_, n) => row(String(n + 1), n + 1));
  find("#applications").replaceChildren(...rows, row("all", `1-${CACHES}`));
}

function drawApplication(row, application, number) {
  const [stream, data, both, pause] = row.querySelectorAll("button");
  const isCut = [application.stream !== "open", application.data !== "open"];
  press(stream, isCut[0], isCut[0] ? `mend ${number}` : `cut stream ${number}`);
  press(data, isCut[1], isCut[1] ? `mend ${number}` : `cut data ${number}`);
  press(both, isCut[0] && isCut[1], isCut[0] && isCut[1] ? `mend ${number}` : `cut both ${number}`);
  press(pause, application.stands_still, application.stands_still ? `mend ${number}` : `pause ${number}`);
  const queues = [application.waiting && `slotcast ${application.waiting}`, application.queued && `FusionCache ${application.queued}`];
  say(row.lastElementChild, queues.filter(Boolean).join(", "));
}

function buildLogs(leaders) {
  const logs = leaders.map((_, n) => {
    const title = make("p", {}, make("span"), button("pause", `pause-leader ${n + 1}`), button("kill", `kill-leader ${n + 1}`));
    const svg = make("svg", { viewBox: `-0.5 -0.5 ${ENTRIES + 1.6} ${CACHES + 1}`, preserveAspectRatio: "none", role: "img", "aria-label": "positions of the caches" });
    for (let cache = 0; cache < CACHES; cache++) {
      svg.append(make("rect", { y: cache + 0.35, height: 0.3, x: ENTRIES, width: 0 }));
      svg.append(make("rect", { class: "cursor", y: cache + 0.1, height: 0.8, x: ENTRIES, width: 0.6 }));
    }
    return make("div", { class: "log" }, title, svg, axis(`${ENTRIES} or more entries behind`, "a row per cache", "newest"));
  });
  find("#logs").replaceChildren(...logs);
}

/** The newest entry is at the right; of who is further behind than is shown, the mark stays at the left. */
function drawLog(log, number, scene) {
  const cursors = scene.applications.map(({ cursors }) => cursors.find(([shard]) => shard === number + 1)?.[1] ?? 0);
  const head = Math.max(...cursors);
  const leader = scene.leaders[number];
  say(find("span", log), `Shard ${number + 1} at ${head.toLocaleString("en")}, ${leader === null ? "nobody leads" : `led by node ${leader + 1}`}`);
  const marks = log.querySelectorAll("rect");
  cursors.forEach((cursor, cache) => {
    const behind = Math.min(head - cursor, ENTRIES);
    const [tail, mark] = [marks[2 * cache], marks[2 * cache + 1]];
    tail.setAttribute("x", ENTRIES - behind);
    tail.setAttribute("width", behind);
    mark.setAttribute("x", ENTRIES - behind);
    mark.classList.toggle("late", behind > 2);
  });
}

/** "1-3, 7" */
function ranges(numbers) {
  const sorted = [...numbers].sort((a, b) => a - b);
  const firsts = sorted.filter((number) => !numbers.has(number - 1));
  const lasts = sorted.filter((number) => !numbers.has(number + 1));
  return firsts.map((first, n) => (first === lasts[n] ? first : `${first}-${lasts[n]}`)).join(", ");
}

/** What several caches report within a second, with no order in between, becomes one line. */
function merged(events) {
  const lines = [];
  let open = [];
  for (const { at, text } of events) {
    const [, cache, what] = text.match(/^cache (\d+): (.*)/) ?? [];
    const same = open.find((line) => line.what === what && line.at - at < 1);
    if (same) same.caches.add(Number(cache));
    else {
      lines.push({ at, text, what, caches: new Set([Number(cache)]) });
      open = cache ? [...open, lines.at(-1)] : [];
    }
  }
  return lines.map(({ at, text, what, caches }) => ({ at, text: caches.size > 1 ? `caches ${ranges(caches)}: ${what}` : text }));
}

function drawEvents(events) {
  const list = find("#events");
  const newest = events[0] ? `${events[0].at} ${events[0].text}` : "";
  if (list.dataset.newest === newest) return;
  list.dataset.newest = newest;
  const items = merged(events).map(({ at, text }) => make("li", {}, make("time", {}, `${at.toFixed(1)} s`), make("span", {}, text)));
  list.replaceChildren(...items.slice(0, RECENT_EVENTS));
  find("#earlier").replaceChildren(...items.slice(RECENT_EVENTS));
  find("details").hidden = items.length <= RECENT_EVENTS;
}

function draw(scene) {
  if (!find("article")) {
    buildKinds(scene.kinds);
    buildApplications();
    buildLogs(scene.leaders);
  }
  remember(scene);
  document.querySelectorAll("article").forEach((card, n) => drawKind(card, scene.kinds[n], n));
  const rows = document.querySelectorAll("#applications tr");
  scene.applications.forEach((application, n) => drawApplication(rows[n], application, n + 1));
  document.querySelectorAll(".log").forEach((log, n) => drawLog(log, n, scene));
  say(find("#nodes"), scene.nodes.map((state, n) => `node ${n + 1} ${state === "runs" ? "runs" : `is ${state}`}`).join(" · "));
  drawEvents(scene.events);
  press(find("#database"), scene.is_database_away, scene.is_database_away ? "database on" : "database off");
  find("#play button").disabled = scene.is_playing;
}

async function watch() {
  try {
    draw(await (await fetch("/scene")).json());
    document.body.classList.remove("gone");
  } catch {
    document.body.classList.add("gone");
  }
  setTimeout(watch, EVERY_MS);
}

document.addEventListener("click", ({ target }) => {
  if (target.dataset?.order) post(`/order/${target.dataset.order.replaceAll(" ", "/")}`);
});
find("#play").addEventListener("submit", (event) => {
  event.preventDefault();
  post(`/play/${find("#scenario").value}`);
});
fetch("/scenarios")
  .then((reply) => reply.json())
  .then((scenarios) => find("#scenario").append(...scenarios.map(([name, about]) => make("option", { value: name, title: about }, name))));
watch();

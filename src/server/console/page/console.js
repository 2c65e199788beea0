// Asks the node for its state every second, and has it drawn.

import { drawCharts, lacksHistory, remember } from "./charts.js";
import { drawCluster } from "./cluster.js";
import { drawImport } from "./import.js";
import { drawTables } from "./tables.js";
import { clock, element, fill, find } from "./text.js";

/** @typedef {import("./state.js").State} State */

const INTERVAL_MS = 1000;
const PATIENCE_MS = 10_000;
const THEME = "slotcast-theme";

/** @type {State | undefined} */
let last;

/** @returns {Promise<State>} */
async function ask() {
  // Without the user and password that the page's address may have: fetch refuses those.
  const address = new URL("console/state.json", location.origin + location.pathname);
  if (!lacksHistory()) address.search = "history=recent";
  const response = await fetch(address, { signal: AbortSignal.timeout(PATIENCE_MS) }).catch(() => {
    throw new Error("This node does not answer. Every other node serves the same console.");
  });
  if (!response.ok) throw new Error((await response.text()).trim());
  const state = await response.json();
  remember(state, !address.search);
  return state;
}

/** @param {State} state */
function draw(state) {
  const serving = state.nodes.find((node) => node.serving);
  document.title = `${state.health.state} · slotcast`;
  find("main").hidden = false;
  fill("#where", element("span", "", serving?.address ?? ""), element("span", "", `user ${state.user}`));
  drawCluster(state);
  drawImport(state);
  drawCharts(state);
  drawTables(state);
}

/** @param {string} why Empty: there is none. */
function showTrouble(why) {
  fill("#trouble", why, why && last ? ` What you see is from ${clock(last.at)}.` : "");
  find("#trouble").hidden = !why;
  find("main").classList.toggle("stale", why !== "");
  if (why) document.title = "no answer · slotcast";
}

async function follow() {
  try {
    // A page that nobody sees costs the cluster nothing.
    if (document.hidden && last) return;
    last = await ask();
    draw(last);
    showTrouble("");
  } catch (error) {
    showTrouble(error instanceof Error ? error.message : String(error));
  } finally {
    setTimeout(follow, INTERVAL_MS);
  }
}

/** The system's theme, until the user picks the other one. */
function followTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)");
  const root = document.documentElement;
  /** @param {string | null} [picked] */
  const apply = (picked) => {
    root.dataset.theme = picked ?? (system.matches ? "dark" : "light");
  };
  system.addEventListener("change", () => apply());
  find("#theme").addEventListener("click", () => {
    apply(root.dataset.theme === "dark" ? "light" : "dark");
    sessionStorage.setItem(THEME, root.dataset.theme ?? "");
  });
  apply(sessionStorage.getItem(THEME));
}

for (const choice of ["#scope", "#span"]) find(choice).addEventListener("change", () => last && drawCharts(last));
follow();
followTheme();

// An import from another server: a progress bar, then the lag.

import { bar, duration, element, fill, find, micros, percent } from "./text.js";

/** @import { Import, State } from "./state.js" */

/** @type {(progress: Import) => [string, string]} */
function described({ phase, copied, lag, idle }) {
  if (phase === "broken") return ["Broken", ""];
  if (phase === "stalled") return ["Stalled", `nothing received for ${duration(Math.floor(idle / 1000))}`];
  if (phase === "following") return ["Following the source", `lag ${lag ? micros(lag * 1000) : "0 ms"}`];
  return ["Copying keys", copied === null ? "size unknown" : percent(copied)];
}

/** @param {State} state */
export function drawImport({ import: progress }) {
  find("#import").hidden = !progress;
  if (!progress) return;
  const [title, figure] = described(progress);
  find("#import").className = progress.phase;
  fill(
    "#import .card",
    element("h3", "", title),
    progress.lag === null && progress.copied !== null && bar(progress.copied / 100),
    element("b", "", figure),
    progress.error && element("code", "", progress.error),
  );
}

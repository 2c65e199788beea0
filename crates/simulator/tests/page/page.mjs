// usage: node page.mjs [PICTURE]     (SIMULATOR: the simulator's binary; CHROMIUM: the browser, default `chromium` on PATH)
// The simulator's page in a browser: the grids fill, and when a cache's stream is cut its cells change and come back. With PICTURE
// it also plays a scenario and writes what is to be seen in the middle of it, for docs/reference/simulator.md.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { chromium } from "playwright-core";

const PATIENCE_MS = 60_000;
const BROWSER = process.env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
const QUIET = ["--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"];

/** Starts the simulator; gives its process and its page's address. */
async function start() {
  const simulator = spawn(process.env.SIMULATOR ?? "slotcast-simulator", ["--port", "0"], { stdio: ["ignore", "pipe", "inherit"] });
  for await (const line of createInterface(simulator.stdout)) {
    if (line.startsWith("http")) return { simulator, address: line };
  }
  throw new Error("the simulator has ended");
}

/** Waits until all cells of a cache (or of all caches) of a kind are in one of these states. */
async function cells(page, { kind, cache = null, states }) {
  const are = ([kind, cache, states]) => {
    const all = [...document.querySelectorAll("article")[kind].querySelectorAll("i")];
    const own = cache === null ? all : all.slice(cache * 16, cache * 16 + 16);
    return own.length > 0 && own.every((cell) => cell.className && states.includes(cell.className));
  };
  await page.waitForFunction(are, [kind, cache, states], { timeout: PATIENCE_MS });
}

async function test(page) {
  await page.waitForSelector("article", { timeout: PATIENCE_MS });
  for (const kind of [0, 1, 2, 3]) await cells(page, { kind, states: "cbyms" });
  console.log("ok - every cache of every kind has read every key");

  const stream = page.locator("#applications tr").nth(2).getByRole("button", { name: "stream" });
  await stream.click();
  await cells(page, { kind: 0, cache: 2, states: "y" });
  assert.equal(await stream.getAttribute("aria-pressed"), "true");
  console.log("ok - without its stream a cache asks the cluster");

  await cells(page, { kind: 1, cache: 2, states: "y" });
  const tracking = page.locator("article").nth(1);
  await tracking.locator(".reloads b", { hasText: /[1-9]/ }).waitFor({ timeout: PATIENCE_MS });
  await tracking.locator("rect.reloaded:not([height='0'])").first().waitFor({ state: "attached", timeout: PATIENCE_MS });
  console.log("ok - so does CLIENT TRACKING, and its reloads are shown");

  await stream.click();
  await cells(page, { kind: 0, cache: 2, states: "cb" });
  assert.equal(await stream.getAttribute("aria-pressed"), "false");
  await page.getByText(/caches? [-\d, ]+: resumed/).first().waitFor({ state: "attached", timeout: PATIENCE_MS });
  console.log("ok - with it, it goes on where it stood");
  assert.equal(await page.locator("article .stale b").first().textContent(), "0");
  console.log("ok - nothing stale was served");

  const reports = [7, 3, 2, 1].map((cache) => ({ at: 2, text: `cache ${cache}: confirmed again` }));
  const orders = Array.from({ length: 40 }, () => ({ at: 1, text: "mend" }));
  const shown = await page.evaluate((events) => {
    drawEvents(events);
    const list = document.querySelector("#events");
    return { first: list.querySelector("span").textContent, lines: document.querySelectorAll("ol li").length, isClipped: list.scrollHeight > list.clientHeight };
  }, [...reports, ...orders]);
  assert.deepEqual(shown, { first: "caches 1-3, 7: confirmed again", lines: 41, isClipped: false });
  console.log("ok - equal events are merged, and none is clipped");
}

/** Late in the long cut, with the short ones still in the charts: what either kind of cut costs. */
async function picture(page, file) {
  await page.selectOption("#scenario", "short-and-long");
  await page.getByRole("button", { name: "Play" }).click();
  await page.getByText("cut stream 1-5").waitFor({ state: "attached", timeout: PATIENCE_MS });
  await page.waitForTimeout(3_000);
  await page.screenshot({ path: file, fullPage: true });
}

const { simulator, address } = await start();
const ended = once(simulator, "exit");
try {
  const browser = await chromium.launch({ executablePath: BROWSER, args: QUIET });
  const page = await browser.newPage({ viewport: { width: 1320, height: 820 }, reducedMotion: "reduce" });
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.message));
  await page.goto(address);
  await test(page);
  if (process.argv[2]) await picture(page, process.argv[2]);
  assert.deepEqual(errors, []);
  await browser.close();
} finally {
  simulator.kill("SIGTERM");
  await ended;
}

// usage: node page.mjs     (SLOTCAST_BINARY: the server; CHROMIUM: the browser, default `chromium` on PATH)
// The console of three real nodes in a browser, behind a password: through an import, a move of slots, a kill and a restart.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { eventually } from "../../../clients/node/test/eventually.js";
import { freePorts, spawnNode } from "../../../clients/node/test/servers.js";
import { launch } from "./browser.mjs";

const PATIENCE_MS = 60_000;
const PASSWORD = "console-test";
const MARKUP = "<img src=x onerror=alert(1)>";

const first = await freePorts(6);
const folder = mkdtempSync(join(tmpdir(), "slotcast-console-"));
const address = (node) => `127.0.0.1:${first + node}`;
const killers = [0, 1, 2].map(start);
let passed = 0;

function start(node) {
  const flags = {
    port: first + node, "metrics-port": first + 3 + node, dir: join(folder, String(node)), requirepass: PASSWORD,
    "cluster-enabled": "yes", "cluster-seeds": [0, 1, 2].map(address), "cluster-replace-after": 3600, loglevel: "warning",
    "availability-zone": `west-${node}`,
  };
  return spawnNode(flags, "inherit");
}

const kill = (node) => killers[node]();

async function ask(node, ...words) {
  const env = { ...process.env, REDISCLI_AUTH: PASSWORD };
  const { stdout } = await promisify(execFile)("redis-cli", ["-c", "-p", String(first + node), ...words], { env, timeout: PATIENCE_MS });
  return stdout.trim();
}

/** Tries again while it throws or gives something false. */
async function until(what, attempt) {
  let failure;
  const holds = () => Promise.resolve().then(attempt).catch((error) => void (failure = error));
  await eventually(holds, what, PATIENCE_MS, 100).catch((late) => Promise.reject(Object.assign(late, { cause: failure })));
}

function ok(what) {
  console.log(`ok - ${what}`);
  passed += 1;
}

async function showsImport(page) {
  const toAllShards = (verb, ...words) => Promise.all(["0", "8000", "16383"].map((slot) => ask(0, "IMPORT", verb, slot, "test", ...words)));
  const shows = (text, ...batch) => until(`the import shows ${text}`, async () => {
    await toAllShards("APPLY", "source", "", "", ...batch);
    return page.locator("#import", { hasText: text }).isVisible();
  });
  await until("an import is open", async () => (await toAllShards("BEGIN")).every((reply) => reply.endsWith("OK")));
  await shows("40 %", "copying", "2", "5", "0");
  assert.equal(await page.locator("#import .bar").evaluate((bar) => bar.style.getPropertyValue("--share")), "40%");
  await shows("lag 12 ms", "following", "0", "0", "12");
  await shows(MARKUP, "following", "0", "0", "0", `*3\r\n$6\r\nINCRBY\r\n$${MARKUP.length}\r\n${MARKUP}\r\n$1\r\nx\r\n`);
  assert.equal(await page.locator("main img").count(), 0);
  await until("it is aborted", async () => (await toAllShards("ABORT")) && page.locator("#import").isHidden());
  ok("an import shows its progress, then its lag, and as text why it broke");
}

async function showsTraffic(page) {
  await until("a near cache connects", async () => {
    const cache = connect(first + 1, "127.0.0.1").on("error", () => {}).unref();
    cache.write(`AUTH ${PASSWORD}\r\nINVALIDATIONS IDENTIFY 1 <b>shop</b> node\r\n`);
    return once(cache, "data");
  });
  await ask(0, "CONFIG", "SET", "slowlog-log-slower-than", "0");
  await ask(0, "KEYS", MARKUP);
  await ask(0, "CONFIG", "SET", "slowlog-log-slower-than", "-1");
  await until("the key is hot", async () => {
    await ask(0, "SET", MARKUP, "value");
    return page.locator("#hot code", { hasText: MARKUP }).count();
  });
  for (const table of ["#large", "#slow"]) await page.locator(`${table} code`, { hasText: MARKUP }).first().waitFor();
  await page.locator("#caches code", { hasText: "<b>shop</b>" }).waitFor();
  assert.equal(await page.locator("main img, td b").count(), 0);
  ok("hot keys, large keys, the slow log and near caches show what clients sent, as text");

  const slot = await ask(0, "CLUSTER", "KEYSLOT", MARKUP);
  await page.locator("#keys .note b", { hasText: slot }).waitFor();
  await until("the slot is busy", async () => (await ask(0, "GET", MARKUP)) && page.locator("#load .note b", { hasText: slot }).count());
  assert.match(await page.locator("#load .note").textContent(), /100 %/);
  assert.doesNotMatch(await page.locator("#load").textContent(), /\/s/);
  ok("the maps name its slot, and show no second rate of requests");
}

async function followsCluster(page) {
  const card = (node) => page.locator(".node", { hasText: address(node) });
  // Whichever node leads slot 0 gives it to the next.
  const moved = page.locator(".node .leader .standing", { hasText: /^slots 0, / });
  await until("slot 0 has moved", async () => {
    const leader = await page.locator(".node", { has: page.locator(".standing", { hasText: /^slots 0–/ }) }).locator(".address").allTextContents();
    const from = [0, 1, 2].find((node) => leader.includes(address(node)));
    if (from !== undefined) await ask(from, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "0", "0", "NODE", await ask((from + 1) % 3, "CLUSTER", "MYID"));
    await moved.waitFor({ timeout: 3000 });
    return true;
  });
  ok("a slot that moves is shown at its new shard");

  await card(2).locator(".leader").first().waitFor();
  await kill(2);
  await page.locator("#health.degraded li", { hasText: `${address(2)} has not answered` }).waitFor();
  await card(2).getByText("does not answer").waitFor();
  await until("the others lead", async () => (await page.locator(".node:not(.lost) .leader").count()) === 3);
  ok("after a kill it says what to do, and the other nodes lead all shards");

  killers[2] = start(2);
  await page.locator("#health.good").waitFor();
  await card(2).locator(".follower .standing", { hasText: "lag 0" }).first().waitFor();
  ok("after the restart all is good again");
}

async function looksRight(page) {
  await until("a chart has figures", async () => (await ask(0, "GET", MARKUP)) && /[1-9]/.test(await page.locator("#memory .figures").textContent()));
  await until("all are drawn", async () => (await page.locator("#charts svg").count()) === 6);
  await page.locator("#memory svg text", { hasText: /B$/ }).first().waitFor();
  const colour = (selector, property) => page.locator(selector).first().evaluate((found, name) => getComputedStyle(found)[name], property);
  const lineMatchesFigure = async () => (await colour("#memory polyline", "stroke")) === (await colour("#memory .figures b", "color"));
  await until("the line has its colour", lineMatchesFigure);
  ok("the charts have the nodes' history");

  await page.locator("#requests .field").hover();
  await page.locator("#memory small", { hasText: /^\d\d:\d\d:\d\d$/ }).waitFor();
  assert.equal(await page.locator(".cursor").count(), 6);
  await page.locator("h1").hover();
  await until("the cursor is gone", async () => (await page.locator(".cursor").count()) === 0);
  ok("all charts show the moment under the pointer");

  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await background();
  await page.emulateMedia({ colorScheme: "dark" });
  await until("it is dark", async () => (await background()) !== light);
  await until("the line is dark too", lineMatchesFigure);
  await page.setViewportSize({ width: 360, height: 740 });
  await until("it fits", () => page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
  await until("the charts are drawn for it", () => page.locator("#memory svg").evaluate((svg) => svg.viewBox.baseVal.width === 4 * svg.clientWidth));
  ok("it follows the dark theme, and fits a phone");

  await kill(0);
  await page.locator("#trouble", { hasText: "does not answer" }).waitFor();
  ok("when its own node dies it says that the figures are old");
}

let browser;
try {
  browser = await launch();
  const page = await browser.newPage({ viewport: { width: 1280, height: 800 }, httpCredentials: { username: "default", password: PASSWORD } });
  page.setDefaultTimeout(PATIENCE_MS);
  const [origin, faults] = [`http://127.0.0.1:${first + 3}/`, []];
  await until("the nodes serve", async () => (await ask(0, "CLUSTER", "HEALTH")).startsWith("good"));
  page.on("request", (request) => request.url().startsWith(origin) || faults.push(`it asks for ${request.url()}`));
  page.on("console", (message) => /Content Security Policy|Trusted/.test(message.text()) && faults.push(message.text()));
  // The port closes a connection whose request is half a second late, which a starved browser's may be.
  await until("the page has loaded", async () => {
    await page.goto(origin);
    await page.locator("#charts svg").first().waitFor({ timeout: PATIENCE_MS / 4 });
    return page.evaluate(() => [...document.styleSheets].filter((sheet) => sheet.cssRules.length > 0).length === 1);
  });
  page.on("pageerror", (error) => faults.push(error.message));
  await page.locator("#health.good", { hasText: "3 of 3 nodes up" }).waitFor();
  await until("each shard has a leader", async () => (await page.locator(".node .leader").count()) === 3);
  for (const node of [0, 1, 2]) await page.locator(".node", { hasText: address(node) }).getByText(`zone west-${node}`).waitFor();
  ok("it shows a good cluster of three nodes, with their zones");
  await showsImport(page);
  await showsTraffic(page);
  await followsCluster(page);
  await looksRight(page);
  assert.deepEqual(faults, []);
  console.log(`${passed} passed, 0 failed`);
} finally {
  await browser?.close();
  await Promise.all([0, 1, 2].map(kill));
  rmSync(folder, { recursive: true, force: true });
}

// usage: node canned.mjs [PORT [CONSOLE]]
// Serves the page's files from the source tree with made-up states, for work on its looks without a build: /good/, /failover/,
// /moving/, /importing/ and /single/. It prints their addresses. CONSOLE is the address of a real console without a password, whose node draws the
// charts; without it they stay empty.
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { extname } from "node:path";

const PAGE = new URL("../../../src/server/console/page/", import.meta.url);
const TYPES = { ".html": "text/html", ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml" };
const RANGES = [[0, 5460], [5461, 10922], [10923, 16383]];

/** From 0 to 1, and the same for the same seed. */
const noise = (seed) => Math.abs((Math.sin(seed * 12.9898) * 43758.5453) % 1);

function point(at) {
  const requests = 9000 + 3000 * Math.sin(at / 500) + 900 * noise(at);
  const latencies = { p50: 0.4 + 0.1 * noise(at + 1), p99: 2 + noise(at + 2) ** 8 * 4, replicated: 600 + 900 * noise(at + 3) ** 6 };
  return { at, requests, hits: requests * 0.8, misses: 500 + 200 * noise(at), evictions: Math.max(0, requests - 11_000) / 9, memory: 6e8 + 5e7 * Math.sin(at / 900), ...latencies };
}

function good() {
  const at = Math.floor(Date.now() / 1000);
  const history = Array.from({ length: 720 }, (_, step) => point(at - (at % 5) - 5 * (719 - step)));
  const vitals = { version: "0.6.0", uptime: 300_000, clients: 42, memory: 6e8, maxmemory: 2 ** 30 };
  const nodes = [1, 2, 3].map((n) => ({ id: `n${n}`, address: `10.0.0.${n}:6379`, region: "", zone: `west-${n}`, serving: n === 1, up: true, vitals, history }));
  const replica = (shard, node) => ({ node: node.id, role: node === nodes[shard] ? "leader" : "follower", lag: node === nodes[shard] ? null : shard, leaving: false });
  const cells = (figure) => Array.from({ length: 1024 }, (_, cell) => figure(noise(cell + 1)));
  const names = ["product:1042", "session:9f2c41d0", "<img src=x onerror=alert(1)>", `feed:${"long:".repeat(40)}`, "\\xff\\x00"];
  const slow = { at: at - 40, micros: 31_400, node: nodes[1].address, words: ["KEYS", "session:*"], withheld: false, client: "10.0.4.7:51022", name: "" };
  return {
    at, user: "default", clustered: true, foreignHost: false, nodes, moves: [], import: null,
    health: { state: "good", sentences: [] },
    shards: RANGES.map((range, shard) => ({ id: shard + 1, ranges: [range], replicas: nodes.map((node) => replica(shard, node)) })),
    keys: { cells: cells((share) => 900 + 200 * share + 1500 * share ** 90), top: [[7365, 1510], [866, 1203], [15495, 420]] },
    load: { cells: cells((share) => 12 + 900 * share ** 70), top: [[12182, 880], [5061, 610], [3300, 240]] },
    hotKeys: { rows: names.map((key, n) => ({ key, slot: 3001 * n, db: 0, reads: 880 / (n + 1), writes: n })), withheld: false },
    largeKeys: { rows: names.map((key, n) => ({ key, slot: n, db: 0, type: "hash", bytes: 4e7 / 3 ** n, length: 81_000 / 3 ** n })), withheld: true, percent: 40 },
    caches: { rows: [{ name: "shop", id: "5d1c9a07", language: "node", user: "default", connections: 3, lag: 2 }], count: 1, unanswered: [] },
    slowLog: [slow, { ...slow, at: at - 900, words: ["HGETALL"], withheld: true }],
  };
}

const STATES = {
  good,
  failover() {
    const state = good();
    Object.assign(state.nodes[2], { up: false, vitals: null, history: [] });
    state.shards[2].replicas.forEach((replica) => Object.assign(replica, { role: "follower", lag: null }));
    const sentences = ["Shard 3 (slots 10923-16383) is not served: it has no leader.", "10.0.0.3:6379 has not answered for 1 s."];
    return { ...state, health: { state: "down", sentences } };
  },
  moving: () => ({ ...good(), moves: [{ from: 1, to: 2, ranges: [[4000, 5999]], left: 1461 }] }),
  importing: () => ({ ...good(), import: { phase: "copying", copied: 62, lag: null, idle: 40, error: "" } }),
  single() {
    const state = good();
    const shards = [{ id: 1, ranges: [[0, 16383]], replicas: state.shards[0].replicas.slice(0, 1) }];
    return { ...state, clustered: false, nodes: state.nodes.slice(0, 1), shards, caches: null, slowLog: [] };
  },
};

const server = createServer(async (request, response) => {
  const { pathname, search } = new URL(request.url, "http://localhost");
  const [, name, file] = pathname.match(/^\/(\w+)\/(?:console\/([\w./]+))?$/) ?? [];
  try {
    const state = STATES[name]();
    const made = {
      "state.json": () => JSON.stringify(state),
      "chart.svg": async () => (await fetch(new URL(`console/chart.svg${search}`, process.argv[3]))).text(),
    };
    const body = await (made[file]?.() ?? readFile(new URL(`./${file ?? "index.html"}`, PAGE)));
    response.writeHead(200, { "content-type": `${TYPES[extname(file ?? "index.html")] ?? "application/json"}; charset=utf-8` }).end(body);
  } catch {
    response.writeHead(404).end();
  }
});
server.listen(Number(process.argv[2] ?? 0), "127.0.0.1", () => {
  for (const name of Object.keys(STATES)) console.log(`http://127.0.0.1:${server.address().port}/${name}/`);
});

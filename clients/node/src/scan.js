// Lists the keys under a prefix, by SCAN at every leader.
import { bytesOf, join } from "./keys.js";
import { within } from "./within.js";

/** @import { Cluster } from "ioredis" */

/** Keys that a node looks at for one page. */
const PAGE = 1_000;

/** Has the client look up the leaders, and gives each slot's as one text. @param {Cluster} client */
async function locate(client) {
  await client.ping(); // until it is connected
  await new Promise((resolve, reject) => client.refreshSlotsCache((error) => (error ? reject(error) : resolve(undefined))));
  return client.slots.map(([leader]) => leader).join();
}

/**
 * Pages of what follows `start` in the names of string keys. As with SCAN, a key may come twice.
 * @param {import("./remote.js").Remote} remote @param {import("../index.js").Key} start @param {number} timeoutMs For each request.
 */
export async function* scan({ client, prefix }, start, timeoutMs) {
  const bytes = bytesOf(join(prefix, start));
  const pattern = Buffer.from(`${bytes.toString("latin1").replace(/[\\*?[\]]/g, "\\$&")}*`, "latin1");
  const leaders = async () => "nodes" in client && within("the cluster", locate(client), timeoutMs);
  const before = await leaders();
  for (const node of "nodes" in client ? client.nodes("master") : [client]) {
    let cursor = "0";
    do {
      const asking = node.callBuffer("scan", cursor, "MATCH", pattern, "COUNT", PAGE, "TYPE", "string");
      const [next, keys] = /** @type {[Buffer, Buffer[]]} */ (await within("the cluster", asking, timeoutMs));
      yield keys.map((key) => key.toString("utf8", bytes.length));
      cursor = String(next);
    } while (cursor !== "0");
  }
  // A shard that has moved between two masters may have been at neither when that was asked.
  if ((await leaders()) !== before) throw new Error("slots have changed their leader during the iteration, so keys may be missing");
}

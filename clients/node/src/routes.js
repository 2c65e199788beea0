// Which node a client asks for a slot, and how it is made to find another when that one does not answer.

/** @import { Redis } from "ioredis" */
/** @import { Client } from "./position.js" */

/** The least time between two reloads of the slot map. */
const REFRESH_MS = 250;
/** If another reload is needed within this time, the last one has not helped. */
const REPEATED_MS = 10_000;

/** Options of the cache's own connections. By default ioredis waits for a Sentinel that hangs for ever, and 2 s for a socket to close. */
export const IMPATIENT = { disconnectTimeout: 0, sentinelCommandTimeout: 2_000 };

export class Routes {
  /** @type {any} */
  #client;
  #refreshAt = -Infinity;

  /** @param {Client} client */
  constructor(client) {
    this.#client = client;
  }

  /** Empty for a client of one node, or if no node is known. @param {number} slot @returns {string} */
  addressOf(slot) {
    return this.#client.slots?.[slot]?.[0] ?? "";
  }

  /** None for a client of one node. @param {number} slot @returns {Redis | undefined} */
  nodeOf(slot) {
    return this.nodeAt(this.addressOf(slot));
  }

  /** @param {string} address @returns {Redis | undefined} */
  nodeAt(address) {
    return "nodes" in this.#client ? this.#client.connectionPool.getInstanceByKey(address) : undefined;
  }

  /** Reloads the slot map. A node that hangs keeps its connection, so the client would go on asking it. */
  async refresh() {
    const client = this.#client;
    if (!("nodes" in client) || client.status !== "ready" || performance.now() < this.#refreshAt) return;
    const isRepeated = performance.now() - this.#refreshAt < REPEATED_MS;
    this.#refreshAt = Infinity;
    const fails = () => new Promise((resolve) => client.refreshSlotsCache(resolve));
    if ((isRepeated || (await fails())) && (await this.#addStartupNodes())) await fails();
    this.#refreshAt = performance.now() + REFRESH_MS;
  }

  /** The client forgets the nodes that lead no shard, so all that it knows may hang or be partitioned. The next slot map removes these again. */
  async #addStartupNodes() {
    const client = this.#client;
    const nodes = await client.resolveStartupNodeHostnames().catch(() => []);
    if (client.status !== "ready") return false;
    const pool = client.connectionPool;
    for (const node of nodes) if (!pool.getInstanceByKey(`${node.host}:${node.port}`)) pool.findOrCreate(node);
    return true;
  }
}

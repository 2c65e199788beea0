// The database that a cache is in: the one that the client has selected over which it sends.

/** @import { Redis } from "ioredis" */
/** @import { Client } from "./position.js" */

/** The caches of one client share one listener, since Node warns of more than ten. @type {WeakMap<Client, Set<Database>>} */
const byClient = new WeakMap();

/** A duplicate does not inherit what was selected after the client was made. @param {Redis} client @returns {number} */
export const selectedBy = (client) => Number(client.condition?.select ?? client.options.db) || 0;

export class Database {
  /** Undefined if it cannot be told: the nodes of a Cluster client may or may not take the `db` in its `redisOptions`. @type {number | undefined} */
  number;
  #client;
  #last;
  #on;

  /**
   * `selected` is called with each SELECT. `switched` follows, unless the client has gone back within the same tick, as a pipeline may.
   * @param {Client} client @param {{ selected(): void, switched(number: number): void }} on
   */
  constructor(client, on) {
    this.#client = client;
    this.#on = on;
    if ("nodes" in client) {
      this.number = client.options.redisOptions?.db ? undefined : 0;
      return;
    }
    this.number = this.#last = selectedBy(client);
    const databases = byClient.get(client) ?? new Set();
    if (!byClient.has(client)) {
      client.on("select", (number) => {
        for (const database of databases) database.#select(number);
      });
    }
    byClient.set(client, databases.add(this));
  }

  /** No event tells that the server has refused a SELECT. */
  check() {
    const client = this.#client;
    if (!("nodes" in client) && client.status === "ready") this.#select(selectedBy(client));
  }

  close() {
    byClient.get(this.#client)?.delete(this);
  }

  /** @param {number} number */
  #select(number) {
    if (number === this.#last) return;
    this.#last = number;
    this.#on.selected();
    queueMicrotask(() => {
      if (this.#last !== number || this.number === number) return;
      this.number = number;
      this.#on.switched(number);
    });
  }
}

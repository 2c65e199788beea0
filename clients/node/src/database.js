// The database that a cache is in: the one that the client has selected over which it sends.

/** @import { Redis } from "ioredis" */
/** @import { Client } from "./position.js" */

/** The caches of one client share one listener, since Node warns of more than ten. @type {WeakMap<Client, Set<Database>>} */
const byClient = new WeakMap();

/** A duplicate does not inherit what was selected after the client was made. @param {Redis} client @returns {number} */
export const selectedBy = (client) => Number(client.condition?.select ?? client.options.db) || 0;

/**
 * ioredis tells of a SELECT when it has queued it, and not if the server refuses it. Version 5 does not even take it back.
 * @param {any} client @param {(number: number) => void} selected
 */
function onSelect(client, selected) {
  let accepted = selectedBy(client);
  /** @type {unknown} */
  let last;
  let current = accepted;
  // Version 5 begins each connection in `options.db`, and would send there what is called until it is ready.
  client.prependListener("connecting", () => (client.condition.select = current));
  client.on("select", (/** @type {number} */ number) => {
    current = number;
    const queued = [client.offlineQueue.peekBack(), client.commandQueue.peekBack()];
    const command = queued.find((item) => item?.command.name.toLowerCase() === "select")?.command;
    last = command;
    selected(number);
    command?.promise.then(() => (accepted = number), (/** @type {Error} */ error) => {
      if (error.name !== "ReplyError" || last !== command) return;
      current = accepted;
      client.condition.select = accepted;
      selected(accepted);
    });
  });
}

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
      onSelect(client, (number) => {
        for (const database of databases) database.#select(number);
      });
    }
    byClient.set(client, databases.add(this));
  }

  /** It changes with each SELECT, a tick before `number`. */
  get selected() {
    return this.#last;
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

// The cache's own connections, over which it follows the invalidation logs: they reconnect for ever, say who the cache is, and are
// made anew if they fall silent.
import { isForbidden, isRefused } from "./errors.js";
import { disconnect, duplicate } from "./remote.js";
import { IMPATIENT } from "./routes.js";
import { Transport } from "./transport.js";

/** @import { Redis } from "ioredis" */

const RECONNECT_MS = 100;
/** A connection that owes a reply and says nothing for 2.5 s is made anew. A node may take 2 s to answer while a shard has no leader. */
const LOOK_MS = 500;
const SILENT_LOOKS = 5;
/** How long a read of a log is tried. */
const TIMEOUT_MS = 5_000;

export class Link {
  /** @type {import("./position.js").Client} */
  connection;
  #identity;
  #report;
  #timer;
  #transport;
  /** Sockets on which the cache has said who it is. @type {WeakSet<object>} */
  #identified = new WeakSet();
  /** @type {WeakMap<object, { bytes: number, looks: number }>} */
  #silences = new WeakMap();

  /** @param {import("./position.js").Client} client @param {{ id: string, name: string }} identity @param {import("./errors.js").Report} report */
  constructor(client, identity, report) {
    const again = () => RECONNECT_MS; // also if the client would give up
    // With ioredis's own `socketTimeout`, version 5.4.0 prints a line for each reply.
    const options = { ...IMPATIENT, socketTimeout: undefined, replyMapping: "legacy", ...("nodes" in client ? {} : { retryStrategy: again }) };
    // The ready check would keep it from all shards while one is down.
    this.connection = duplicate(client, options, { clusterRetryStrategy: again, enableReadyCheck: false });
    this.#transport = new Transport(this.connection, TIMEOUT_MS);
    this.connection.on("error", (error) => isRefused(error) && report(error, "the cache cannot connect")); // others show in commands
    this.#identity = identity;
    this.#report = report;
    this.#timer = setInterval(() => this.#endSilent(), LOOK_MS).unref();
  }

  /**
   * Reads from a history's shard, unless that is down: its requests would hold up those for other shards.
   * @template T @param {string} history @param {string} key @param {(client: import("./position.js").Client) => Promise<T>} ask
   */
  read(history, key, ask) {
    return this.#transport.send(key, this.#transport.breaker(history), ask, { isRead: true });
  }

  /** @param {string} history */
  isDown(history) {
    return this.#transport.breaker(history).isDown;
  }

  /** The address of the node that is thought to lead a slot's shard. @param {number} slot */
  addressOf(slot) {
    return this.#transport.routes.addressOf(slot);
  }

  /** The connection to a node, if it is ready; the node knows who the cache is. @param {string} address */
  nodeAt(address) {
    const { connection } = this;
    const node = "nodes" in connection ? connection.nodes().find(({ options }) => `${options.host}:${options.port}` === address) : connection;
    if (node?.status !== "ready") return undefined;
    if (!this.#identified.has(node.stream)) {
      this.#identified.add(node.stream);
      node.call("invalidations", "identify", this.#identity.id, this.#identity.name, "node").catch((error) => {
        const isOptional = isForbidden(error) || /unknown (sub)?command/i.test(error.message);
        if (isRefused(error) && !isOptional) this.#report(error, "the cache's name was not accepted");
      });
    }
    return node;
  }

  close() {
    clearInterval(this.#timer);
    this.#transport.abort();
    disconnect(this.connection);
  }

  /** Counts looks, not time: a process that stood still has not read its sockets. */
  #endSilent() {
    /** @type {Redis[]} */
    const nodes = "nodes" in this.connection ? this.connection.nodes() : [this.connection];
    for (const { stream, commandQueue } of nodes) {
      if (!stream) continue;
      const before = this.#silences.get(stream);
      const looks = commandQueue.length && before?.bytes === stream.bytesRead ? before.looks + 1 : 0;
      this.#silences.set(stream, { bytes: stream.bytesRead, looks });
      if (looks === SILENT_LOOKS) stream.destroy(new Error("the node has fallen silent"));
    }
  }
}

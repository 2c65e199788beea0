// The cache's own connections, over which it follows the invalidation logs: they reconnect for ever, say who the cache is, and are
// made anew if they fall silent.
import { selectedBy } from "./database.js";
import { isForbidden, isRefused } from "./errors.js";
import { disconnect, duplicate } from "./remote.js";
import { IMPATIENT } from "./routes.js";
import { Transport } from "./transport.js";

/** @import { Redis } from "ioredis" */

/** On average; at random, so that the processes of a site do not all come back at once. */
const RECONNECT_MS = 100;
/** A connection that owes a reply and says nothing for 2.5 s is made anew. A node may take 2 s to answer while a shard has no leader. */
const LOOK_MS = 500;
const SILENT_LOOKS = 5;
/** The timer waits so much longer, for the next request to take the look: each wake-up of the process costs more than the look itself. */
const LOOK_SLACK_MS = 50;
/** How long a read of a log is tried. */
const TIMEOUT_MS = 5_000;

export class Link {
  /** @type {import("./position.js").Client} */
  connection;
  #identity;
  #report;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;
  #lookedAt = -Infinity;
  #isClosed = false;
  #transport;
  /** Sockets on which the cache has said who it is. @type {WeakSet<object>} */
  #identified = new WeakSet();
  /** @type {WeakMap<object, { bytes: number, looks: number }>} */
  #silences = new WeakMap();
  /** The node of a cluster at which this process follows what it can. @type {{ node: Redis, address: string } | undefined} */
  #home;
  /** The one before, which is not chosen next. @type {Redis | undefined} */
  #failed;
  /** Slots by which a node was asked for a log that it does not have. @type {WeakMap<Redis, Set<number>>} */
  #lacking = new WeakMap();

  /**
   * @param {import("./position.js").Client} client @param {{ id: string, name: string }} identity @param {number | undefined} db
   * @param {import("./errors.js").Report} report
   */
  constructor(client, identity, db, report) {
    const again = () => Math.round(RECONNECT_MS * (0.5 + Math.random())); // also if the client would give up
    // With ioredis's own `socketTimeout`, version 5.4.0 prints a line for each reply.
    const options = { ...IMPATIENT, socketTimeout: undefined, replyMapping: "legacy", ...("nodes" in client ? {} : { retryStrategy: again, db }) };
    // The ready check would keep it from all shards while one is down. The slot map is reloaded when a request fails.
    this.connection = duplicate(client, options, { clusterRetryStrategy: again, enableReadyCheck: false, slotsRefreshInterval: undefined });
    this.connection.on("ready", () => this.#selectAgain());
    this.#transport = new Transport(this.connection, TIMEOUT_MS);
    this.connection.on("error", (error) => isRefused(error) && report(error, "the cache cannot connect")); // others show in commands
    this.#identity = identity;
    this.#report = report;
  }

  /** Moves a client for one node to another database. @param {number} database */
  select(database) {
    Object.assign(this.connection.options, { db: database });
    this.#selectAgain();
  }

  /** How the keys begin that the user may hear of. */
  askPrefixes() {
    this.#watch();
    return this.connection.callBuffer("invalidations", "prefixes");
  }

  /**
   * Reads from a history's shard, unless that is down: its requests would hold up those for other shards.
   * @template T @param {string} history @param {string} key @param {(client: import("./position.js").Client) => Promise<T>} ask
   */
  read(history, key, ask) {
    this.#watch();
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

  /**
   * Where to follow a slot's shard: at a node that was chosen at random, so that processes spread, or else at the leader. The slot map names
   * no followers, so that node is taken to have every shard until it says otherwise.
   * @param {number} slot
   */
  replicaOf(slot) {
    const { connection } = this;
    if ("nodes" in connection && (!this.#home || this.#transport.routes.nodeAt(this.#home.address) !== this.#home.node)) {
      const nodes = connection.nodes().filter((node) => node !== this.#failed);
      const node = nodes[Math.floor(Math.random() * nodes.length)];
      this.#home = node && { node, address: `${node.options.host}:${node.options.port}` };
    }
    const home = this.#home;
    return home && !this.#lacking.get(home.node)?.has(slot) && this.#connected(home.address) ? home.address : this.addressOf(slot);
  }

  /** A node has no replica of a slot's shard. @param {Redis} node @param {number} slot */
  noteLack(node, slot) {
    this.#lacking.set(node, (this.#lacking.get(node) ?? new Set()).add(slot));
  }

  /** A node gives no proofs. @param {string} address */
  leave(address) {
    if (this.#home?.address !== address) return;
    this.#failed = this.#home.node;
    this.#home = undefined;
  }

  /** Reloads the slot map. */
  refresh() {
    if (!this.#isClosed) this.#transport.routes.refresh();
  }

  /** The connection to a node, if it is ready; the node knows who the cache is. @param {string} address */
  nodeAt(address) {
    const node = this.#connected(address);
    if (!node) return undefined;
    this.#watch();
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
    this.#isClosed = true;
    clearInterval(this.#timer);
    this.#transport.abort();
    disconnect(this.connection);
  }

  /** A Cluster client connects to a node only when it has a command for it. @param {string} address */
  #connected(address) {
    const { connection } = this;
    const node = "nodes" in connection ? this.#transport.routes.nodeAt(address) : connection;
    if (node?.status === "wait" && node !== connection && !this.#isClosed) node.connect().catch(() => {});
    return node?.status === "ready" ? node : undefined;
  }

  /** If the server refuses the database, it refuses to read its log too, and that is reported. */
  #selectAgain() {
    const { connection } = this;
    if ("nodes" in connection || connection.status !== "ready") return;
    const { db = 0 } = connection.options;
    if (selectedBy(connection) !== db) connection.select(db).catch(() => {});
  }

  /** Looks for silent connections, until none owes a reply. */
  #watch() {
    if (this.#isClosed) return;
    if (performance.now() - this.#lookedAt >= LOOK_MS) {
      this.#timer?.refresh();
      this.#endSilent();
    }
    this.#timer ??= setInterval(() => this.#endSilent(), LOOK_MS + LOOK_SLACK_MS).unref();
  }

  /** Counts looks, not time: a process that stood still has not read its sockets. */
  #endSilent() {
    this.#lookedAt = performance.now();
    /** @type {Redis[]} */
    const nodes = "nodes" in this.connection ? this.connection.nodes() : [this.connection];
    for (const { stream, commandQueue } of nodes) {
      if (!stream) continue;
      const before = this.#silences.get(stream);
      const looks = commandQueue.length && before?.bytes === stream.bytesRead ? before.looks + 1 : 0;
      this.#silences.set(stream, { bytes: stream.bytesRead, looks });
      if (looks === SILENT_LOOKS) stream.destroy(new Error("the node has fallen silent"));
    }
    if (this.connection.status !== "ready" || nodes.some(({ status, commandQueue }) => status === "connecting" || commandQueue.length)) return;
    clearInterval(this.#timer);
    this.#timer = undefined;
  }
}

// The way to the cluster for reads and writes: the client, how long a reply is waited for, and the names of leases.
import { MisdirectedError, isForbidden } from "./errors.js";
import { MAX_HELD_BYTES } from "./gather.js";
import { idInSlot, nameOf, slotOf, tagOf } from "./keys.js";
import { Transport } from "./transport.js";

/** @import { Client } from "./position.js" */

/** The same client with other options for its connections. @param {Client} client @param {object} options @param {object} [ofCluster] */
export function duplicate(client, options, ofCluster) {
  if (!("nodes" in client)) return client.duplicate({ ...options, keyPrefix: "" });
  // Version 5 of ioredis replaces a cluster's redisOptions, with the password in them; version 6 merges.
  const redisOptions = { ...client.options.redisOptions, ...options, keyPrefix: "" };
  return client.duplicate([], { ...ofCluster, keyPrefix: "", redisOptions });
}

/** Ends a duplicate for good. ioredis forgets a `disconnect` that comes at the wrong moment of a reconnect. @param {Client} client */
export function disconnect(client) {
  Object.assign(client.options, { retryStrategy: null, clusterRetryStrategy: null });
  client.on("ready", () => client.disconnect());
  client.disconnect();
}

export class Remote {
  /** It sends keys as they are. @type {Client} */
  client;
  /** The `keyPrefix` of the application's client. @type {string | Buffer} */
  prefix;
  /** The log that reports a key's changes, if it is followed. @type {(key: string) => import("./l1.js").Log | undefined} */
  logAt = () => undefined;
  #transport;
  #isConfined;
  #report;
  /** The sockets of this tick, and whether each is corked. @type {Map<object, boolean>} */
  #gathering = new Map();

  /** @param {Client} client @param {number} timeoutMs @param {import("./cache.js").Tell} tell @param {import("./errors.js").Report} report */
  constructor(client, timeoutMs, tell, report) {
    const { keyPrefix, redisOptions } = /** @type {any} */ (client.options);
    this.prefix = keyPrefix || redisOptions?.keyPrefix || "";
    // ioredis would prefix the names of logs too, and not the keys of commands that it doesn't know.
    this.client = this.prefix ? duplicate(client, {}) : client;
    if (this.prefix) this.client.on("error", () => {}); // each command fails for itself
    this.#isConfined = Boolean(this.prefix);
    this.#transport = new Transport(this.client, timeoutMs, (isOpen) => tell("breaker", undefined, isOpen));
    this.#report = report;
  }

  /** Whether a key's shard answers; while the shard is not known, its node. @param {string} key */
  breakerOf(key) {
    return this.logAt(key)?.breaker ?? this.#transport.breaker(this.#transport.routes.addressOf(slotOf(key)));
  }

  /**
   * The one way to a key's shard (transport.js). `ask` must use the client that it is given.
   * @template T @param {string} key @param {(client: Client) => Promise<T>} ask @param {import("./transport.js").SendOptions} [options]
   */
  send(key, ask, options) {
    return this.#transport.send(key, this.breakerOf(key), ask, options).catch((error) => {
      if (error instanceof MisdirectedError) this.#report(error);
      throw error;
    });
  }

  /** What is sent to a key's node in this tick leaves in few system calls. The first request does not wait, since it may have a deadline. @param {string} key */
  gather(key) {
    const socket = ("nodes" in this.client ? this.#transport.routes.nodeOf(slotOf(key)) : this.client)?.stream;
    if (!socket) return;
    const isCorked = this.#gathering.get(socket);
    if (isCorked === undefined) {
      this.#gathering.set(socket, false);
      process.nextTick(() => {
        if (this.#gathering.get(socket)) socket.uncork();
        this.#gathering.delete(socket);
      });
    } else if (!isCorked || socket.writableLength >= MAX_HELD_BYTES) {
      if (isCorked) socket.uncork();
      socket.cork();
      this.#gathering.set(socket, true);
    }
  }

  /** The lease on loading a key, in its slot. It begins with the key if the user is confined to prefixes. @param {string} key */
  leaseOf(key) {
    const slot = slotOf(key);
    return (this.#isConfined && idInSlot(slot, `${key}:lease:`)) || `{${tagOf(slot)}}:lease:${key}`;
  }

  /**
   * Sends something that names a key's lease. A refusal is how a confined user shows.
   * @template T @param {string} key @param {(lease: string) => Promise<T>} send
   */
  withLease(key, send) {
    const wasConfined = this.#isConfined;
    return send(this.leaseOf(key)).catch((error) => {
      if (wasConfined || !isForbidden(error)) throw error;
      this.#isConfined = true;
      return send(this.leaseOf(key));
    });
  }

  /** If that fails, the lease expires. @param {Client} client @param {string} key */
  endLease(client, key) {
    return this.withLease(key, (lease) => client.del(nameOf(lease))).catch(() => {});
  }

  /** @param {string} key */
  socketOf(key) {
    return this.#transport.socketOf(key);
  }

  close() {
    this.#transport.close();
    if (!this.prefix) return;
    if (this.client.status !== "ready") this.#transport.abort();
    disconnect(this.client);
  }
}

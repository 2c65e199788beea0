// Sends requests over one client, so that an outage piles nothing up.
//
// Invariant: once `send` has failed, nothing more of its request is written to a socket. While a shard is down (breaker.js), `send`
// fails at once, and a probe in the background finds out when the shard is back.
import { setTimeout as sleep } from "node:timers/promises";
import { LRUCache } from "lru-cache";
import { Breaker } from "./breaker.js";
import { selectedBy } from "./database.js";
import { Detour } from "./detour.js";
import { explain, isRefused } from "./errors.js";
import { nameOf, slotOf } from "./keys.js";
import { Request, progressOf, sweep } from "./request.js";
import { IMPATIENT, Routes } from "./routes.js";
import { within } from "./within.js";

/** @import { Redis } from "ioredis" */
/** @import { Client } from "./position.js" */

/** A shard is down after this share of the timeout without an answer, but never within the time of an ordinary failover. */
const DOWN_SHARE = 0.9;
const MIN_DOWN_MS = 1_000;
/** When a request has waited so long, the slot map is reloaded: its shard may have another leader. */
const SLOW_MS = 1_000;
/** Requests that wait are looked at so often. A look that is as late again shows that the process stood still. */
const LOOK_MS = 500;
/** Requests that are cancelled within this time share one sweep. */
const SWEEP_MS = 50;
/** How long a probe waits, which is longer than a node holds a request by default; and the pause after it. */
const PROBE_MS = 2_500;
const PROBE_PAUSE_MS = 200;
/** So often it is checked whether the client has a connection again. */
const POLL_MS = 10;
/** Breakers that are known by a name. */
const MAX_BREAKERS = 1_024;
const PROBE_OPTIONS = { ...IMPATIENT, retryStrategy: null, sentinelRetryStrategy: () => null, lazyConnect: true, enableOfflineQueue: true, enableReadyCheck: false };

/** The request has certainly had no effect, and never will. */
export class UnsentError extends Error {}

/**
 * `once`: what may have been executed is not repeated, even while the caller waits. `isRead`: nobody needs a late reply. `timeoutMs`
 * replaces the usual one. `isSuperseded`: a later write is on its way, which this one must not follow to another node.
 * @typedef {{ once?: boolean, isRead?: boolean, isSuperseded?: () => boolean, timeoutMs?: number }} SendOptions
 */

export class Transport {
  routes;
  #client;
  #detour;
  #timeoutMs;
  #downMs;
  /** Requests that a caller waits for, the oldest first. @type {Map<Request, { key: string, breaker: Breaker, askedAt: number }>} */
  #waiting = new Map();
  /** Of each shard that is down, the key last asked for, and the probe's connection. @type {Map<Breaker, { key: string, connection?: Redis }>} */
  #probes = new Map();
  /** Sockets that owe a cancelled request its reply: since when, and how much they had read. @type {WeakMap<object, { at: number, bytesRead: number }>} */
  #silent = new WeakMap();
  /** @type {NodeJS.Timeout | undefined} */
  #watch;
  /** @type {NodeJS.Timeout | undefined} */
  #sweep;
  /** @type {LRUCache<string | number, Breaker>} */
  #breakers;
  /** How far the connection of each shard that was waited for had got at the last look. @type {Map<Breaker, ReturnType<typeof progressOf>>} */
  #progress = new Map();
  #isClosed = false;
  #isAborted = false;

  /** @param {Client} client @param {number} timeoutMs @param {(isOpen: boolean) => void} [turned] Hears of the named breakers. */
  constructor(client, timeoutMs, turned) {
    this.#breakers = new LRUCache({ max: MAX_BREAKERS, memoMethod: () => new Breaker(turned) });
    this.routes = new Routes(client);
    this.#client = client;
    this.#detour = new Detour(client, () => this.#waiting.size === 0);
    this.#timeoutMs = timeoutMs;
    this.#downMs = Math.max(DOWN_SHARE * timeoutMs, MIN_DOWN_MS);
  }

  /** For callers that keep none of their own. @param {string | number} name */
  breaker(name) {
    return this.#breakers.memo(name);
  }

  /**
   * Calls `ask` at once, unless the key's shard is down. It must use the client that it is given.
   * @template T @param {string} key @param {Breaker} breaker @param {(client: Client) => Promise<T>} ask @param {SendOptions} options
   * @returns {Promise<T>}
   */
  async send(key, breaker, ask, options = {}) {
    if (this.#isAborted) throw new UnsentError("the cache was closed");
    const askedAt = performance.now();
    // Shards that share a lost connection need not find that out one after the other.
    if (this.#probes.size && !breaker.isDown && !this.#hasConnection(key)) breaker.goDown(askedAt);
    if (breaker.isDown && !this.#isClosed) {
      this.#probe(key, breaker);
      throw new UnsentError("the cluster has not answered lately: nothing was sent");
    }
    /** @type {(reason: Error) => void} */
    let fail;
    const request = new Request(options, (reason) => fail(reason));
    this.#waiting.set(request, { key, breaker, askedAt });
    this.#watchSlow();
    try {
      /** @type {Promise<T>} */
      const reply = new Promise((resolve, reject) => {
        fail = reject;
        ask(this.#detour.current.viewFor(request)).then(resolve, reject);
      });
      const answer = await within("the cluster", reply, options.timeoutMs ?? this.#timeoutMs);
      breaker.answered(performance.now());
      return answer;
    } catch (cause) {
      const error = explain(cause, this.#client);
      // Not with `error`, which the client might take for a reason to try again.
      request.cancel(new Error("the request was cancelled"));
      if (isRefused(error)) breaker.answered(performance.now());
      else if (!(request.isUnsent && request.isSuperseded?.())) this.#failed(key, breaker, request, askedAt);
      throw request.isUnsent && !isRefused(error) ? new UnsentError(error.message, { cause: error }) : error;
    } finally {
      this.#waiting.delete(request);
    }
  }

  /** Where a request for a key would be written now; undefined if it would wait for a connection. @param {string} key */
  socketOf(key) {
    const node = this.#nodeOf(key);
    return this.#detour.current.client.status === "ready" && node?.status === "ready" && node.stream.writable ? node.stream : undefined;
  }

  /** Ends its own connections. Requests that wait on the client's go on. */
  close() {
    this.#isClosed = true;
    clearTimeout(this.#watch);
    this.#detour.end();
    for (const { connection } of this.#probes.values()) connection?.disconnect();
  }

  /** Also fails all requests, whose timers would keep the process alive. */
  abort() {
    this.close();
    this.#isAborted = true;
    for (const request of this.#waiting.keys()) request.cancel(new Error("the cache was closed"));
  }

  /** @param {string} key @param {Breaker} breaker @param {Request} request @param {number} askedAt */
  #failed(key, breaker, { written }, askedAt) {
    const now = performance.now();
    this.#sweepSoon();
    if (this.#isClosed) return;
    this.routes.refresh();
    const wasDown = breaker.isDown;
    breaker.unanswered(askedAt, now, this.#downMs);
    if (written && written.socket.bytesRead === written.bytesRead && this.#silent.get(written.socket)?.bytesRead !== written.bytesRead) {
      this.#silent.set(written.socket, written);
    }
    if (wasDown || !breaker.isDown) return;
    const reason = new Error(`the cluster has not answered within ${Math.round(this.#downMs)} ms`);
    for (const [request, waiting] of this.#waiting) if (waiting.breaker === breaker) request.cancel(reason);
    this.#detour.takeIfBlocked();
    this.#probe(key, breaker);
  }

  #sweepSoon() {
    if (this.#sweep) return;
    this.#sweep = setTimeout(() => {
      this.#sweep = undefined;
      for (const client of new Set([this.#client, this.#detour.current.client])) sweep(client);
    }, SWEEP_MS).unref();
  }

  #watchSlow(wasLate = false) {
    if (this.#watch || this.#isClosed) return;
    const lateAt = performance.now() + 2 * LOOK_MS;
    this.#watch = setTimeout(() => {
      this.#watch = undefined;
      const isLate = performance.now() >= lateAt;
      // Not twice in a row: a process that is overloaded by an outage must still find that out.
      this.#excuse(isLate && !wasLate);
      const [oldest] = this.#waiting.values();
      if (!oldest) return;
      if (performance.now() - oldest.askedAt >= SLOW_MS) this.routes.refresh();
      this.#watchSlow(isLate);
    }, LOOK_MS).unref();
  }

  /** A shard is not silent while this process stands still, or while one long reply is arriving. @param {boolean} stoodStill */
  #excuse(stoodStill) {
    const last = this.#progress;
    this.#progress = new Map();
    for (const { key, breaker } of this.#waiting.values()) {
      if (this.#progress.has(breaker)) continue;
      const [before, now] = [last.get(breaker), progressOf(this.#nodeOf(key))];
      this.#progress.set(breaker, now);
      const isArriving = now.owed && now.owed === before?.owed && now.bytesRead !== before?.bytesRead;
      if (isArriving || stoodStill) breaker.excuse(performance.now());
    }
  }

  /** @param {string} key */
  #nodeOf(key) {
    const { client } = this.#detour.current;
    return "nodes" in client ? this.routes.nodeOf(slotOf(key)) : client;
  }

  /** Replies come in order, so nothing is answered on a silent socket before what it already owes. @param {string} key */
  #hasConnection(key) {
    const socket = this.#nodeOf(key)?.stream;
    const owed = socket && !socket.destroyed && this.#silent.get(socket);
    const isSilent = owed && owed.bytesRead === socket.bytesRead && performance.now() - owed.at >= Math.max(this.#downMs, PROBE_MS);
    return this.#detour.current.client.status === "ready" && !isSilent;
  }

  /**
   * Asks a shard until it answers. That takes a connection of its own: a node holds a request for a shard without a leader, and with it
   * all that follow on the connection, also those for other shards.
   * @param {string} key @param {Breaker} breaker
   */
  async #probe(key, breaker) {
    const running = this.#probes.get(breaker);
    if (running) return void (running.key = key);
    /** @type {{ key: string, connection?: Redis }} */
    const probe = { key };
    this.#probes.set(breaker, probe);
    while (breaker.isDown && !this.#isClosed) {
      // A client that has ended fails each request by itself, and says why.
      if (this.#client.status === "end") break;
      const node = this.#hasConnection(probe.key) ? this.#nodeOf(probe.key) : undefined;
      if (node && (await this.#answers(node, probe))) breaker.answered(performance.now());
      else if (!this.#isClosed) {
        this.routes.refresh();
        await sleep(node ? PROBE_PAUSE_MS : POLL_MS, undefined, { ref: false });
      }
    }
    breaker.isDown = false;
    this.#probes.delete(breaker);
  }

  /** @param {Redis} node @param {{ key: string, connection?: Redis }} probe */
  async #answers(node, probe) {
    const connection = (probe.connection = node.duplicate({ ...PROBE_OPTIONS, db: selectedBy(node) }).on("error", () => {}));
    try {
      await within("the cluster", connection.pttl(nameOf(probe.key)), Math.max(PROBE_MS, this.#timeoutMs / 2));
      return true;
    } catch (error) {
      return isRefused(explain(error, this.#client));
    } finally {
      probe.connection = undefined;
      connection.disconnect();
    }
  }
}

// Lets accepted work end before its cache or its client does.
//
// ioredis delivers only the commands that it has been given when it is closed, and no event tells of a `quit` in time, so the client's
// methods are wrapped.
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";

/** @import { Order } from "./order.js" */

/** Work is given up when it has not become less for so long: the time that ioredis gives a socket to close. */
const MAX_STALL_MS = 2_000;
/** A closing cache whose client is connected gives its writes their usual timeout, up to this. */
const MAX_CLOSING_STALL_MS = 10_000;
const LOOK_MS = 5;

/** Of each client, those of its caches. @type {WeakMap<object, Set<Drain>>} */
const byClient = new WeakMap();
/** @type {WeakMap<object, Drain>} */
const byCache = new WeakMap();

/**
 * Makes a cache's `close`, and its client's `quit`, wait for work that has yet to call the cache.
 * @template T @param {object} cache @param {Promise<T>} work
 */
export function accept(cache, work) {
  byCache.get(cache)?.add(work);
  return work;
}

export class Drain {
  #client;
  #siblings;
  #countDeferred;
  #accepted = 0;
  #closingStallMs = 0;
  #isCutShort = false;
  isClosing = false;
  /** Calls may reach the cache some ticks after the application has made them, as Keyv's do. */
  lags = false;

  /** @param {object} cache @param {import("./position.js").Client} client @param {Order} order @param {() => number} countDeferred */
  constructor(cache, client, order, countDeferred) {
    this.#client = client;
    this.#countDeferred = countDeferred;
    this.#siblings = (byClient.get(client) ?? wrap(client, order)).add(this);
    byCache.set(cache, this);
  }

  /** How much work can still be finished. */
  get left() {
    return this.#isCutShort || this.#client.status === "end" ? 0 : this.#accepted + this.#countDeferred();
  }

  get stallMs() {
    return Math.max(this.#client.status === "ready" ? this.#closingStallMs : 0, MAX_STALL_MS);
  }

  /** @param {Promise<unknown>} work */
  add(work) {
    const end = () => this.#accepted--;
    this.#accepted++;
    work.then(end, end);
  }

  /** The client will not connect again, which its status does not always say. */
  cutShort() {
    this.#isCutShort = this.isClosing;
  }

  /** Calls `end` after the work, and at once if there is none. @param {number} timeoutMs @param {() => void} end */
  async close(timeoutMs, end) {
    this.#closingStallMs = Math.min(timeoutMs, MAX_CLOSING_STALL_MS);
    this.isClosing = true;
    await after([this], () => {
      this.#siblings.delete(this);
      end();
    });
  }
}

/** @param {any} client @param {Order} order */
function wrap(client, order) {
  /** @type {Set<Drain>} */
  const all = new Set();
  const { quit, disconnect } = client;
  const last = (/** @type {() => unknown} */ act) => order.entered()?.then(act) ?? act();
  client.quit = (/** @type {unknown[]} */ ...words) => {
    const waitedFor = [...all].filter((drain) => drain.isClosing || client.status !== "reconnecting");
    for (const drain of waitedFor) if (drain.lags) drain.add(nextTurn());
    return after(waitedFor, () => last(() => sendLast(client, () => quit.apply(client, words))));
  };
  client.disconnect = (reconnect = false) => {
    if (reconnect) return disconnect.call(client, reconnect);
    const end = () => {
      for (const drain of all) drain.cutShort();
      disconnect.call(client, reconnect);
    };
    if (client.status !== "ready") return end();
    // Of an open cache only what was called so far is waited for: applications also disconnect to get a new connection.
    after([...all].filter((drain) => drain.isClosing), () => last(end));
  };
  byClient.set(client, all);
  return all;
}

/**
 * Sends QUIT, and keeps later requests, such as the cache's background reads, off the wire. The server would answer them with a reset,
 * which can destroy the socket before QUIT's reply is read.
 * @param {any} client @param {() => unknown} quit
 */
function sendLast(client, quit) {
  const { stream } = client;
  const before = stream?.bytesWritten;
  const quitting = quit();
  const hasLeft = stream?.bytesWritten > before && stream.writableLength === 0 && client.commandQueue.peekBack()?.command.name === "quit";
  if (hasLeft) {
    stream.cork();
    // A server that refuses QUIT keeps the connection.
    Promise.resolve(quitting).catch(() => stream.uncork());
  }
  return quitting;
}

/** @param {Drain[]} drains @param {() => unknown} act */
function after(drains, act) {
  return drains.some((drain) => drain.left) ? Promise.all(drains.map(untilNone)).then(act) : act();
}

/** Only a new low counts as progress, so an application that goes on writing cannot keep this from ending. @param {Drain} drain */
async function untilNone(drain) {
  let lowest = Infinity;
  let lowestAt = 0;
  for (let left = drain.left; left > 0; left = drain.left) {
    if (left < lowest) lowestAt = performance.now();
    else if (performance.now() >= lowestAt + drain.stallMs) return;
    lowest = Math.min(left, lowest);
    await sleep(LOOK_MS);
  }
}

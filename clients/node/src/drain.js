// Lets the writes that have begun end before their client does.
//
// ioredis still delivers the commands that it has been given when it is closed. A fenced write gives it the last one a round trip later,
// and no event tells of a `quit` in time, so the client's methods are wrapped.
import { within } from "./within.js";

/** So long a connection is kept for writes: the time that ioredis gives a socket to close. */
const MAX_DRAIN_MS = 2_000;

/** Of each client, those of its caches. @type {WeakMap<object, Set<Drain>>} */
const drains = new WeakMap();

export class Drain {
  isClosed = false;
  #siblings;

  /** @param {import("./position.js").Client} client @param {() => Promise<unknown>[]} writes Those under way. */
  constructor(client, writes) {
    this.writes = writes;
    this.#siblings = (drains.get(client) ?? wrap(client)).add(this);
  }

  /** Calls `end` after the writes, and at once if there are none. @param {() => void} end */
  close(end) {
    this.isClosed = true;
    after([this], () => {
      this.#siblings.delete(this);
      end();
    });
  }
}

/** @param {any} client */
function wrap(client) {
  /** @type {Set<Drain>} */
  const all = new Set();
  const { quit, disconnect } = client;
  client.quit = (/** @type {unknown[]} */ ...words) => after([...all], () => quit.apply(client, words));
  // Only the end of a cache is waited for: ioredis and applications also disconnect to get a new connection.
  client.disconnect = (reconnect = false) => {
    const closed = reconnect || client.status !== "ready" ? [] : [...all].filter(({ isClosed }) => isClosed);
    after(closed, () => disconnect.call(client, reconnect));
  };
  drains.set(client, all);
  return all;
}

/** @param {Drain[]} waitedFor @param {() => unknown} act */
function after(waitedFor, act) {
  const writes = waitedFor.flatMap((drain) => drain.writes());
  return writes.length ? within("the cluster", Promise.allSettled(writes), MAX_DRAIN_MS).then(act, act) : act();
}

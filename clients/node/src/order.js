// Keeps the calls of caches, and the commands that the application gives the same client, in the order in which they were made.
//
// The connection does that by itself for a write that enters it with its call, and then nothing waits here. A write that needs a round
// trip first (fence.js) puts a *hold* on its key, and perhaps on its *lane*: its slot for a Cluster client, and everything for another.
//
// 1. A command waits for the holds on its keys and lanes, and for the calls of its keys and the commands of its lanes that wait.
// 2. A call waits for the calls and commands of its key that wait, and unless it is ordered by key alone, for those of its lane.
//
// A hold or a reply is waited for until MAX_WAIT_MS after the waiter's own call, which bounds these queues. A write that is overtaken
// then must yield (successors.js).
import { ClientCommands } from "./client_commands.js";
import { slotOf } from "./keys.js";
import { Tails } from "./tails.js";
import { within } from "./within.js";

/** @import { ClientCommand } from "./client_commands.js" */
/** @import { Client } from "./position.js" */

const MAX_WAIT_MS = 1_500;
/** Stands for the keys of a command such as FLUSHALL. */
const ALL_KEYS = Symbol("all keys");

/** A key, a lane, or all keys. @typedef {string | number | typeof ALL_KEYS} Name */

/**
 * A command that may write, or another cache's write. `replaced` is there if it would leave nothing of what its keys held, and says whether it has.
 * @typedef {{ keys: string[], isOfAllKeys: boolean, isRemoval: boolean, keepsValue?: boolean, replaced?: () => Promise<boolean> }} Change
 */

/** A cache hears of each change when it is `called`, and again when it is `sent`. @typedef {Record<"called" | "sent", (change: Change) => void>} Watcher */

/** @type {WeakMap<Client, Order>} */
const orders = new WeakMap();

/** The caches of one client share it. @param {Client} client @param {boolean} isApart Whether they use connections of their own. */
export function orderOf(client, isApart) {
  const order = orders.get(client) ?? new Order(client, isApart);
  orders.set(client, order);
  return order;
}

/** @param {(Promise<void> | undefined)[]} tails @param {number} calledAt */
function waitFor(tails, calledAt) {
  const leftMs = calledAt + MAX_WAIT_MS - performance.now();
  if (leftMs > 0 && tails.some(Boolean)) return within("the cluster", Promise.all(tails), Math.ceil(leftMs)).catch(() => {});
}

export class Order {
  /** @type {Set<Watcher>} */
  watchers = new Set();
  isApart;
  #client;
  #source;
  /** @type {Tails<Name>} */
  #holds = new Tails();
  /** Calls that have not started. @type {Tails<Name>} */
  #calls = new Tails();
  /** Commands that have not been sent, by key; by lane also calls. @type {Tails<Name>} */
  #queued = new Tails();
  /** Commands that were sent on another connection than the caches', and are not answered. @type {Tails<Name>} */
  #unanswered = new Tails();
  /** The key of the queued call that is starting, which must not be queued again. @type {string | undefined} */
  #starting;
  /** SELECTs that have not been sent. A read behind one is of another database than the entries. */
  #selects = 0;

  /** @param {Client} client @param {boolean} isApart */
  constructor(client, isApart) {
    this.isApart = isApart;
    this.#client = client;
    this.#source = new ClientCommands(client, (commands) => this.#take(commands));
  }

  /** Whether a read has to wait even if this process has the key's value. @param {string} key */
  isQueued(key) {
    this.#source.endPipeline();
    if (this.#selects > 0) return key !== this.#starting;
    return this.#calls.size > 0 && key !== this.#starting && this.#calls.of(key) !== undefined;
  }

  /** Whether a queued call of the key is starting now. It would lose its place if it were queued again. @param {string} key */
  isStarting(key) {
    return key === this.#starting;
  }

  /** Whether a call that needs the cluster has to wait. @param {string} key */
  isBlocked(key, isByKey = false) {
    if (key === this.#starting) return false;
    this.#source.flush();
    if (this.#calls.size + this.#queued.size + this.#unanswered.size === 0) return false;
    return [...this.#before(key, isByKey), ...this.#replies(key)].some(Boolean);
  }

  /**
   * Starts a call in its order, and not before `ready` resolves.
   * @template T @param {string} key @param {() => T | Promise<T>} start @param {{ isByKey?: boolean, ready?: Promise<unknown> }} options
   * @returns {Promise<T>}
   */
  enqueue(key, start, { isByKey = false, ready } = {}) {
    if (this.#starting === undefined) this.#source.flush();
    const calledAt = performance.now();
    const earlier = Promise.all([...this.#before(key, isByKey), ready]).then(() => waitFor(this.#replies(key), calledAt));
    const started = earlier.then(() => {
      this.#starting = key;
      try {
        return { outcome: start() };
      } finally {
        this.#starting = undefined;
      }
    });
    this.#calls.add(key, started);
    if (!isByKey && !this.isApart) this.#queued.add(this.#laneOf(key), started);
    return started.then(({ outcome }) => outcome);
  }

  /** Starts a call in its order: at once, if nothing is in its way. @template T @param {string} key @param {() => Promise<T>} start */
  start(key, start, isByKey = false) {
    return this.isBlocked(key, isByKey) ? this.enqueue(key, start, { isByKey }) : start();
  }

  /** Makes later commands wait for a request that they would overtake. @template T @param {string} key @param {Promise<T>} request */
  hold(key, request, isByKey = true) {
    this.#holds.add(key, request);
    if (!isByKey && !this.isApart) this.#holds.add(this.#laneOf(key), request);
    return request;
  }

  /** Tells the other caches of a write. @param {Watcher} writer @param {Change} change */
  announce(writer, change) {
    for (const watcher of this.watchers) if (watcher !== writer) watcher.sent(change);
  }

  /** Resolves when all that was called so far is in the connection; undefined if it is already. */
  entered() {
    this.#source.flush();
    const calledAt = performance.now();
    const queued = [...this.#calls.all(), ...this.#queued.all()];
    return queued.length ? Promise.all(queued).then(() => waitFor(this.#holds.all(), calledAt)) : waitFor(this.#holds.all(), calledAt);
  }

  /** @param {string} key */
  #laneOf(key) {
    return "nodes" in this.#client ? slotOf(key) : 0;
  }

  /** @param {string} key @param {boolean} isByKey */
  #before(key, isByKey) {
    const lane = isByKey || this.isApart ? undefined : this.#queued.of(this.#laneOf(key));
    return [this.#calls.of(key), this.#queued.of(key), this.#queued.of(ALL_KEYS), lane];
  }

  /** @param {string} key */
  #replies(key) {
    return this.#client.status === "reconnecting" ? [] : [this.#unanswered.of(key), this.#unanswered.of(ALL_KEYS)];
  }

  /** @param {ClientCommand[]} commands */
  #take(commands) {
    if (this.#holds.size + this.#calls.size + this.#queued.size === 0) return this.#send(commands);
    const calledAt = performance.now();
    const isOfAllKeys = commands.some((command) => command.isOfAllKeys);
    const keys = commands.flatMap((command) => command.keys);
    const { parkedAt } = this.#source;
    const since = (/** @type {string} */ key) => (this.#queued.of(key) ? -Infinity : Math.min(this.#holds.since(key), this.#calls.since(key)));
    const isOlder = parkedAt !== undefined && keys.every((key) => parkedAt < since(key));
    if (isOlder) return commands.forEach((command) => command.send());
    const lanes = "nodes" in this.#client ? keys.map((key) => slotOf(key)) : [0];
    const names = [...new Set([...keys, ...lanes])];
    const named = (/** @type {Tails<Name>} */ tails) => (isOfAllKeys ? tails.all() : [tails.of(ALL_KEYS), ...names.map((name) => tails.of(name))]);
    const earlier = [...named(this.#calls), ...named(this.#queued)];
    if (![...earlier, ...named(this.#holds)].some(Boolean)) return this.#send(commands);
    // The calls that wait put their holds when they start.
    const sent = Promise.all(earlier).then(() => waitFor(named(this.#holds), calledAt)).then(() => this.#send(commands));
    for (const name of names) this.#queued.add(name, sent);
    if (isOfAllKeys) this.#queued.add(ALL_KEYS, sent);
    for (const command of commands) this.#tell("called", command);
    if (this.isApart || !commands.some((command) => command.isSelect)) return;
    const end = () => this.#selects--;
    this.#selects++;
    sent.then(end, end);
  }

  /** @param {ClientCommand[]} commands */
  #send(commands) {
    for (const command of commands) {
      command.send();
      this.#tell("sent", command);
      if (!this.isApart) continue;
      if (command.isOfAllKeys && command.mayWrite) this.#unanswered.add(ALL_KEYS, command.reply);
      for (const key of command.keys) this.#unanswered.add(key, command.reply);
    }
  }

  /** @param {keyof Watcher} event @param {ClientCommand} command */
  #tell(event, command) {
    if (command.mayWrite) for (const watcher of this.watchers) watcher[event](command);
  }
}

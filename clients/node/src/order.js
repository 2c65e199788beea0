// Keeps the calls of caches, and the commands that the application gives the same client, in the order in which they were made.
//
// The connection alone would not, because a write may need a further request (fence.js). So:
//
// 1. A command waits for the end of earlier writes of its keys.
// 2. A command waits for earlier commands and writes of its *lane* that are not in the connection yet. A lane is a slot for a Cluster
//    client, and everything for another.
// 3. A call of a cache starts after earlier calls and commands of its key.
//
// Everything waits only for what was called before it, and a write ends within its timeout. That bounds what is queued here.
import { ClientCommands } from "./client_commands.js";
import { slotOf } from "./keys.js";
import { Tails } from "./tails.js";
import { within } from "./within.js";

/** @import { ClientCommand } from "./client_commands.js" */
/** @import { Client } from "./position.js" */

/** So long a call waits for an earlier command on another connection, which may be a blocking one. */
const MAX_REPLY_WAIT_MS = 2_000;
/** Stands for the keys of a command such as FLUSHALL. */
const ALL_KEYS = Symbol("all keys");

/** @typedef {string | typeof ALL_KEYS} Name */

/** @type {WeakMap<Client, Order>} */
const orders = new WeakMap();

/** The caches of one client share it. @param {Client} client @param {boolean} isApart Whether they use connections of their own. */
export function orderOf(client, isApart) {
  const order = orders.get(client) ?? new Order(client, isApart);
  orders.set(client, order);
  return order;
}

export class Order {
  /** Are shown each command when it is sent. @type {Set<(command: ClientCommand) => void>} */
  watchers = new Set();
  #commands;
  #isApart;
  #isCluster;
  /** Calls that have not started, and commands that have not been sent. @type {Tails<Name>} */
  #queued = new Tails();
  /** Writes that have started and not ended, and likewise reads on another connection. @type {Tails<Name>} */
  #writes = new Tails();
  /** @type {Tails<number>} */
  #lanes = new Tails();
  /** Commands that were sent on another connection than the caches', and are not answered. @type {Tails<Name>} */
  #unanswered = new Tails();
  /** The key of the queued call that is starting, which must not be queued again. @type {string | undefined} */
  #starting;

  /** @param {Client} client @param {boolean} isApart */
  constructor(client, isApart) {
    this.#isApart = isApart;
    this.#isCluster = "nodes" in client;
    const isWanted = () => isApart || this.size + this.watchers.size > 0;
    this.#commands = new ClientCommands(client, isWanted, (commands) => this.#take(commands));
  }

  /** A measure of what is queued or being written; 0 if nothing is. */
  get size() {
    return this.#queued.size + this.#writes.size + this.#lanes.size;
  }

  /** Whether a call has to wait even if this process has the key's value. @param {string} key */
  isQueued(key) {
    return this.#queued.size > 0 && key !== this.#starting && Boolean(this.#queued.of(key) ?? this.#queued.of(ALL_KEYS));
  }

  /** Whether a call that needs the cluster has to wait. @param {string} key */
  isBlocked(key) {
    if (key === this.#starting) return false;
    this.#commands.flush();
    return this.isQueued(key) || Boolean(this.#unanswered.of(key) ?? this.#unanswered.of(ALL_KEYS));
  }

  /**
   * Starts a call in its order, and not before `ready` resolves.
   * @template T @param {string} key @param {() => T | Promise<T>} start @param {Promise<unknown>} [ready] @returns {Promise<T>}
   */
  enqueue(key, start, ready) {
    if (this.#starting === undefined) this.#commands.flush();
    const earlier = Promise.all([this.#queued.of(key), this.#queued.of(ALL_KEYS), ready]);
    const started = earlier.then(() => this.#replies(key)).then(() => {
      this.#starting = key;
      try {
        return { outcome: start() };
      } finally {
        this.#starting = undefined;
      }
    });
    this.#queued.add(key, started);
    return started.then(({ outcome }) => outcome);
  }

  /**
   * Starts a write in its order: at once, if nothing is in its way.
   * @template T @param {string} key @param {() => Promise<T>} start @returns {Promise<T>}
   */
  write(key, start) {
    if (this.isBlocked(key)) return this.holdLane(key, this.enqueue(key, () => this.write(key, start)));
    const writing = start();
    this.#writes.add(key, writing);
    return writing;
  }

  /** For a write that has not entered the connection with its call. @template T @param {string} key @param {Promise<T>} writing */
  holdLane(key, writing) {
    if (!this.#isApart) this.#lanes.add(this.#isCluster ? slotOf(key) : 0, writing);
    return writing;
  }

  /** Later commands would overtake a read on another connection. @template T @param {string} key @param {Promise<T>} reading */
  read(key, reading) {
    if (this.#isApart) this.#writes.add(key, reading);
    return reading;
  }

  /** Makes later calls and commands of a key wait. @param {string} key @param {Promise<unknown>} until */
  holdKey(key, until) {
    this.#queued.add(key, until);
  }

  /** Takes in the commands that the client has kept back. */
  flush() {
    this.#commands.flush();
  }

  /** @param {string} key */
  #replies(key) {
    const replies = [this.#unanswered.of(key), this.#unanswered.of(ALL_KEYS)];
    if (replies.some(Boolean)) return within("the client", Promise.all(replies), MAX_REPLY_WAIT_MS).catch(() => {});
  }

  /** @param {ClientCommand[]} commands */
  #take(commands) {
    const isOfAllKeys = commands.some((command) => command.isOfAllKeys);
    const keys = commands.flatMap((command) => command.keys);
    /** @type {Name[]} */
    const names = isOfAllKeys ? [ALL_KEYS] : keys;
    const lanes = this.#isCluster ? [...new Set(keys.map((key) => slotOf(key)))] : [0];
    const named = (/** @type {Tails<Name>} */ tails) => (isOfAllKeys ? tails.all() : [...keys.map((key) => tails.of(key)), tails.of(ALL_KEYS)]);
    const earlier = [...named(this.#queued), ...named(this.#writes), ...lanes.map((lane) => this.#lanes.of(lane))];
    if (!earlier.some(Boolean)) return this.#send(commands);
    // Writes that were queued have started by then.
    const sent = Promise.all(earlier).then(() => Promise.all(named(this.#writes))).then(() => this.#send(commands));
    for (const name of names) this.#queued.add(name, sent);
    for (const lane of lanes) this.#lanes.add(lane, sent);
  }

  /** @param {ClientCommand[]} commands */
  #send(commands) {
    for (const command of commands) {
      command.send();
      for (const watch of this.watchers) watch(command);
      if (!this.#isApart) continue;
      if (command.isOfAllKeys) this.#unanswered.add(ALL_KEYS, command.reply);
      else for (const key of command.keys) this.#unanswered.add(key, command.reply);
    }
  }
}

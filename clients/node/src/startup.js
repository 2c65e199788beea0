// Going on from saved positions: what runs before the cache serves, and the saving afterwards.
//
// The positions are taken before a hook runs, and the logs are read only after it. So a change during the hook is reported after it,
// and a process that dies in the hook has saved nothing and runs it again.
import { AsyncLocalStorage } from "node:async_hooks";
import { within } from "./within.js";

/** @import { Options } from "../index.js" */

/** Positions that have changed are saved so often. */
const SAVE_MS = 1_000;

export class Startup {
  #follower;
  #report;
  #store;
  /** Marks the calls that a hook makes: they must not wait for the hook. @type {AsyncLocalStorage<boolean>} */
  #inHook = new AsyncLocalStorage();
  /** @type {NodeJS.Timeout | undefined} */
  #timer;
  /** @type {Promise<void> | undefined} */
  #saving;
  #saved = "";
  #isClosed = false;
  /** Resolves when the cluster has answered. */
  #connected;
  /** Resolves when the hook has ended. */
  #built;
  /** @type {Promise<void>} */
  ready;

  /** @param {Options} options @param {import("./follower.js").Follower} follower @param {import("./errors.js").Report} report */
  constructor({ positions = [], onFirstSync, onColdStart }, follower, report) {
    this.#follower = follower;
    this.#report = report;
    this.#store = "load" in positions ? positions : undefined;
    const loading = (async () => ("load" in positions ? positions.load() : positions))().then((lines) => [...lines]);
    this.#connected = follower.followAll(loading.then((lines) => this.#parse(lines)));
    this.#built = this.#connected.then(async (slots) => {
      const hook = (await loading).length ? onColdStart : onFirstSync;
      try {
        if (hook && slots.length) await this.#inHook.run(true, hook, { slots });
      } finally {
        this.#inHook.disable(); // it slows every promise of the process
      }
    });
    this.ready = this.#built.then(async () => {
      await follower.catchUp();
      if (!this.#store || this.#isClosed) return;
      this.#timer = setInterval(() => this.#save(), SAVE_MS).unref();
      await this.#save();
    });
    this.ready.catch((error) => this.#isClosed || report(error, "the cache has not started"));
  }

  /** Resolves when a read may go on. It waits for a hook without limit, and for the cluster for `ms`. @param {number} ms */
  async admit(ms) {
    if (this.#inHook.getStore()) return;
    await within("the cluster", this.#connected, ms);
    await this.#built;
    await within("the cluster", this.ready, ms);
  }

  close() {
    this.#isClosed = true;
    clearInterval(this.#timer);
    return this.save();
  }

  /** Saves the present positions, unless the cache has not started. A failure is reported. */
  async save() {
    if (!this.#timer) return;
    await this.#saving;
    await this.#save();
  }

  /** A line that is no position counts as a position that is too old. @param {string[]} lines */
  #parse(lines) {
    const indexes = new Map();
    for (const line of lines) {
      const [, history, index] = /^(\d+:\d+):(\d+)$/.exec(line) ?? [];
      if (history) indexes.set(history, Number(index));
      else this.#report(`a saved position is not shard:lineage:index: ${line}`);
    }
    return indexes;
  }

  #save() {
    const positions = this.#follower.positions();
    if (this.#saving || !positions.length || positions.join() === this.#saved) return this.#saving;
    const save = async () => {
      await this.#store?.save(positions);
      this.#saved = positions.join();
    };
    this.#saving = save().catch((error) => this.#report(error, "the positions were not saved")).finally(() => (this.#saving = undefined));
    return this.#saving;
  }
}

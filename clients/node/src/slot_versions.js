// Loads on servers before version 6, where every removal in a slot fails the IFVERSION of its absent keys, also that of a lease.
//
// A value that was refused is offered again with a new version, if the log shows that its own key has not changed. Leases are
// not given back meanwhile, or each would void all the others again.
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { isRefused } from "./errors.js";
import { idInSlot, nameOf, slotOf } from "./keys.js";
import { transact } from "./position.js";

/** So often a value is offered again, within so long. */
const MAX_RETRIES = 5;
const RETRY_FOR_MS = 2_000;
const POLL_MS = 10;
/** Leases that have waited for so long go together. */
const MAX_HOLD_MS = 1_000;
/** The server is asked again after this: it may have been upgraded. */
const PROBE_MS = 10_000;

export class SlotVersions {
  #remote;
  #follower;
  #probe = { until: -Infinity, isBySlot: Promise.resolve(false) };
  #holds = 0;
  /** Resolves when leases may go. @type {Promise<void> | undefined} */
  #calm;

  /** @param {import("./remote.js").Remote} remote @param {import("./follower.js").Follower} follower */
  constructor(remote, follower) {
    this.#remote = remote;
    this.#follower = follower;
  }

  /** Holds leases back until `work` is done. @template T @param {() => Promise<T>} work */
  holding(work) {
    this.#holds++;
    return work().finally(() => this.#holds--);
  }

  /** What a lease has to wait for, if anything. */
  calm() {
    if (this.#holds) this.#calm ??= this.#awaitCalm().finally(() => (this.#calm = undefined));
    return this.#calm;
  }

  /**
   * Offers a value again that was loaded as of `index`. `store` says whether it was taken.
   * @param {string} key @param {{ log: import("./l1.js").Log, index: number, version: string }} begun
   * @param {(version: string) => Promise<boolean>} store
   */
  async retry(key, { log, index, version }, store) {
    const [name, slot, absent] = [nameOf(key), slotOf(key), /^\d+-absent-/.exec(version)?.[0]];
    const until = performance.now() + RETRY_FOR_MS;
    const goesOn = () => this.#follower.logAt(key) === log && log.newestChange(key, slot) <= index && performance.now() < until;
    if (!absent || !goesOn() || !(await this.#isBySlot(key))) return;
    for (let tried = 0; tried < MAX_RETRIES; tried++) {
      const [, present] = await this.#remote.send(key, (client) => transact(client, ["exists", name], ["call", "version", name]), { isRead: true });
      const answeredAt = performance.now();
      if (!present.startsWith(absent)) return;
      while (goesOn() && log.verifiedAt <= answeredAt) await sleep(POLL_MS);
      if (!goesOn() || (await store(present))) return;
    }
  }

  async #awaitCalm() {
    const until = performance.now() + MAX_HOLD_MS;
    while (this.#holds && performance.now() < until) await sleep(POLL_MS);
  }

  /**
   * A newer server's refusal is final: it also knows of lost early fills, which no log reports. Only such a server takes this version.
   * @param {string} key
   */
  #isBySlot(key) {
    if (performance.now() < this.#probe.until) return this.#probe.isBySlot;
    const prefix = `${key}:lease:${randomUUID()}`;
    const probe = idInSlot(slotOf(key), prefix) || prefix;
    const set = ["set", nameOf(probe), "", "PX", 1, "IFVERSION", "0-vacant-0"];
    const asking = this.#remote.send(probe, (client) => transact(client, set), { once: true });
    const isBySlot = asking.then(([reply]) => reply === null, (error) => isRefused(error) && error.message.startsWith("ERR"));
    this.#probe = { until: performance.now() + PROBE_MS, isBySlot };
    return isBySlot;
  }
}

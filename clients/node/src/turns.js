// Orders this process's writes of one key. A fenced write may take several requests, so the connection alone would not keep their order.
//
// One write of a key runs at a time. Of consecutive waiting writes of one kind only the last is sent, and the others share its outcome.
// So a busy key costs few requests.
import { isRefused } from "./errors.js";

/** @typedef {{ kind: string | object, run(): Promise<any>, resolve(outcome: any): void, reject(error: unknown): void }} Write */

export class Turns {
  /** Of each key that is being written, the runs of writes that wait. @type {Map<string, Write[][]>} */
  #waiting = new Map();

  /** How many turns of a key run or wait. @param {string} key */
  count(key) {
    return (this.#waiting.get(key)?.length ?? -1) + 1;
  }

  /** @template T @param {string} key @param {string | object} kind @param {() => Promise<T>} run @returns {Promise<T>} */
  take(key, kind, run) {
    return new Promise((resolve, reject) => {
      const [write, runs] = [{ kind, run, resolve, reject }, this.#waiting.get(key)];
      const last = runs?.at(-1);
      if (last?.[0].kind === kind) last.push(write);
      else if (runs) runs.push([write]);
      else this.#serve(key, [[write]]);
    });
  }

  /** @param {string} key @param {Write[][]} runs */
  async #serve(key, runs) {
    this.#waiting.set(key, runs);
    for (let writes = runs.shift(); writes; writes = runs.shift()) {
      try {
        const outcome = await writes[writes.length - 1].run();
        for (const { resolve } of writes) resolve(outcome);
      } catch (error) {
        // A refusal may be due to that write's own arguments.
        for (const { reject } of writes.splice(isRefused(error) ? -1 : 0)) reject(error);
        if (writes.length) runs.unshift(writes);
      }
    }
    this.#waiting.delete(key);
  }
}

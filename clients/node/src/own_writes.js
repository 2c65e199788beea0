// Notes what becomes of this process's writes, so that a later one does not take them for another client's.
import { LRUCache } from "lru-cache";
import { isRefused } from "./errors.js";
import { MAX_AGE_MS, digest } from "./recovery.js";
import { UnsentError } from "./transport.js";

/** @import { Observer, Outcome } from "./fence.js" */
/** @import { Intent, Recovery } from "./recovery.js" */

/** Keys whose last write is remembered, and likewise their unanswered loads. */
const MAX_KEYS = 10_000;

/**
 * An acknowledged write, `from` one version `to` another. The application made it at `madeAt`. `isLate`: it was sent while a write of the key
 * was deferred, so it may hide a change that came after that one.
 * @typedef {{ from?: string, to?: string, madeAt: number, isLate: boolean }} Step
 */

/**
 * Whether a write has certainly left this version. A slot numbers its changes, so the very next number can only be that write's.
 * @param {Step} step @param {string} version
 */
function hasLeft({ from, to }, version) {
  if (to || !from) return to === version;
  const [before, after] = [from.split("-"), version.split("-")];
  return before[0] === after[0] && Number(after.at(-1)) === Number(before.at(-1)) + 1;
}

export class OwnWrites {
  #recovery;
  /** @type {LRUCache<string, Step>} */
  #last = new LRUCache({ max: MAX_KEYS });
  /** The digest of a loaded value that was sent and not answered. @type {LRUCache<string, string>} */
  #loaded = new LRUCache({ max: MAX_KEYS, ttl: MAX_AGE_MS });

  /** @param {Recovery} recovery */
  constructor(recovery) {
    this.#recovery = recovery;
  }

  /** For the requests that write `text` on behalf of an intent. @param {string} key @param {Intent} intent @param {string | null} text @returns {Observer} */
  observer(key, intent, text) {
    const recovery = this.#recovery;
    return this.#observer(key, intent.since, {
      written: () => recovery.acknowledged(intent),
      unanswered: () => recovery.uncertain(intent, text),
      answered: () => recovery.answered(intent, text),
    });
  }

  /**
   * For the request that stores a loaded value, which is older than any write.
   * @param {string} key @param {string} text @param {import("./l1.js").Log | undefined} log @returns {Observer}
   */
  loadObserver(key, text, log) {
    const own = this.#recovery.track(key, log);
    return this.#observer(key, -Infinity, {
      written: () => this.#recovery.acknowledged({ own }),
      unanswered: () => this.#loaded.set(key, digest(text)),
      answered: () => this.#loaded.delete(key),
    });
  }

  /** Whether nobody has changed the key since this process wrote it, before its deferred write. @param {string} key @param {string} version */
  isUnchanged(key, version) {
    const last = this.#last.peek(key);
    return last !== undefined && hasLeft(last, version) && !last.isLate;
  }

  /**
   * Whether all that lies between two versions is one own write, made before a time.
   * @param {string} key @param {string} from @param {string} to @param {number} before
   */
  isStep(key, from, to, before) {
    const last = this.#last.peek(key);
    return last?.from === from && hasLeft(last, to) && last.madeAt <= before;
  }

  /** Tests a text for being that of a write which is unanswered now. @param {string} key @returns {(text: string | null) => boolean} */
  unanswered(key) {
    const digests = [...this.#recovery.unanswered(key), this.#loaded.peek(key)];
    return (text) => text !== null && digests.includes(digest(text));
  }

  /** @param {string} key @param {number} madeAt @param {{ written(): void, unanswered(): void, answered(): void }} on @returns {Observer} */
  #observer(key, madeAt, on) {
    return (reply, wait) => {
      const isLate = this.#recovery.isLate(key);
      let [isAnswered, isDoubted] = [false, false];
      const answered = (/** @type {Outcome} */ { isWritten, from, version, reply }) => {
        isAnswered = true;
        if (isDoubted) on.answered();
        if (!isWritten || reply?.[0] === "older") return;
        on.written();
        this.#loaded.delete(key);
        this.#last.set(key, { from, to: version, madeAt, isLate });
      };
      reply.then(answered, (error) => isRefused(error) && answered({ isWritten: false }));
      wait.catch((error) => {
        isDoubted = !isAnswered && !isRefused(error) && !(error instanceof UnsentError);
        if (isDoubted) on.unanswered();
      });
    };
  }
}

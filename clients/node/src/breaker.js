// A circuit breaker: what has failed to answer is asked by one now and then, and the others do without it at once.
//
// One failure *opens* it, which matters to callers that have an alternative: a stale value, a loader, a deferred write. The others
// still ask, since it may be a failover or one slow reply. If the failures last, the shard is *down*, and no caller asks.
//
// Without a clock: times are milliseconds since any fixed moment.

/** The first pause after a failure; each that follows may be twice as long as the one before. */
const FIRST_MS = 20;
const LONGEST_MS = 1_000;
/** After the pause one is let through, and the next after this, should nothing have come of it. */
const PROBE_MS = 100;

export class Breaker {
  #pause = 0;
  #until = 0;
  #probedAt = -Infinity;
  /** It has failed and not answered since. */
  isOpen = false;
  /** It has failed for so long that only a probe asks it. */
  isDown = false;
  #answeredAt = -Infinity;
  /** Requests have waited in vain from the one time to the other. */
  #silence = { from: -Infinity, to: -Infinity };
  #turned;

  /** @param {(isOpen: boolean) => void} turned Is told when it opens and when it closes. */
  constructor(turned = () => {}) {
    this.#turned = turned;
  }

  /** Whether whoever asks this is to ask. @param {number} now */
  admits(now) {
    if (!this.isOpen) return true;
    const admits = !this.isDown && now >= this.#until && now >= this.#probedAt + PROBE_MS;
    if (admits) this.#probedAt = now;
    return admits;
  }

  /** Of many who have waited together one counts. @param {number} now */
  failed(now) {
    if (this.isOpen && now < this.#until) return;
    this.#pause = this.isOpen ? Math.min(2 * this.#pause, LONGEST_MS) : FIRST_MS;
    this.#until = now + this.#pause * (0.5 + Math.random() / 2);
    this.#probedAt = -Infinity;
    this.#turn(true);
  }

  /** A request has ended without an answer. After `downMs` of that the shard is down. @param {number} askedAt @param {number} now @param {number} downMs */
  unanswered(askedAt, now, downMs) {
    // A long time in which nobody has asked says nothing of the shard.
    const goesOn = this.isOpen && this.#silence.to > this.#answeredAt && askedAt - this.#silence.to < downMs;
    const from = Math.max(goesOn ? Math.min(this.#silence.from, askedAt) : askedAt, this.#answeredAt);
    this.#silence = { from, to: now };
    this.isDown ||= now - from >= downMs;
    this.failed(now);
  }

  /** The wait so far does not count as silence. @param {number} now */
  excuse(now) {
    this.#answeredAt = now;
  }

  /** @param {number} now */
  goDown(now) {
    this.isDown = true;
    this.failed(now);
  }

  answered(now = this.#answeredAt) {
    this.#answeredAt = now;
    this.isDown = false;
    this.#turn(false);
  }

  /** @param {boolean} isOpen */
  #turn(isOpen) {
    if (isOpen !== this.isOpen) this.#turned(isOpen);
    this.isOpen = isOpen;
  }
}

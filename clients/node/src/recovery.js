// What could not be written, until it is: the rules of crates/near-cache (its recovery.rs), without I/O and without a clock.
//
// Of a key the last *intent* counts. It knows how far the invalidation log had been read when it was meant. A removal is done. A
// value is written if the log tells of no change of its key since. If it does, or can't tell, the key is removed: whose is newer
// only the source knows. A single change that has made it that value is fine: most likely it is the first attempt, which has
// arrived after all. If the cluster refuses a write that has taken the place of another, the key is removed: the other was promised,
// and isn't the last value either. No clock of any machine takes part.
//
// The log also tells of this process's own earlier writes. Each that was acknowledged explains one change, unless a change was heard
// of before the intent that may have been it. Each that was not answered explains one if the key holds the value of such a write.
import { createHash } from "node:crypto";
import { slotOf, slotsIn } from "./keys.js";

/** An intent that is older is given up: so far back nodes remember changes by default. */
export const MAX_AGE_MS = 600_000;
/** Texts of all intents; beyond it the oldest go. A key whose value is longer is to be removed instead. */
const MAX_LENGTH = 64 << 20;
/** Writes of a key with an unknown outcome that are recognized by their values. */
const MAX_UNCERTAIN = 8;

/** @param {string} text */
export const digest = (text) => createHash("sha256").update(text).digest("base64");

/**
 * This process's latest writes of a key, while a log was followed: so many were `acknowledged`, so many changes were `heard` of since the
 * first, and those with these digests may have taken place.
 * @typedef {{ log?: import("./l1.js").Log, slot: number, acknowledged: number, heard: number, uncertain: string[] }} Own
 */

/** How many of the changes since an intent are certainly this process's own, once the log has caught up. @param {Intent} intent */
const explained = ({ own, heardBefore }) => Math.max(own.acknowledged - heardBefore, 0);

/**
 * `text` is null for a removal; `until` is when the value would expire; so many `changes` of the key are known since, and without end
 * where nobody can tell; `sent` counts writes of the key that may yet arrive. It is late once nobody waits for one of them any more: it
 * may be written after what is sent now. An heir has taken the place of another one. `deferredAt` is when an earlier write was
 * made that was deferred, while the cluster may have an older value than that.
 * @typedef {{ text: string | null, until: number, since: number, log?: import("./l1.js").Log, index: number, changes: number,
 *   isHeir: boolean, isWaiting: boolean, sent: { count: number, isLate: boolean }, own: Own, heardBefore: number,
 *   hasEnded?: boolean, deferredAt?: number, stamp?: import("./newest.js").Stamp }} Intent
 */

/** Is told what has become of an intent that had to wait. @typedef {(key: string, how: "recovered" | "overtaken" | "dropped") => void} Ended */

export class Recovery {
  #maxIntents;
  /** The oldest first. @type {Map<string, Intent>} */
  #intents = new Map();
  /** The oldest first; as many as intents, at most. @type {Map<string, Own>} */
  #own = new Map();
  #length = 0;
  /** What has become of intents that had to wait. */
  counts = { recovered: 0, overtaken: 0, dropped: 0 };

  #ended;
  #report;

  /** @param {number} maxIntents 0: nothing is remembered. @param {Ended} ended @param {import("./errors.js").Report} report */
  constructor(maxIntents, ended = () => {}, report = () => {}) {
    this.#report = report;
    this.#maxIntents = maxIntents;
    this.#ended = ended;
  }

  get size() {
    return this.#intents.size;
  }

  /**
   * Takes note of a write before it is tried. `log`: that of the key's shard, if it is followed.
   * @param {string} key @param {string | null} text @param {number} until @param {import("./l1.js").Log | undefined} log @param {number} now
   * @returns {Intent}
   */
  intend(key, text, until, log, now) {
    const before = this.#intents.get(key);
    const sent = before?.sent.count ? before.sent : { count: 0, isLate: false };
    if (text && text.length > MAX_LENGTH) text = null;
    const own = this.track(key, log);
    const known = { log, index: log?.index ?? 0, changes: log ? 0 : Infinity, own, heardBefore: own.heard };
    const deferredAt = before?.isWaiting ? before.since : before?.deferredAt;
    const intent = { text, until, since: now, ...known, isHeir: before !== undefined, isWaiting: false, deferredAt, sent };
    this.#remove(key);
    if (!this.#maxIntents) return intent;
    this.#intents.set(key, intent);
    this.#length += text?.length ?? 0;
    while (this.size > this.#maxIntents || this.#length > MAX_LENGTH) {
      const [[oldest, lost]] = this.#intents;
      this.#giveUp(oldest, lost, "too many writes wait for the cluster");
    }
    return intent;
  }

  /** Counts a key's changes from now on, before a write is sent. @param {string} key @param {import("./l1.js").Log | undefined} log @returns {Own} */
  track(key, log) {
    const earlier = this.#own.get(key);
    const own = earlier && earlier.log === log ? earlier : { log, slot: slotOf(key), acknowledged: 0, heard: 0, uncertain: this.unanswered(key) };
    this.#own.delete(key);
    if (log) this.#own.set(key, own);
    if (this.#own.size > this.#maxIntents) this.#own.delete(this.#own.keys().next().value ?? key);
    return own;
  }

  /** @param {string} key */
  #remove(key) {
    this.#length -= this.#intents.get(key)?.text?.length ?? 0;
    this.#intents.delete(key);
  }

  /** The cluster has made a write, perhaps when nobody waited for it any more. @param {{ own: Own }} intent */
  acknowledged(intent) {
    intent.own.acknowledged++;
  }

  /** Nobody has said whether it has. A removal is not noted: it can't be told from another's. @param {Intent} intent */
  uncertain({ own, text: intended }, text = intended) {
    if (text !== null) own.uncertain = [digest(text), ...own.uncertain].slice(0, MAX_UNCERTAIN);
  }

  /** Such a write has been answered after all. @param {Intent} intent @param {string | null} text */
  answered({ own }, text) {
    const at = text === null ? -1 : own.uncertain.indexOf(digest(text));
    own.uncertain = own.uncertain.filter((_, n) => n !== at);
  }

  /** The digests of a key's values that were not answered, so that they may yet arrive. @param {string} key */
  unanswered(key) {
    const intent = this.#intents.get(key);
    return (intent?.own ?? this.#own.get(key))?.uncertain ?? [];
  }

  /** @param {string} key @param {Intent} intent @param {string} why */
  #giveUp(key, intent, why) {
    if (intent.isWaiting) this.#report(why, "a deferred write was given up", true);
    this.end(key, intent, "dropped");
  }

  /** Reports every intent that waits, and forgets it. @param {string} why */
  giveUpAll(why) {
    for (const [key, intent] of this.#intents) if (intent.isWaiting) this.#giveUp(key, intent, why);
  }

  keys() {
    return this.#intents.keys();
  }

  /** A later write of the key has gone ahead. Its intent, which is returned, counts as expired, and so can only remove it. @param {string} key */
  overtake(key) {
    const intent = this.#intents.get(key);
    if (intent) intent.until = -Infinity;
    return intent;
  }

  /** Own writes matter until the log has told of them. @param {string} key */
  #tidy(key) {
    const own = this.#own.get(key);
    if (own && own.heard >= own.acknowledged && !this.#intents.has(key)) this.#own.delete(key);
  }

  /** The first attempt has failed. False: it isn't remembered. @param {string} key @param {Intent} intent */
  wait(key, intent) {
    intent.isWaiting = true;
    intent.sent.isLate = true;
    // One that came later takes its place.
    const last = this.#intents.get(key);
    if (last) last.deferredAt = Math.max(last.deferredAt ?? intent.since, intent.since);
    return last !== undefined;
  }

  /** The cluster doesn't want it, and the caller is told. @param {string} key @param {Intent} intent */
  refuse(key, intent) {
    if (!intent.isHeir || !this.holds(key, intent)) return this.end(key, intent, "dropped");
    this.#length -= intent.text?.length ?? 0;
    intent.text = null;
    this.wait(key, intent);
  }

  /** It is settled; how, counts if it had to wait. @param {string} key @param {Intent} intent @param {"recovered" | "overtaken" | "dropped"} how */
  end(key, intent, how = "recovered") {
    if (intent.isWaiting && !intent.hasEnded) {
      intent.hasEnded = true;
      this.counts[how]++;
      this.#ended(key, how);
    }
    const last = this.#intents.get(key);
    if (last === intent) this.#remove(key);
    else if (last?.deferredAt !== undefined && how === "recovered" && intent.since >= last.deferredAt) last.deferredAt = undefined;
    this.#tidy(key);
  }

  /** Whether this is still what the key is to be. @param {string} key @param {Intent} intent */
  holds(key, intent) {
    return this.#intents.get(key) === intent;
  }

  /**
   * What this process wants a key to be that the cluster hasn't taken yet, and whether it has heard of a change since.
   * @param {string} key @param {number} now
   */
  waiting(key, now) {
    const intent = this.#intents.size ? this.#intents.get(key) : undefined; // every hit asks
    if (!intent) return undefined;
    // A first attempt may yet be refused, so behind a deferred write the key reads as absent.
    if (!intent.isWaiting) return intent.deferredAt === undefined ? undefined : { text: null, isOvertaken: true };
    return { text: now < intent.until ? intent.text : null, isOvertaken: intent.changes > explained(intent) && intent.log !== undefined };
  }

  /** Whether the key's last write has outlived its caller. @param {string} key */
  isLate(key) {
    return Boolean(this.#intents.get(key)?.isWaiting);
  }

  /** A key has changed. @param {import("./l1.js").Log} log @param {string} key @param {number} index */
  change(log, key, index) {
    const intent = this.#intents.get(key);
    if (intent?.log === log && index > intent.index) intent.changes++;
    const own = this.#own.get(key);
    if (own?.log !== log) return;
    own.heard++;
    this.#tidy(key);
  }

  /** Any key of these slots may have. @param {import("./l1.js").Log} log @param {[first: number, last: number][]} ranges @param {number} index */
  changeSlots(log, ranges, index) {
    const slots = new Set(slotsIn(ranges));
    for (const intent of this.#intents.values()) {
      if (intent.log === log && index > intent.index && slots.has(intent.own.slot)) intent.changes = Infinity;
    }
    // The log may never tell of own writes there one by one.
    for (const [key, own] of this.#own) if (own.log === log && slots.has(own.slot)) this.#own.delete(key);
  }

  /**
   * Those to be tried now. They are behind the others then, so that what can't be written is in nobody's way.
   * @param {number} now @param {number} most @returns {[key: string, intent: Intent][]}
   */
  due(now, most) {
    const due = [];
    for (const [key, intent] of this.#intents) {
      if (now - intent.since > MAX_AGE_MS) this.#giveUp(key, intent, "the cluster was away for too long");
      else if (intent.isWaiting && due.length < most) due.push(/** @type {[string, Intent]} */ ([key, intent]));
    }
    for (const [key, intent] of due) {
      this.#intents.delete(key);
      this.#intents.set(key, intent);
    }
    return due;
  }

  /**
   * What to do, now that the key's version at `index` of this log is known: for a value the log must have been read so far. What may
   * still arrive comes first.
   * @param {Intent} intent @param {import("./l1.js").Log | undefined | null} log @param {number} index @param {number} now
   * @returns {"delete" | "write" | "yield" | "wait"}
   */
  judge(intent, log, index, now) {
    if (intent.sent.count) return "wait";
    if (intent.text === null) return "delete";
    return now >= intent.until ? "delete" : this.judgeChanges(intent, log, index);
  }

  /**
   * The same by the log alone. `yield`: the unexplained changes may be own writes whose outcome is unknown.
   * @param {Intent} intent @param {import("./l1.js").Log | undefined | null} log @param {number} index
   * @returns {"delete" | "write" | "yield" | "wait"}
   */
  judgeChanges(intent, log, index) {
    const unexplained = intent.changes - explained(intent);
    if (!log || intent.log !== log || unexplained > Math.max(intent.own.uncertain.length, 1)) return "delete";
    if (log.index < index) return "wait";
    return unexplained > 0 ? "yield" : "write";
  }

  /** Whether the single unexplained change may be the one that made the key this intent's value. @param {Intent} intent */
  mayHaveArrived(intent) {
    return explained(intent) === 0 && intent.changes === 1;
  }
}

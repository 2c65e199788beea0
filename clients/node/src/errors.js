// Which failures are final, and how the application learns of those that no caller waits for.

/** What a node answers that can't serve a request now, or doesn't know what has become of it. Other errors are the last word. */
const UNSERVED = /^(UNCERTAIN|EXECABORT|CLUSTERDOWN|LOADING|MASTERDOWN|READONLY|TRYAGAIN|MOVED|ASK)\b/;
/** Different warnings per cache in one period, at most; each is printed once in it. */
const MAX_WARNINGS = 10;
const WARNING_PERIOD_MS = 60_000;

/** A client for one node was redirected, and cannot follow. */
export class MisdirectedError extends Error {}

/** Whether trying again is of no use. @param {any} error */
export const isRefused = (error) => error instanceof MisdirectedError || (error?.name === "ReplyError" && !UNSERVED.test(error.message));

/** @param {any} error */
export const isForbidden = (error) => error?.name === "ReplyError" && error.message.startsWith("NOPERM");

/** The error, or a final one if it is a redirect for a client of one node. @param {any} error @param {object} client */
export function explain(error, client) {
  if ("nodes" in client || error?.name !== "ReplyError" || !error.message.startsWith("MOVED ")) return error;
  return new MisdirectedError("the server is a node of a cluster: give the near cache a Cluster client, not a Redis client", { cause: error });
}

/**
 * What a log may say of a failure. Keys can be session ids: the server puts them in quotes, and any other error may name them anywhere.
 * @param {any} error @returns {string}
 */
export function withoutKeys(error) {
  if (error instanceof MisdirectedError) return error.message;
  if (error?.name === "ReplyError") return error.message.replace(/'.*/s, "...");
  if (!(error instanceof Error)) return "an error";
  const { code } = /** @type {{ code?: unknown }} */ (error);
  return typeof code === "string" ? `${error.constructor.name} ${code}` : error.constructor.name;
}

/**
 * `what`: what did not work because of the error. `isOwn`: the error is a text of the cache, which names no key; so is one without `what`.
 * @typedef {(error: unknown, what?: string, isOwn?: boolean) => void} Report
 */

/** For a failure that no caller gets. An outage is no error. @param {Report} report @param {unknown} error @param {string} what @returns {undefined} */
export function reportRefusal(report, error, what) {
  if (isRefused(error) && !(error instanceof MisdirectedError)) report(error, what);
}

/**
 * Emits `error`. Without a listener that would end the process, so it becomes a process warning, which names no key.
 * @param {import("node:events").EventEmitter<any>} emitter @returns {Report}
 */
export function reporter(emitter) {
  const warned = new Set();
  let since = -Infinity;
  /** @param {string} message */
  const warn = (message) => {
    if (performance.now() - since > WARNING_PERIOD_MS) {
      warned.clear();
      since = performance.now();
    }
    if (warned.has(message) || warned.size === MAX_WARNINGS) return;
    warned.add(message);
    process.emitWarning(message, "NearCacheWarning");
  };
  return (cause, what, isOwn) => {
    const reason = cause instanceof Error ? cause.message : String(cause);
    const error = cause instanceof Error && !what ? cause : new Error(what ? `${what}: ${reason}` : reason, { cause });
    const safe = typeof cause === "string" && (!what || isOwn) ? cause : withoutKeys(cause);
    process.nextTick(() => (emitter.listenerCount("error") ? emitter.emit("error", error) : warn(what ? `${what}: ${safe}` : safe)));
  };
}

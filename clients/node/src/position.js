// Reads from a shard together with the position in its invalidation log, by ordinary commands.
import { tagOf } from "./keys.js";

export { tagOf };

/** @typedef {import("ioredis").Cluster | import("ioredis").Redis} Client */

/** The name under which the log of a slot's shard is read. @param {number} slot */
export const logName = (slot) => `__inval__:{${tagOf(slot)}}`;

/** The log index in an id. @param {string} id */
export const indexOf = (id) => Number(id.slice(0, id.indexOf("-")));

/** The id behind all changes of a log entry. @param {number} index */
export const idAfter = (index) => `${index}-18446744073709551615`;

/** Stands for the shard where a server of an earlier release doesn't name it. */
const UNNAMED = "4294967295:";

/** The history of what was read at a node that has no log of the shard. Nothing of it can be kept. */
export const NO_LOG = "";

const ABORTED = "EXECABORT Transaction discarded because of: ";

/** What the standalone port of a node without a replica answers until all nodes are upgraded. @param {any} error */
export const lacksLog = (error) => error?.name === "ReplyError" && error.message.startsWith("ERR This takes a replica of the shard");

/** Whether a history is known only by its lineage, which the client may have rounded. @param {string} history */
export const isInexact = (history) => history.startsWith(UNNAMED);

/**
 * Runs commands on keys of one slot as a transaction: the shard's leader answers them all, or it fails as the first that did.
 * @param {Client} client @param {(string | number | Buffer)[][]} commands @returns {Promise<any[]>}
 */
export async function transact(client, ...commands) {
  const replies = await client.multi(commands).exec().catch((/** @type {any} */ error) => {
    // The cause of a refusal at EXEC decides whether trying again is of any use.
    if (error.message?.startsWith(ABORTED)) error.message = error.message.slice(ABORTED.length);
    throw error.previousErrors?.[0] ?? error;
  });
  if (replies?.length !== commands.length) throw new Error("a transaction was answered in part");
  return replies.map(([error, reply], n) => {
    if (lacksLog(error) && commands[n][0] === "xinfo") return null;
    if (error) throw error;
    return reply;
  });
}

/**
 * The same, and where that is in the shard's log: what the commands read is at least as new as `index`. One of them must be one
 * that only the leader answers; it has everything that was acknowledged before.
 * @param {Client} client @param {number} slot @param {(string | number | Buffer)[][]} commands
 */
export async function readAt(client, slot, ...commands) {
  const [log, ...replies] = await transact(client, ["xinfo", "STREAM", logName(slot)], ...commands);
  return { ...describe(log), replies };
}

/**
 * What XINFO says of a log. Its `history` is `shard:lineage`; it has all changes after `floor` up to `index`.
 * @param {unknown} reply @returns {{ history: string, index: number, floor: number, slots?: string }}
 */
export function describe(reply) {
  if (reply === null) return { history: NO_LOG, index: 0, floor: 0 };
  const [position, last, floor] = [field(reply, "position"), field(reply, "last-generated-id"), field(reply, "max-deleted-entry-id")];
  const history = position ? position.slice(0, position.lastIndexOf(":")) : `${UNNAMED}${BigInt(field(reply, "lineage"))}`;
  return { history, index: indexOf(last), floor: indexOf(floor), slots: field(reply, "slots") };
}

/** From a reply of names and values, which ioredis gives as a list or as an object. @param {any} reply @param {string} name */
function field(reply, name) {
  if (!Array.isArray(reply)) return reply[name];
  for (let at = 0; at < reply.length; at += 2) if (reply[at] === name) return reply[at + 1];
}

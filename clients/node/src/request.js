// A request that can be cancelled, over a client that cannot cancel.
//
// ioredis keeps a command until it is answered: in an offline queue, for the next connection, or for another node. Each of these paths
// ends in the command's `toWritable`, so that is where a cancelled command is stopped. `sweep` then frees its memory.
// This file and routes.js hold all that the transport knows of the internals of ioredis 5.4 to 6.
import { hold } from "./gather.js";

/** @import { Socket } from "node:net" */
/** @import { Client } from "./position.js" */

/**
 * A command, or the commands of a transaction. `attempts` counts how often it was written to a socket and may have been executed.
 * @typedef {{ request: Request, attempts: number }} Unit
 */

/** Takes the place of a cancelled command, because the client counts on one reply for each. */
const PING = "*1\r\n$4\r\nping\r\n";
const UNIT = Symbol("unit");
const REQUEST = Symbol("request");

export class Request {
  /** Why it was cancelled. @type {Error | undefined} */
  reason;
  /** Where and when it was last written, and how much had been read there. @type {{ socket: Socket, at: number, bytesRead: number } | undefined} */
  written;
  /** @type {Unit[]} */
  #units = [];
  #cancelled;

  /** @param {{ once?: boolean, isRead?: boolean, isSuperseded?: () => boolean }} options @param {(reason: Error) => void} cancelled */
  constructor({ once = false, isRead = false, isSuperseded }, cancelled) {
    this.once = once;
    this.isRead = isRead;
    this.isSuperseded = isSuperseded;
    this.#cancelled = cancelled;
  }

  /** Whether it is certain that no node has executed any of it. */
  get isUnsent() {
    return this.#units.length > 0 && this.#units.every(({ attempts }) => attempts === 0);
  }

  /** @param {Error} reason */
  cancel(reason) {
    if (this.reason) return;
    this.reason = reason;
    this.#cancelled(reason);
  }

  addUnit() {
    const unit = { request: this, attempts: 0 };
    this.#units.push(unit);
    return unit;
  }
}

/** Makes views of a client whose commands and transactions belong to a request. @param {any} client @returns {(request: Request) => Client} */
export function viewsOf(client) {
  const shared = Object.assign(Object.create(client), {
    // An automatic pipeline would mix the commands of several requests.
    options: { ...client.options, enableAutoPipelining: false },
    /** @this {any} @param {any} command */
    sendCommand(command) {
      const request = this[REQUEST];
      return request.reason ? Promise.reject(request.reason) : client.sendCommand(adopt(command, request.addUnit()));
    },
    /** @this {any} @param {unknown[][]} commands */
    multi(commands) {
      if (this[REQUEST].reason) throw this[REQUEST].reason;
      const [unit, transaction] = [this[REQUEST].addUnit(), client.multi(commands)];
      for (const command of transaction._queue) adopt(command, unit);
      const { sendCommand } = transaction;
      transaction.sendCommand = (/** @type {any} */ command) => sendCommand.call(transaction, adopt(command, unit));
      return transaction;
    },
  });
  return (request) => {
    const view = Object.create(shared);
    view[REQUEST] = request;
    return view;
  };
}

/** @type {WeakMap<Client, ReturnType<typeof viewsOf>>} */
const viewsByClient = new WeakMap();

/** A view of a client whose commands end with their connection. @param {Client} client */
export function withoutResending(client) {
  const viewFor = viewsByClient.get(client) ?? viewsOf(client);
  viewsByClient.set(client, viewFor);
  return viewFor(new Request({ once: true }, () => {}));
}

/** Whether a command is a cache's, and not the application's. @param {any} command */
export const isOfRequest = (command) => UNIT in command;

/** @param {any} command @param {Unit} unit */
function adopt(command, unit) {
  command[UNIT] = unit;
  command.toWritable = toWritable;
  return command;
}

/** The commands of a transaction are written in one go, so either all are replaced or none. @this {any} @param {Socket} socket */
function toWritable(socket) {
  /** @type {Unit} */
  const unit = this[UNIT];
  const { request } = unit;
  if (request.once && unit.attempts) request.cancel(new Error("the connection broke before the cluster had answered"));
  if (request.isSuperseded?.()) request.cancel(new Error("a later write of the key has overtaken this one"));
  if (request.reason) {
    this.reject(request.reason);
    return PING;
  }
  if (!this.inTransaction && this.name !== "asking") {
    request.written = { socket, at: performance.now(), bytesRead: socket.bytesRead };
    hold(socket);
    unit.attempts++;
    if (unit.attempts === 1) noteRedirect(this, unit);
  }
  return Object.getPrototypeOf(this).toWritable.call(this, socket);
}

/** An attempt that a node turns away does not count. @param {any} command @param {Unit} unit */
function noteRedirect(command, unit) {
  const { reject } = command;
  command.reject = (/** @type {Error} */ error) => {
    command.reject = reject;
    if (/^(MOVED|ASK|TRYAGAIN|CLUSTERDOWN|LOADING|EXECABORT)\b/.test(error.message)) unit.attempts--;
    command.reject(error);
  };
}

/** The command whose reply comes next on a node's connection, and how much has been read there. @param {any} node */
export const progressOf = (node) => ({ owed: node?.commandQueue?.peekFront(), bytesRead: node?.stream?.bytesRead });

/** Whether a node still owes replies that nobody waits for. @param {any} node */
export const holdsCancelled = (node) => node.commandQueue.toArray().some((/** @type {any} */ { command }) => command[UNIT]?.request.reason);

/** Frees what a client still holds of cancelled requests. The application's commands keep their order. @param {any} client */
export function sweep(client) {
  let placeholder;
  for (const holder of "nodes" in client ? [client, ...client.nodes()] : [client]) {
    for (const queue of [holder.offlineQueue, holder.prevCommandQueue]) {
      for (let left = queue?.length ?? 0; left > 0; left--) {
        const item = queue.shift();
        const reason = item.command[UNIT]?.request.reason;
        if (reason) item.command.reject(reason);
        else queue.push(item);
      }
    }
    // Replies are matched by their order, so what was written keeps its place. A write's late reply still tells its outcome.
    for (const item of holder.commandQueue?.toArray() ?? []) {
      const request = item.command[UNIT]?.request;
      if (!request?.reason || !request.isRead) continue;
      item.command.reject(request.reason);
      placeholder ??= Object.assign(new item.command.constructor("ping", [], {}, () => {}), { [UNIT]: item.command[UNIT] });
      Object.assign(item, { command: placeholder, stream: undefined });
    }
  }
}

// Lets the requests of one call share their system calls, which are a third of what a read costs.
//
// No socket stays corked when the application's code goes on: its own commands would wait, and so would these while their timeouts run.

/** @import { Socket } from "node:net" */

/** So much leaves at once, for the node to work on while the rest is made. */
export const MAX_HELD_BYTES = 8 << 10;

/** @type {Set<Socket> | undefined} */
let held;

/** The requests that `send` makes before it returns leave together. @template T @param {() => T} send */
export function gather(send) {
  if (held) return send();
  const sockets = (held = new Set());
  try {
    return send();
  } finally {
    held = undefined;
    for (const socket of sockets) socket.uncork();
  }
}

/** A request is about to be written. @param {Socket} socket */
export function hold(socket) {
  if (!held) return;
  if (held.has(socket)) {
    if (socket.writableLength < MAX_HELD_BYTES) return;
    socket.uncork();
  }
  held.add(socket);
  socket.cork();
}

import { once } from "node:events";
import { connect, createServer } from "node:net";

/**
 * A way to a port, or to several in turn, that can fail. `lead(port)`: it goes there from now on; `cut()`: nowhere; `hush()`: what
 * is open says no more. `onRequest(bytes, far, near)` takes over passing the client's bytes to the server's socket, `far`.
 * With `keepsFar` that socket outlives the client's, until `close()`.
 */
export async function startLine(target, { onRequest, keepsFar = false } = {}) {
  const sockets = new Set();
  const kept = new Set();
  let isFrozen = false;
  let turn = 0;
  const server = createServer({ noDelay: true }, (near) => {
    if (!target) return near.destroy();
    sockets.add(near.on("error", () => {}));
    if (isFrozen) return;
    const ports = [target].flat();
    const far = connect({ port: ports[turn++ % ports.length], host: "127.0.0.1", noDelay: true });
    (keepsFar ? kept : sockets).add(far);
    far.on("error", () => {}).on("close", () => near.destroy()).pipe(near);
    near.on("close", () => (keepsFar ? far.resume() : far.destroy()));
    if (onRequest) near.on("data", (bytes) => onRequest(bytes, far, near));
    else near.pipe(far);
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  const lead = (port) => {
    target = port;
    isFrozen = false;
    for (const socket of sockets) socket.destroy();
    sockets.clear();
  };
  const cut = () => lead(undefined);
  const hush = () => sockets.forEach((socket) => socket.unpipe());
  /** New connections say nothing either. */
  const freeze = () => {
    isFrozen = true;
    hush();
  };
  const close = () => {
    cut();
    for (const far of kept) far.destroy();
  };
  return { port: server.address().port, freeze, lead, cut, hush, close };
}

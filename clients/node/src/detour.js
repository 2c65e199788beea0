// A way around a plain client's one connection while cancelled requests block it.
//
// A standalone port holds each request for a shard without a leader for seconds, and answers in order. So what was sent before the
// shard was known to be down can keep all other shards waiting for minutes. The connection may be the application's, with a WATCH or a
// blocking command on it, so it is not reset: requests take a spare one until it is free again.
import { selectedBy } from "./database.js";
import { holdsCancelled, viewsOf } from "./request.js";
import { IMPATIENT } from "./routes.js";

/** @import { Client } from "./position.js" */

/** So often it is checked whether the spare is still needed. */
const CHECK_MS = 1_000;
const SPARE_OPTIONS = { ...IMPATIENT, lazyConnect: false };

export class Detour {
  /** The client that requests take now. @type {{ client: Client, viewFor: ReturnType<typeof viewsOf> }} */
  current;
  #usual;
  #isIdle;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;
  /** The spare would stay in the database that the client has left. */
  #onSelect = () => this.end();

  /** @param {Client} client @param {() => boolean} isIdle Whether no caller waits for a reply. */
  constructor(client, isIdle) {
    this.current = this.#usual = { client, viewFor: viewsOf(client) };
    this.#isIdle = isIdle;
  }

  /** Opens a spare connection if the current one is blocked. */
  takeIfBlocked() {
    const [{ client }, usual] = [this.current, this.#usual.client];
    if ("nodes" in usual || client.status !== "ready" || !holdsCancelled(client)) return;
    this.end();
    const spare = usual.duplicate({ ...SPARE_OPTIONS, db: selectedBy(usual) }).on("error", () => {});
    usual.on("select", this.#onSelect);
    this.current = { client: spare, viewFor: viewsOf(spare) };
    this.#timer = setInterval(() => {
      const isFree = usual.status === "ready" && !holdsCancelled(usual);
      if ((isFree && this.#isIdle()) || usual.status === "end" || spare.status === "end") this.end();
    }, CHECK_MS).unref();
  }

  end() {
    clearInterval(this.#timer);
    this.#usual.client.off("select", this.#onSelect);
    if (this.current !== this.#usual) this.current.client.disconnect();
    this.current = this.#usual;
  }
}

// Shows the commands that the application gives its ioredis client, before they enter a connection. This rests on the internals of
// ioredis 5.4 to 6.
import { idOf } from "./keys.js";
import { isOfRequest } from "./request.js";

/** What ioredis sends to set a connection up. Everything else waits for these. */
const SETUP = new Set(["hello", "auth", "select", "client", "info", "readonly", "cluster", "himport"]);
const OF_ALL_KEYS = new Set(["flushall", "flushdb", "swapdb", "select", "keys", "scan", "dbsize", "randomkey"]);
/** Outside a pipeline these wait for all writes, or a further request of one would enter the application's transaction. */
const OF_TRANSACTIONS = new Set(["multi", "exec", "discard"]);
/** Commands that change no string. Taking another one for a write costs a miss. */
const READS = new Set([
  ...["get", "mget", "getrange", "strlen", "exists", "type", "ttl", "pttl", "expiretime", "pexpiretime", "touch", "object", "memory", "dump"],
  ...["version", "select", "watch", "keys", "scan", "dbsize", "randomkey", "publish", "spublish", "eval_ro", "evalsha_ro", ...OF_TRANSACTIONS],
]);
const SETS = new Set(["set", "setex", "psetex", "mset"]);
const OF_TTLS = new Set(["expire", "pexpire", "expireat", "pexpireat", "persist", "getex"]);
const REMOVALS = new Set(["del", "unlink"]);
/** Marks a command that has its place in the order. It passes `sendCommand` again after a reconnect or a redirect. */
const SEEN = Symbol("seen");

export class ClientCommand {
  /** @param {any} command @param {boolean} isPipelined @param {() => void} send */
  constructor(command, isPipelined, send) {
    const keys = command.getKeys();
    const name = command.name.toLowerCase();
    this.send = send;
    /** @type {Promise<unknown>} */
    this.reply = command.promise;
    this.mayWrite = !READS.has(name);
    this.isRemoval = REMOVALS.has(name);
    this.isSelect = name === "select";
    this.keepsValue = OF_TTLS.has(name);
    this.isOfAllKeys = OF_ALL_KEYS.has(name) || (!isPipelined && OF_TRANSACTIONS.has(name));
    /** ioredis finds no key in a command that it doesn't know, so the first argument counts as one. @type {string[]} */
    this.keys = (keys.length ? keys : command.args.slice(0, 1)).map((/** @type {unknown} */ key) => idOf(Buffer.isBuffer(key) ? key : String(key)));
    if (SETS.has(name) || this.isRemoval) this.replaced = () => this.reply.then((reply) => (this.isRemoval ? Number(reply) >= 0 : String(reply) === "OK"), () => false);
  }
}

export class ClientCommands {
  /** When the commands that are handed over now were called, if they have waited for the slot map. @type {number | undefined} */
  parkedAt;
  #client;
  #take;
  /** The pipeline whose commands are arriving. @type {{ stream: object, commands: ClientCommand[] } | undefined} */
  #pipeline;
  /** The socket of which the client has last said that it is ready. @type {object | undefined} */
  #announced;

  /**
   * @param {any} client
   * @param {(commands: ClientCommand[]) => void} take Gets a command or a whole pipeline, and must send all of it in one go.
   */
  constructor(client, take) {
    this.#client = client;
    this.#take = take;
    for (const queue of [client.offlineQueue, client.commandQueue, client.prevCommandQueue]) {
      for (const { command } of queue?.toArray() ?? []) command[SEEN] = true;
    }
    if (client.status === "ready") this.#announced = client.stream;
    client.prependListener("ready", () => (this.#announced = client.stream));
    if (client.delayUntilReady) this.#dateParked();
    const { sendCommand } = client;
    client.sendCommand = (/** @type {any} */ command, /** @type {object | undefined} */ stream, /** @type {unknown} */ node) => {
      if (this.#pipeline?.stream !== stream) this.endPipeline();
      const isShown = this.#isNew(command, stream);
      command[SEEN] = true;
      if (!isShown) return sendCommand.call(client, command, stream, node);
      this.#collect(new ClientCommand(command, Boolean(stream), () => sendCommand.call(client, command, stream, node)), stream);
      return command.promise;
    };
  }

  /** Hands over all commands that have been called, also those that automatic pipelines keep for a later tick. */
  flush() {
    const automatic = this.#client._autoPipelines;
    if (automatic?.size) {
      const pipelines = [...automatic.values()];
      automatic.clear();
      for (const pipeline of pipelines) execute(pipeline);
    }
    this.endPipeline();
  }

  /** A Cluster client parks pipelines as callbacks until it has a slot map. */
  #dateParked() {
    const client = this.#client;
    const { delayUntilReady } = client;
    /** @param {(error?: Error) => void} resume */
    const dated = (resume) => {
      const parkedAt = performance.now();
      return (/** @type {Error | undefined} */ error) => {
        this.flush();
        this.parkedAt = parkedAt;
        try {
          resume(error);
          this.flush();
        } finally {
          this.parkedAt = undefined;
        }
      };
    };
    client._readyDelayedCallbacks = client._readyDelayedCallbacks?.map(dated);
    client.delayUntilReady = (/** @type {() => void} */ resume) => delayUntilReady.call(client, dated(resume));
  }

  /** @param {any} command @param {object | undefined} stream */
  #isNew(command, stream) {
    if (command[SEEN] || isOfRequest(command)) return false;
    // ioredis adds ASKING to a pipeline that it sends again.
    if (stream) return !(command.ignore && command.name === "asking");
    // Before it announces a connection, ioredis selects the database of each command that it has kept for it.
    if (command.name === "select" && this.#client.stream !== this.#announced) return false;
    return this.#client.status === "ready" || !SETUP.has(command.name);
  }

  /** Nothing marks a pipeline's last command, but all come in one tick. @param {ClientCommand} command @param {object | undefined} stream */
  #collect(command, stream) {
    if (!stream) return this.#take([command]);
    if (!this.#pipeline) queueMicrotask(() => this.endPipeline());
    this.#pipeline ??= { stream, commands: [] };
    this.#pipeline.commands.push(command);
  }

  /** Hands over the pipeline that was called last. */
  endPipeline() {
    const pipeline = this.#pipeline;
    if (!pipeline) return;
    this.#pipeline = undefined;
    this.#take(pipeline.commands);
  }
}

/** Sends an automatic pipeline, and answers its callers. @param {any} pipeline */
function execute(pipeline) {
  const [symbol] = Object.getOwnPropertySymbols(pipeline).filter(({ description }) => description === "callbacks");
  pipeline.exec((/** @type {Error | null} */ error, /** @type {unknown[][]} */ outcomes) => {
    for (const [n, answer] of pipeline[symbol].entries()) process.nextTick(answer, ...(error ? [error] : outcomes[n]));
  });
}

// Tells a store's calls that come from Keyv from those that the application makes on the store itself.
//
// Keyv gives its store no reference to itself, calls the same object as the application, and passes nothing that the application could
// not pass too. Only the call stack differs. A frame is Keyv's if it has the script and the receiver's class of the frames that attached
// the store. Both are learned then, so they hold for a subclass of Keyv and in a minified bundle.
import { runInNewContext } from "node:vm";

/** Room for the store's own frames, a subclass, a spy and Keyv 6's bridge. */
const MAX_FRAMES = 20;
/** The methods by which Keyv runs the application's hooks and listeners. What these call is a direct call. */
const DISPATCHERS = new Set(["trigger", "hook", "emit"]);
/** Keyv 6 calls these methods of its bridge from closures, which have no receiver. */
const LIST_METHODS = new Set(["hasMany", "setMany", "deleteMany"]);

/** @type {ErrorConstructor | undefined} */
let Tracer;

/** The `Error` of a separate context leaves the application's settings for stack traces alone. @returns {ErrorConstructor} */
function newTracer() {
  const prepareStackTrace = (/** @type {Error} */ _, /** @type {NodeJS.CallSite[]} */ frames) => frames;
  return Object.assign(runInNewContext("Error"), { stackTraceLimit: MAX_FRAMES, prepareStackTrace });
}

/** The running functions, innermost first, followed by the async functions that await them. @returns {NodeJS.CallSite[]} */
function callStack() {
  Tracer ??= newTracer();
  const { stack } = new Tracer();
  return Array.isArray(stack) ? stack : [];
}

/** The frame that reads the innermost running getter. */
function readerOfGetter() {
  const frames = callStack();
  return frames.find((_, at) => frames[at - 1]?.getFunctionName()?.startsWith("get "));
}

export class Callers {
  /** @type {Set<string | null>} */
  #scripts = new Set();
  /** Empty if only a constructor has read the store's getters. Then the script decides alone. @type {Set<string>} */
  #classes = new Set();
  #awaitsClass = false;

  /** Call it from a getter of the store that Keyv is reading. */
  learn() {
    const frame = readerOfGetter();
    if (!frame) return;
    this.#scripts.add(frame.getScriptNameOrSourceURL());
    this.#noteClass(frame);
  }

  /** Call it from a getter that Keyv may read next, because a constructor's frame does not show the class of its receiver. */
  learnClass() {
    const frame = this.#awaitsClass ? readerOfGetter() : undefined;
    if (frame && this.#scripts.has(frame.getScriptNameOrSourceURL())) this.#noteClass(frame);
  }

  /**
   * The method of Keyv that the running call comes from; none for a direct call. This takes microseconds, too long for a hit.
   * @param {boolean} hasBridge Whether Keyv calls the store through an adapter of its own, as Keyv 6 does.
   */
  keyvMethod(hasBridge) {
    let listMethods = 0;
    let bridged = "";
    for (const frame of callStack()) {
      const name = frame.getFunctionName() ?? "";
      if (DISPATCHERS.has(name)) return undefined;
      const isInScript = this.#scripts.has(frame.getScriptNameOrSourceURL());
      if (isInScript && this.#isKeyv(frame.getTypeName())) return name;
      if (isInScript && bridged && !name) return bridged;
      // The first of these frames is the store's own, which in a bundle has Keyv's script too.
      const isBridge = LIST_METHODS.has(name) && ++listMethods > 1 && hasBridge && isInScript;
      bridged = isBridge ? name : "";
    }
    return undefined;
  }

  /** @param {NodeJS.CallSite} frame */
  #noteClass(frame) {
    const name = frame.getTypeName();
    if (name) this.#classes.add(name);
    this.#awaitsClass = !name;
  }

  /** A proxy hides the class of its target. @param {string | null} name */
  #isKeyv(name) {
    return name !== null && (this.#classes.size === 0 || this.#classes.has(name) || name === "Proxy");
  }
}

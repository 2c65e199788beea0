import type { EventEmitter } from "node:events";
import type { NearCache } from "./index.js";

export interface KeyvSlotcastOptions {
  /** The start of every key that the store uses in the cluster ("keyv"). */
  name?: string;
}

/** A storage adapter for Keyv 5 and 6: `new Keyv({ store: new KeyvSlotcast(cache) })`. Give each Keyv its own; they may share the cache. */
export class KeyvSlotcast extends EventEmitter {
  /** The cache needs the default codec. It stays yours: Keyv's `disconnect` does not close it. */
  constructor(cache: NearCache, options?: KeyvSlotcastOptions);

  /** Keyv sets this. */
  namespace: string | undefined;
  opts: any;

  get(key: string): Promise<any>;
  /** `ttl` is in milliseconds. Without one, the value lives for up to a year. False: in an outage, the key is removed instead. */
  set(key: string, value: unknown, ttl?: number): Promise<boolean>;
  /** Returns whether the key existed; true if an outage hides that. */
  delete(key: string): Promise<boolean>;
  /** Invalidates the namespace in all processes, with one write. Rejects if that write is deferred. */
  clear(): Promise<void>;
  has(key: string): Promise<boolean>;
  getMany(keys: string[]): Promise<any[]>;
  /** Returns a boolean for each entry, which Keyv 5 passes on but declares as `void`. */
  setMany(entries: { key: string; value: unknown; ttl?: number }[]): Promise<any>;
  /** Returns whether all keys existed. Keyv 6 gets a boolean for each key instead. */
  deleteMany(keys: string[]): Promise<boolean>;
  hasMany(keys: string[]): Promise<boolean[]>;
  /** Resolves when the store's earlier writes have ended, and closes nothing. It is always there; a mock need not have it. */
  disconnect?(): Promise<void>;
  /** The namespace's keys and values, by `SCAN`. It is always there; a mock need not have it. */
  iterator?(): AsyncGenerator<[key: string, value: any], void>;
}

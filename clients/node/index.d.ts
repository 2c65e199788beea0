import type { EventEmitter } from "node:events";
import type { Cluster, Redis } from "ioredis";

/** Two keys are the same if their bytes are; text counts as UTF-8. */
export type Key = string | Uint8Array;

export interface Options {
  /** What `INVALIDATIONS CACHES` calls this cache (`host:pid`). */
  name?: string;
  /** Values kept in this process, at most (10,000; 0: none, and no changes are followed). What was not used lately goes. */
  maxEntries?: number;
  /** Their size, at most, by the length of their encoded texts (64 MiB). */
  maxBytes?: number;
  /**
   * Only keys that begin with one of these are kept and heard of; others are read from the cluster. Up to 64, each behind the client's
   * `keyPrefix` (none: all keys, or those of the adapters while nothing else is used).
   */
  prefixes?: readonly Key[];
  /** How long values are served without news from the cluster (2,000). They are kept for when it is back. */
  maxStalenessMs?: number;
  /** How long a value lives in the cluster, unless a call says otherwise (300,000). */
  ttlMs?: number;
  /** How long it is remembered that a loader found nothing (30,000). */
  absentTtlMs?: number;
  /** For so long after its time a value is served if the cluster or a loader fails, unless it was deleted or overwritten (0: never). */
  staleForMs?: number;
  /** Who has such a value waits for the cluster so long (100). */
  softTimeoutMs?: number;
  /** Who has none waits so long (5,000). */
  hardTimeoutMs?: number;
  /** Who has such a value waits for a loader so long, and then gets that value. The load goes on (no limit). */
  loadSoftTimeoutMs?: number;
  /** Who has none waits so long. The load goes on for up to a minute, and is kept (unset: a loader fails after `leaseMs`). */
  loadHardTimeoutMs?: number;
  /** After this fraction of a value's time, the next read with a loader has it loaded anew in the background (1: never). */
  refreshAt?: number;
  /** How long a loader may take, while other processes wait for what it brings (5,000). */
  leaseMs?: number;
  /** Writes remembered while the cluster is away, of a key the last one (10,000; 0: such writes fail). */
  maxIntents?: number;
  /**
   * Of writes that cross, the one made last by the cluster's clock is kept (false: the key is removed). All writers of a key need it,
   * and their user must be allowed to run scripts.
   */
  newestWins?: boolean;
  /** A miss returns the loader's value as the codec decodes it, as a hit does: with JSON a `Date` is text both times (false). */
  decodeLoaded?: boolean;
  /** How values are written in the cluster (JSON). */
  codec?: { encode(value: any): string; decode(text: string): any };
  /** Where `changed` and `dropped` go on from after a restart: what {@link NearCache.positions} gave, or a store that the cache keeps up. */
  positions?: readonly string[] | PositionStore;
  /** There are no positions: build from the source. It is awaited before the cache serves, and may use the cache itself. */
  onFirstSync?: StartHook;
  /** The same if there are some, but the changes since are no longer known. */
  onColdStart?: StartHook;
}

/** `slots`: those of which nothing is known. Keys that change while it runs are reported after it. */
export type StartHook = (start: { slots: [first: number, last: number][] }) => unknown;

/** Keeps positions, each `shard:lineage:index`. They are saved once a second and at `close`, after the listeners have been called. */
export interface PositionStore {
  load(): Iterable<string> | Promise<Iterable<string>>;
  save(positions: string[]): unknown;
}

/** A file with one position a line, which is replaced atomically. */
export class PositionFile implements PositionStore {
  constructor(path: string);
  load(): Promise<string[]>;
  save(positions: string[]): Promise<void>;
}

export interface Lifetime {
  /** A fraction is rounded up. */
  ttlMs?: number;
}

/** Options for one read. */
export type Policy = Lifetime & Pick<Options, "staleForMs" | "loadSoftTimeoutMs" | "loadHardTimeoutMs" | "refreshAt">;

/** Brings a value from where it is at home. `null` and `undefined`: there is none. */
export type Loader<T, K = string> = (key: K) => Promise<T | null | undefined>;

export interface Read<T> {
  /** `undefined`: there is no such key. `null`: a loader found nothing. */
  value: T | null | undefined;
  /** Where it came from: this process, the cluster, the loader; or `stale`: they failed, and this is what was known last. */
  source: "near" | "cluster" | "loader" | "stale";
}

/**
 * Whether a write is in the cluster. `later`: it doesn't answer, and is written to when it does. If others have changed the key by then,
 * or nobody can tell, the key is removed, so that it is loaded anew. Until then this process reads what it has written.
 */
export type Sent = "now" | "later";

export interface Stats {
  /** Reads by source. */
  near: number;
  cluster: number;
  loader: number;
  stale: number;
  /** Changed keys that the cluster has told of. */
  changes: number;
  /** How often whole slots had to be dropped. */
  flushes: number;
  /** Writes that wait for the cluster. */
  waiting: number;
  /** What has become of others that had to: written; the key had changed; too old, refused, or there was no room. */
  recovered: number;
  overtaken: number;
  dropped: number;
  /** Values here now. */
  entries: number;
}

/**
 * What happens, for `cache.on(name, listener)`. Of changes those are told that concern shards this process has used; with
 * `positions` or a start-up hook, all. When a listener is called the cache has taken it in.
 */
export interface Events {
  /** A key has changed, or was removed: any, also those that caches use beside values (`…:lease:…`). `bytes`: a Buffer, if it is no UTF-8. */
  changed: [key: string, bytes?: any];
  /** Any key in these slots may have changed: from a first to a last one each. So it is also told when a shard begins to be listened to. */
  dropped: [slots: [first: number, last: number][]];
  /** A shard doesn't answer, and is asked by one read at a time; or it answers again. `slot`: one of its slots, if that is known. */
  breaker: [slot: number | undefined, isOpen: boolean];
  /** A loader of this process has ended. `error`: why it has failed, also if its callers got a stale value instead. */
  loaded: [key: string, error: unknown];
  /** What has become of a write that had to wait: see {@link Stats}. */
  ended: [key: string, how: "recovered" | "overtaken" | "dropped"];
  /** Something cannot work, and no caller gets the error. Without a listener it is a process warning, and never ends the process. */
  error: [error: Error];
}

/** Writes and removals that leave together, of each key the last; up to 10,000 keys. They are not one transaction. */
export interface Batch {
  set(key: Key, value: any, lifetime?: Lifetime): Batch;

  delete(key: Key): Batch;

  /** What the batch holds of the key, or else what the cache has. */
  get<T = any>(key: Key): Promise<T | null | undefined>;

  /** Sends all, and ends the batch. `later`: some were deferred. If some are refused it fails, after the others were sent. */
  commit(): Promise<Sent>;

  /** Removes all its keys instead, because nobody knows what the source has done, and ends the batch. */
  abort(): Promise<Sent>;
}

/**
 * Brings values to the source, `null` for keys that were removed; all of them, or it fails and is given them again. It has 10 s; when
 * `signal` is aborted it must have no effect any more, or the source may end with an old value.
 */
export type Store<T, K extends Key = string> = (portion: Map<K, T | null>, signal: AbortSignal) => Promise<unknown>;

/**
 * Keys whose values the cluster has at once, and the source later. What waits lies in the cluster: no process that dies loses it, and
 * it is never evicted. With `Key` for `K`, keys may be bytes; a store gets those that are valid UTF-8 as text.
 */
export interface WriteBehind<T, K extends Key = string> {
  /**
   * Fails if the cluster doesn't answer; then it may have the value. With the code `FULL` too much waits, and nothing was done.
   * The value lives in the cluster for five minutes at least.
   */
  set(key: K, value: T | null, lifetime?: Lifetime): Promise<void>;

  /** The same, for a key that the source is to remove. */
  delete(key: K): Promise<void>;

  /** Like {@link NearCache.getOrLoad}; what still waits for the source isn't loaded from there. */
  getOrLoad(key: K, load: Loader<T, K>, lifetime?: Lifetime): Promise<T | null | undefined>;

  /** The key's name in the cluster, without the client's `keyPrefix`. */
  key(key: K): K extends string ? string : Key | K; // `any` if `K` is

  /**
   * Has `store` bring what waits to the source, until the cache is closed. Run it in one process or in several. What fails is tried
   * again, in smaller portions, so that a value which the source doesn't want is in nobody's way. Fails if the client's user may
   * not run scripts or read the queues. Other failures, such as what `store` throws, are `error` events of the cache.
   */
  run(store: Store<T, K>): Promise<void>;
}

/**
 * Below, read `K["key"]` as `Key` and `D["this"]` as `never`, and never pass those type arguments yourself.
 *
 * Those methods were released with `string` keys and then with `Key`, and programs derive types from both: by `Parameters`, in a mock,
 * as a callback. Only `any` suits them all. TypeScript derives from the constraint of `K` in the last overload, but checks a call
 * against its default, so a wrong key is still an error.
 */
type Derived = { key: any; this: any };
type Called = { key: Key; this: never };

/** A loader that may declare a narrower key, as a method may. */
type AnyLoader<T, K> = { load(key: K): ReturnType<Loader<T>> }["load"];

// No call matches these overloads. They type the keys of a mock that has no annotations, which gets the union of all overloads,
// provided that their type parameters are the same.
export interface Scope {
  key<K extends Derived = Called>(this: K["this"], key: any): Promise<any>;
  tagged<K extends Derived = Called>(this: K["this"], key: any, tags: any[]): Promise<any>;
  removeByTag<K extends Derived = Called>(this: K["this"], tag: any): Promise<Sent>;
}
export interface NearCache {
  getOrLoad<T = any, K extends Derived = Called>(this: K["this"], key: any, load: Loader<T>, policy?: Policy): Promise<T | null | undefined>;
  read<T = any, K extends Derived = Called>(this: K["this"], key: any, load?: Loader<T>, policy?: Policy): Promise<Read<T>>;
  set<K extends Derived = Called>(this: K["this"], key: any, value: any, lifetime?: Lifetime): Promise<Sent>;
  delete<K extends Derived = Called>(this: K["this"], key: any): Promise<Sent>;
  writeThrough<K extends Derived = Called>(this: K["this"], key: any, value: any, store: () => Promise<unknown>, lifetime?: Lifetime): Promise<Sent>;
  scope<K extends Derived = Called>(this: K["this"], name: any): Scope;
}

/** Keys that can be dropped together, by one write. Ask for a key's name each time that it is used. */
export interface Scope {
  /** A key's present name. */
  key<K extends Derived = Called>(key: string): Promise<string>;
  key<K extends Derived = Called>(key: K["key"]): Promise<K["key"]>;

  /** The same, of a key that also goes with each of these tags. All who use the key must name the same, in any order. */
  tagged<K extends Derived = Called>(key: string, tags: K["key"][]): Promise<string>;
  tagged<K extends Derived = Called>(key: K["key"], tags: K["key"][]): Promise<K["key"]>;

  removeByTag<K extends Derived = Called>(tag: K["key"]): Promise<Sent>;

  /** Drops all there is in it. */
  clear(): Promise<Sent>;
}

/**
 * Keeps values in this process and drops exactly what has changed in the cluster, whoever changed it.
 * Values are shared by all who read them: don't change them.
 */
export class NearCache extends EventEmitter<Events> {
  /** The client stays yours; the cache opens connections of its own beside it. It is in the client's database, and its `keyPrefix` is put before all keys. */
  constructor(client: Cluster | Redis, options?: Options);

  /** Resolves when the start-up hook has ended and the changes since the positions were reported. Reads wait for that by themselves. */
  ready(): Promise<void>;

  get<T = any, K extends Derived = Called>(key: K["key"]): Promise<T | null | undefined>;

  /** The values in the order of the keys. What is missing here is fetched from all nodes in parallel. */
  getMany<T = any>(keys: Iterable<Key>): Promise<(T | null | undefined)[]>;

  /** The value, or else what `load` brings, which is then kept in the cluster. One load at a time for a key, in all processes. */
  getOrLoad<T = any, K extends Derived = Called>(key: string, load: Loader<T>, policy?: Policy): Promise<T | null | undefined>;
  getOrLoad<T = any, K extends Derived = Called>(key: K["key"], load: AnyLoader<T, K["key"]>, policy?: Policy): Promise<T | null | undefined>;

  /** Like the two above, and says where the value came from. */
  read<T = any, K extends Derived = Called>(key: string, load?: Loader<T>, policy?: Policy): Promise<Read<T>>;
  read<T = any, K extends Derived = Called>(key: K["key"], load?: AnyLoader<T, K["key"]>, policy?: Policy): Promise<Read<T>>;

  set<K extends Derived = Called>(key: K["key"], value: any, lifetime?: Lifetime): Promise<Sent>;

  /** Writes to all nodes in parallel, and ends like {@link Batch.commit}. */
  setMany(entries: Iterable<readonly [key: Key, value: any]>, lifetime?: Lifetime): Promise<Sent>;

  /** Gives `request` a batch, and commits it when the request has ended; if that fails, it aborts it. */
  batch<R>(request: (batch: Batch) => R): Promise<Awaited<R>>;
  /** A batch to commit yourself. */
  batch(): Batch;

  /** Also ends loads that are under way: what they bring isn't kept. */
  delete<K extends Derived = Called>(key: K["key"]): Promise<Sent>;

  /**
   * Has `store` bring the value to the source, then keeps it. If others change the key meanwhile, or `store` fails, the key is removed and
   * loaded anew: of two writers only the source knows who was the last.
   */
  writeThrough<K extends Derived = Called>(key: K["key"], value: any, store: () => Promise<unknown>, lifetime?: Lifetime): Promise<Sent>;

  /** Keys of their own that the source gets later. The name is part of theirs. */
  writeBehind<T = any, K extends Key = string, D extends Derived = Called>(name: string): WriteBehind<T, K | D["this"]>;

  /** Keys that can be dropped together. The name is a key of its own, and holds a token. The names are those of the cache for Rust. */
  scope<K extends Derived = Called>(name: K["key"]): Scope;

  /** How far the listeners have been told, as `shard:lineage:index`; none before the cache is ready. */
  positions(): string[];

  stats(): Stats;

  /**
   * Finishes the writes that were accepted, saves the positions, and ends the cache's own connections and its workers. A deferred write
   * that cannot be finished is reported by `ended` and `error`.
   *
   * Returns a `Promise<void>` that never rejects. It is typed `any` so that subclasses and mocks that return nothing compile.
   */
  close(): any;

  /** Saves the positions in their store now. `close` does that too. A failure is an `error` event. */
  savePositions(): Promise<void>;
}

// Without this, a declaration file exports its private types too.
export {};

import type { EventEmitter } from "node:events";
import type { Cluster, Redis } from "ioredis";

export interface Options {
  /** Values kept in this process, at most (10,000). What was not used lately goes. */
  maxEntries?: number;
  /** Their size, at most, by the length of their encoded texts (64 MiB). */
  maxBytes?: number;
  /** How long values are served without news from the cluster (2,000). They are kept for when it is back. */
  maxStalenessMs?: number;
  /** How long a value lives in the cluster, unless a call says otherwise (300,000). */
  ttlMs?: number;
  /** How long it is remembered that a loader found nothing (30,000). */
  absentTtlMs?: number;
  /** For so long after its time the last value known here is served if the cluster or a loader fails (0: never). */
  staleForMs?: number;
  /** Who has such a value waits for the cluster so long (100). */
  softTimeoutMs?: number;
  /** Who has none waits so long (5,000). */
  hardTimeoutMs?: number;
  /** How long a loader may take, while other processes wait for what it brings (5,000). */
  leaseMs?: number;
  /** Writes remembered while the cluster is away, of a key the last one (10,000; 0: such writes fail). */
  maxIntents?: number;
  /** How values are written in the cluster (JSON). */
  codec?: { encode(value: any): string; decode(text: string): any };
}

export interface Lifetime {
  ttlMs?: number;
}

/** Brings a value from where it is at home. `null` and `undefined`: there is none. */
export type Loader<T> = (key: string) => Promise<T | null | undefined>;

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
 * What happens, for `cache.on(name, listener)`. Of changes those are told that concern shards this process has read from. When a
 * listener is called the cache has taken it in.
 */
export interface Events {
  /** A key has changed, or was removed: any, also those that caches use beside values (`{…}:lease:…`). */
  changed: [key: string];
  /** Any key in these slots may have changed: from a first to a last one each. So it is also told when a shard begins to be listened to. */
  dropped: [slots: [first: number, last: number][]];
  /** A shard doesn't answer, and is asked by one read at a time; or it answers again. `slot`: one of its slots, if that is known. */
  breaker: [slot: number | undefined, isOpen: boolean];
  /** A loader of this process has ended. `error`: why it has failed, also if its callers got a stale value instead. */
  loaded: [key: string, error: unknown];
  /** What has become of a write that had to wait: see {@link Stats}. */
  ended: [key: string, how: "recovered" | "overtaken" | "dropped"];
}

/**
 * Brings values to the source, `null` for keys that were removed; all of them, or it fails and is given them again. It has 10 s; when
 * `signal` is aborted it must have no effect any more, or the source may end with an old value.
 */
export type Store<T> = (portion: Map<string, T | null>, signal: AbortSignal) => Promise<unknown>;

/** Keys whose values the cluster has at once, and the source later. What waits lies in the cluster: no process that dies loses it. */
export interface WriteBehind<T> {
  /**
   * Fails if the cluster doesn't answer; then it may have the value. With the code `FULL` too much waits, and nothing was done.
   * The value lives in the cluster for five minutes at least.
   */
  set(key: string, value: T | null, lifetime?: Lifetime): Promise<void>;

  /** The same, for a key that the source is to remove. */
  delete(key: string): Promise<void>;

  /** Like {@link NearCache.getOrLoad}; what still waits for the source isn't loaded from there. */
  getOrLoad(key: string, load: Loader<T>, lifetime?: Lifetime): Promise<T | null | undefined>;

  /** The key's name in the cluster. */
  key(key: string): string;

  /**
   * Has `store` bring what waits to the source, until the cache is closed. Run it in one process or in several. What fails is tried
   * again, in smaller portions, so that a value which the source doesn't want is in nobody's way. Fails if the client's user may
   * not run scripts or read the queues.
   */
  run(store: Store<T>): Promise<void>;
}

/** Keys that can be dropped together, by one write. Ask for a key's name each time that it is used. */
export interface Scope {
  /** A key's present name. */
  key(key: string): Promise<string>;

  /** The same, of a key that also goes with each of these tags. All who use the key must name the same, in any order. */
  tagged(key: string, tags: string[]): Promise<string>;

  removeByTag(tag: string): Promise<Sent>;

  /** Drops all there is in it. */
  clear(): Promise<Sent>;
}

/**
 * Keeps values in this process and drops exactly what has changed in the cluster, whoever changed it.
 * Values are shared by all who read them: don't change them.
 */
export class NearCache extends EventEmitter<Events> {
  /** The client stays yours; the cache opens connections of its own beside it. */
  constructor(client: Cluster | Redis, options?: Options);

  get<T = any>(key: string): Promise<T | null | undefined>;

  /** The value, or else what `load` brings, which is then kept in the cluster. One load at a time for a key, in all processes. */
  getOrLoad<T = any>(key: string, load: Loader<T>, lifetime?: Lifetime): Promise<T | null | undefined>;

  /** Like the two above, and says where the value came from. */
  read<T = any>(key: string, load?: Loader<T>, lifetime?: Lifetime): Promise<Read<T>>;

  set(key: string, value: any, lifetime?: Lifetime): Promise<Sent>;

  /** Also ends loads that are under way: what they bring isn't kept. */
  delete(key: string): Promise<Sent>;

  /**
   * Has `store` bring the value to the source, then keeps it. If others change the key meanwhile, or `store` fails, the key is removed and
   * loaded anew: of two writers only the source knows who was the last.
   */
  writeThrough(key: string, value: any, store: () => Promise<unknown>, lifetime?: Lifetime): Promise<Sent>;

  /** Keys of their own that the source gets later. The name is part of theirs. */
  writeBehind<T = any>(name: string): WriteBehind<T>;

  /** Keys that can be dropped together. The name is a key of its own, and holds a string: the codec must be able to write one. */
  scope(name: string): Scope;

  stats(): Stats;

  /** Ends the cache's own connections, and workers behind what they are storing. What waits to be written here is lost. */
  close(): void;
}

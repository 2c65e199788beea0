// index.d.ts as last released, without its comments. Replace it at a release only.
import type { EventEmitter } from "node:events";
import type { Cluster, Redis } from "ioredis";

export type Key = string | Uint8Array;

export interface Options {
  name?: string;
  maxEntries?: number;
  maxBytes?: number;
  maxStalenessMs?: number;
  ttlMs?: number;
  absentTtlMs?: number;
  staleForMs?: number;
  softTimeoutMs?: number;
  hardTimeoutMs?: number;
  loadSoftTimeoutMs?: number;
  loadHardTimeoutMs?: number;
  refreshAt?: number;
  leaseMs?: number;
  maxIntents?: number;
  newestWins?: boolean;
  decodeLoaded?: boolean;
  codec?: { encode(value: any): string; decode(text: string): any };
  positions?: readonly string[] | PositionStore;
  onFirstSync?: StartHook;
  onColdStart?: StartHook;
}

export type StartHook = (start: { slots: [first: number, last: number][] }) => unknown;

export interface PositionStore {
  load(): Iterable<string> | Promise<Iterable<string>>;
  save(positions: string[]): unknown;
}

export class PositionFile implements PositionStore {
  constructor(path: string);
  load(): Promise<string[]>;
  save(positions: string[]): Promise<void>;
}

export interface Lifetime {
  ttlMs?: number;
}

export type Policy = Lifetime & Pick<Options, "staleForMs" | "loadSoftTimeoutMs" | "loadHardTimeoutMs" | "refreshAt">;

export type Loader<T, K = string> = (key: K) => Promise<T | null | undefined>;

export interface Read<T> {
  value: T | null | undefined;
  source: "near" | "cluster" | "loader" | "stale";
}

export type Sent = "now" | "later";

export interface Stats {
  near: number;
  cluster: number;
  loader: number;
  stale: number;
  changes: number;
  flushes: number;
  waiting: number;
  recovered: number;
  overtaken: number;
  dropped: number;
  entries: number;
}

export interface Events {
  changed: [key: string, bytes?: any];
  dropped: [slots: [first: number, last: number][]];
  breaker: [slot: number | undefined, isOpen: boolean];
  loaded: [key: string, error: unknown];
  ended: [key: string, how: "recovered" | "overtaken" | "dropped"];
  error: [error: Error];
}

export interface Batch {
  set(key: Key, value: any, lifetime?: Lifetime): Batch;

  delete(key: Key): Batch;

  get<T = any>(key: Key): Promise<T | null | undefined>;

  commit(): Promise<Sent>;

  abort(): Promise<Sent>;
}

export type Store<T, K extends Key = string> = (portion: Map<K, T | null>, signal: AbortSignal) => Promise<unknown>;

export interface WriteBehind<T, K extends Key = string> {
  set(key: K, value: T | null, lifetime?: Lifetime): Promise<void>;

  delete(key: K): Promise<void>;

  getOrLoad(key: K, load: Loader<T, K>, lifetime?: Lifetime): Promise<T | null | undefined>;

  key(key: K): K extends string ? string : Key | K; // `any` if `K` is

  run(store: Store<T, K>): Promise<void>;
}

type Derived = { key: any; this: any };
type Called = { key: Key; this: never };

type AnyLoader<T, K> = { load(key: K): ReturnType<Loader<T>> }["load"];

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

export interface Scope {
  key<K extends Derived = Called>(key: string): Promise<string>;
  key<K extends Derived = Called>(key: K["key"]): Promise<K["key"]>;

  tagged<K extends Derived = Called>(key: string, tags: K["key"][]): Promise<string>;
  tagged<K extends Derived = Called>(key: K["key"], tags: K["key"][]): Promise<K["key"]>;

  removeByTag<K extends Derived = Called>(tag: K["key"]): Promise<Sent>;

  clear(): Promise<Sent>;
}

export class NearCache extends EventEmitter<Events> {
  constructor(client: Cluster | Redis, options?: Options);

  ready(): Promise<void>;

  get<T = any, K extends Derived = Called>(key: K["key"]): Promise<T | null | undefined>;

  getMany<T = any>(keys: Iterable<Key>): Promise<(T | null | undefined)[]>;

  getOrLoad<T = any, K extends Derived = Called>(key: string, load: Loader<T>, policy?: Policy): Promise<T | null | undefined>;
  getOrLoad<T = any, K extends Derived = Called>(key: K["key"], load: AnyLoader<T, K["key"]>, policy?: Policy): Promise<T | null | undefined>;

  read<T = any, K extends Derived = Called>(key: string, load?: Loader<T>, policy?: Policy): Promise<Read<T>>;
  read<T = any, K extends Derived = Called>(key: K["key"], load?: AnyLoader<T, K["key"]>, policy?: Policy): Promise<Read<T>>;

  set<K extends Derived = Called>(key: K["key"], value: any, lifetime?: Lifetime): Promise<Sent>;

  setMany(entries: Iterable<readonly [key: Key, value: any]>, lifetime?: Lifetime): Promise<Sent>;

  batch<R>(request: (batch: Batch) => R): Promise<Awaited<R>>;
  batch(): Batch;

  delete<K extends Derived = Called>(key: K["key"]): Promise<Sent>;

  writeThrough<K extends Derived = Called>(key: K["key"], value: any, store: () => Promise<unknown>, lifetime?: Lifetime): Promise<Sent>;

  writeBehind<T = any, K extends Key = string, D extends Derived = Called>(name: string): WriteBehind<T, K | D["this"]>;

  scope<K extends Derived = Called>(name: K["key"]): Scope;

  positions(): string[];

  stats(): Stats;

  close(): any;

  savePositions(): Promise<void>;
}

export {};

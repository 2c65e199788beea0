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
  changed: [key: string, bytes?: Buffer];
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
  key(key: K): K extends string ? string : Key;
  run(store: Store<T, K>): Promise<void>;
}

export interface Scope {
  key(key: string): Promise<string>;
  key(key: Key): Promise<Key>;
  tagged(key: string, tags: Key[]): Promise<string>;
  tagged(key: Key, tags: Key[]): Promise<Key>;
  removeByTag(tag: Key): Promise<Sent>;
  clear(): Promise<Sent>;
}

export class NearCache extends EventEmitter<Events> {
  constructor(client: Cluster | Redis, options?: Options);
  ready(): Promise<void>;
  get<T = any>(key: Key): Promise<T | null | undefined>;
  getMany<T = any>(keys: Iterable<Key>): Promise<(T | null | undefined)[]>;
  getOrLoad<T = any>(key: string, load: Loader<T>, policy?: Policy): Promise<T | null | undefined>;
  getOrLoad<T = any>(key: Key, load: Loader<T, Key>, policy?: Policy): Promise<T | null | undefined>;
  read<T = any>(key: string, load?: Loader<T>, policy?: Policy): Promise<Read<T>>;
  read<T = any>(key: Key, load?: Loader<T, Key>, policy?: Policy): Promise<Read<T>>;
  set(key: Key, value: any, lifetime?: Lifetime): Promise<Sent>;
  setMany(entries: Iterable<readonly [key: Key, value: any]>, lifetime?: Lifetime): Promise<Sent>;
  batch<R>(request: (batch: Batch) => R): Promise<Awaited<R>>;
  batch(): Batch;
  delete(key: Key): Promise<Sent>;
  writeThrough(key: Key, value: any, store: () => Promise<unknown>, lifetime?: Lifetime): Promise<Sent>;
  writeBehind<T = any, K extends Key = string>(name: string): WriteBehind<T, K>;
  scope(name: Key): Scope;
  positions(): string[];
  stats(): Stats;
  close(): void;
  savePositions(): Promise<void>;
}

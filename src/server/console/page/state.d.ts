// The form of state.json, which ../state.rs writes.

export interface State {
  /** Unix seconds. */
  at: number;
  user: string;
  clustered: boolean;
  /** Key names are withheld because of the host name in the page's address. */
  foreignHost: boolean;
  health: { state: "good" | "degraded" | "down"; sentences: string[] };
  /** Null: none is open or broken. */
  import: Import | null;
  nodes: Node[];
  shards: Shard[];
  moves: { from: number; to: number; ranges: Range[]; left: number }[];
  keys: Heat;
  load: Heat;
  hotKeys: { rows: (Key & { reads: number; writes: number })[]; withheld: boolean };
  largeKeys: { rows: (Key & { type: string; bytes: number; length: number })[]; withheld: boolean; percent: number };
  /** Null: the user may not list them. */
  caches: { rows: Cache[]; count: number; unanswered: string[] } | null;
  /** Null: the user may not read it. */
  slowLog: Slow[] | null;
}

/** The worst figures of all shards. Times are in milliseconds. */
export interface Import {
  phase: "copying" | "following" | "stalled" | "broken";
  /** Percent of the first copy. Null: its size is unknown. */
  copied: number | null;
  /** Null until the first copy is complete. */
  lag: number | null;
  /** Since the last batch. */
  idle: number;
  /** Why it is broken. Null: the user may not see all keys. */
  error: string | null;
}

export interface Node {
  id: string;
  address: string;
  region: string;
  /** Empty: it has no `availability-zone`. */
  zone: string;
  /** It serves this page. */
  serving: boolean;
  up: boolean;
  /** Null: it has sent no report. */
  vitals: { version: string; uptime: number; clients: number; memory: number; maxmemory: number } | null;
  history: Point[];
}

/** Counts are per second, latencies in microseconds. */
export interface Point {
  at: number;
  requests: number;
  hits: number;
  misses: number;
  evictions: number;
  memory: number;
  p50: number | null;
  p99: number | null;
  replicated: number | null;
}

/** The first and the last slot. */
export type Range = [number, number];

export interface Shard {
  id: number;
  ranges: Range[];
  replicas: Replica[];
}

export interface Replica {
  node: string;
  role: "leader" | "follower" | "learner";
  /** Log entries that it lacks, as its leader knows. */
  lag: number | null;
  leaving: boolean;
}

export interface Heat {
  /** Sums over equally many slots each. */
  cells: number[];
  /** Slots with their figures, greatest first. */
  top: [number, number][];
}

export interface Key {
  key: string;
  slot: number;
  db: number;
}

export interface Cache {
  name: string;
  id: string;
  language: string;
  user: string;
  connections: number;
  lag: number | null;
}

export interface Slow {
  at: number;
  micros: number;
  node: string;
  words: string[];
  withheld: boolean;
  client: string;
  name: string;
}

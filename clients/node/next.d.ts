import type { NearCache } from "./index.js";

export interface HandlerOptions {
  /** The start of every key that the handlers use in the cluster ("next"). Give each application its own. */
  name?: string;
  /** The longest life of an entry or a tag (30 days). */
  ttlMs?: number;
  /** How long a render waits for one read or write of the cache before it goes on without it (500). */
  timeoutMs?: number;
  /** Gets the error of each read or write that failed or took too long (a warning on the console, which names no key). */
  onError?: (error: unknown) => void;
}

/** What Next.js expects of `cacheHandler`. */
export interface CacheHandler {
  get(key: string, context: { kind?: string; tags?: string[]; softTags?: string[] }): Promise<any>;
  set(key: string, value: any, context: { tags?: string[]; cacheControl?: { expire?: number } }): Promise<void>;
  revalidateTag(tags: string | string[]): Promise<void>;
  resetRequestCache(): void;
}

export interface UseCacheEntry {
  value: ReadableStream<Uint8Array>;
  tags: string[];
  stale: number;
  timestamp: number;
  expire: number;
  revalidate: number;
}

/** What Next.js expects of each of `cacheHandlers`. */
export interface UseCacheHandler {
  get(key: string, softTags?: string[]): Promise<UseCacheEntry | undefined>;
  set(key: string, entry: Promise<UseCacheEntry>): Promise<void>;
  refreshTags(): Promise<void>;
  getExpiration(tags: string[]): Promise<number>;
  updateTags(tags: string[]): Promise<void>;
}

export interface Handlers {
  /** For pages, route handlers, `fetch` and `unstable_cache`. */
  CacheHandler: new (context: { serverDistDir?: string }) => CacheHandler;
  /** For "use cache". */
  useCacheHandler: UseCacheHandler;
}

/** Call it once in a process, at the top level of a module. The cache needs the default codec. */
export function createHandlers(cache: NearCache, options?: HandlerOptions): Handlers;

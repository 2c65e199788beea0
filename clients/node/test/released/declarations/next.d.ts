// next.d.ts as last released, without its comments. Replace it at a release only.
import type { NearCache } from "./index.js";

export interface HandlerOptions {
  name?: string;
  ttlMs?: number;
  timeoutMs?: number;
  onError?: (error: unknown) => void;
}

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

export interface UseCacheHandler {
  get(key: string, softTags?: string[]): Promise<UseCacheEntry | undefined>;
  set(key: string, entry: Promise<UseCacheEntry>): Promise<void>;
  refreshTags(): Promise<void>;
  getExpiration(tags: string[]): Promise<number>;
  updateTags(tags: string[]): Promise<void>;
}

export interface Handlers {
  CacheHandler: new (context: { serverDistDir?: string }) => CacheHandler;
  useCacheHandler: UseCacheHandler;
}

export function createHandlers(cache: NearCache, options?: HandlerOptions): Handlers;

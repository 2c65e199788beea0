// keyv.d.ts as last released, without its comments. Replace it at a release only.
import type { EventEmitter } from "node:events";
import type { NearCache } from "./index.js";

export interface KeyvSlotcastOptions {
  name?: string;
}

export class KeyvSlotcast extends EventEmitter {
  constructor(cache: NearCache, options?: KeyvSlotcastOptions);

  namespace: string | undefined;
  opts: any;

  get(key: string): Promise<any>;
  set(key: string, value: unknown, ttl?: number): Promise<boolean>;
  delete(key: string): Promise<boolean>;
  clear(): Promise<void>;
  has(key: string): Promise<boolean>;
  getMany(keys: string[]): Promise<any[]>;
  setMany(entries: { key: string; value: unknown; ttl?: number }[]): Promise<any>;
  deleteMany(keys: string[]): Promise<boolean>;
  hasMany(keys: string[]): Promise<boolean[]>;
  disconnect?(): Promise<void>;
  iterator?(): AsyncGenerator<[key: string, value: any], void>;
}

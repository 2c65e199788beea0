// A program for the second release, which added keys of bytes and the adapters. It is compiled, never run. Add to it; never change
// what it has.
import { Keyv, type KeyvStoreAdapter } from "keyv";
import { NearCache } from "slotcast-near-cache";
import type { Key, Loader, Policy, Scope, Sent, Store, WriteBehind } from "slotcast-near-cache";
import { KeyvSlotcast } from "slotcast-near-cache/keyv";
import { createHandlers } from "slotcast-near-cache/next";

type User = { name: string };
declare const cache: NearCache;
declare const scope: Scope;
declare const bytes: Buffer;
declare const keys: Key[];
declare function findUser(id: Key): Promise<User | undefined>;
declare function is<T>(value: T): void;
declare function timed<A extends unknown[], R>(call: (...args: A) => R): (...args: A) => R;

export async function calls(policy: Policy) {
  is<string | undefined>((await cache.getOrLoad(bytes, findUser, policy))?.name);
  await cache.read<User>(keys[0], (key) => findUser(key instanceof Uint8Array ? key.map((byte) => byte) : key));
  is<string>(await scope.tagged("a", keys));
  is<Sent>(await cache.set(await cache.scope(bytes).tagged(bytes, keys), await cache.get<User>(bytes)));
  is<WriteBehind<User, Key>>(cache.writeBehind("users"));
  is<number>(await cache.batch(async (batch) => (batch.set(bytes, 1).delete("a"), 1)));
}

export function derived(queue: ReturnType<NearCache["writeBehind"]>, store: Store<unknown, Key>) {
  const cached = (...args: Parameters<NearCache["getOrLoad"]>) => cache.getOrLoad(...args);
  cached(bytes, findUser, { refreshAt: 0.5 });
  is<Parameters<NearCache["read"]>>([bytes, findUser]);
  is<Parameters<typeof cache.getOrLoad<User>>>([bytes, findUser]);
  is<Parameters<NearCache["set"]>>([bytes, 1]);
  is<Parameters<Scope["tagged"]>>([bytes, keys]);
  is<ReturnType<Scope["key"]>>(Promise.resolve(bytes));
  is<typeof queue>(cache.writeBehind<unknown, Key>("name"));
  is<WriteBehind<unknown, Key>>(queue);
  queue.set(bytes, 1);
  queue.run(store);
}

export async function callbacks() {
  const names = await Promise.all(keys.map(scope.key));
  names.map((name) => (typeof name === "string" ? name.length : name.byteLength));
  names.push(bytes);
  keys.map(cache.delete, cache);
  keys.map(cache.get<User>, cache);
  timed(cache.getOrLoad)(bytes, findUser);
  timed(cache.set)(bytes, 1);
  is<WriteBehind<User, Key>>(timed(cache.writeBehind)<User, Key>("users"));
  cache.getOrLoad.call(cache, bytes, findUser);
  cache.on("changed", (key, raw) => raw?.toString("hex") ?? key).on("changed", (_: string, raw?: Buffer) => raw);
  cache.on("error", (error) => error.message).emit("changed", "a", bytes);
}

export class Counting extends NearCache {
  override get<T = any>(key: Key) {
    return super.get<T>(key);
  }
  override getOrLoad<T = any>(key: string, load: Loader<T>, policy?: Policy): Promise<T | null | undefined>;
  override getOrLoad<T = any>(key: Key, load: Loader<T, Key>, policy?: Policy): Promise<T | null | undefined>;
  override getOrLoad(key: Key, load: Loader<any, any>, policy?: Policy) {
    return super.getOrLoad(key, load, policy);
  }
  override writeBehind<T = any, K extends Key = string>(name: string): WriteBehind<T, K> {
    return super.writeBehind<T, K>(name);
  }
}

export function mocks() {
  is<Scope>({ ...scope, key: async (key) => String(key), removeByTag: async (tag: Key) => cache.delete(tag) });
  is<Partial<NearCache>>({
    get: (key) => cache.get(typeof key === "string" ? key : key.subarray(1)),
    set: (key, value) => cache.set(key instanceof Uint8Array ? Buffer.from(key) : key.toLowerCase(), value),
    delete: (...args) => cache.delete(...args),
    writeBehind: (name) => cache.writeBehind(name),
  });
}

export function mistakes() {
  // @ts-expect-error: the name of bytes may be bytes
  is<Promise<string>>(scope.key(bytes));
  // @ts-expect-error: this queue has text keys
  cache.writeBehind("users").set(bytes, 1);
}

export class LoggingStore extends KeyvSlotcast {
  override opts = { isLogging: true };
  override async deleteMany(names: string[]): Promise<boolean> {
    return super.deleteMany(names);
  }
}

export function adapters() {
  is<KeyvStoreAdapter>(new KeyvSlotcast(cache, { name: "shop" }));
  new Keyv<User>(new LoggingStore(cache), { namespace: "users" });
  const { CacheHandler, useCacheHandler } = createHandlers(cache, { name: "shop", ttlMs: 1, timeoutMs: 1, onError: console.warn });
  is<Promise<void>>(useCacheHandler.updateTags(["a"]));
  return class extends CacheHandler {
    override revalidateTag(tags: string | string[]) {
      return super.revalidateTag(tags);
    }
  };
}

// A program for the first release, whose keys were strings. It is compiled, never run. Add to it; never change what it has.
import { once } from "node:events";
import { mock } from "node:test";
import { callbackify } from "node:util";
import { NearCache } from "slotcast-near-cache";
import type { Events, Lifetime, Loader, Options, Read, Scope, Sent, Store, WriteBehind } from "slotcast-near-cache";

type User = { name: string };
declare const cache: NearCache;
declare const scope: Scope;
declare const keys: string[];
declare const values: Map<string, any>;
declare function findUser(id: string): Promise<User | undefined>;
declare function is<T>(value: T): void;
declare function timed<A extends unknown[], R>(call: (...args: A) => R): (...args: A) => R;

export async function calls(client: ConstructorParameters<typeof NearCache>[0], options: Options, lifetime: Lifetime) {
  new NearCache(client, options).close();
  is<string | undefined>((await cache.getOrLoad("a", findUser, lifetime))?.name);
  is<Read<User>>(await cache.read<User>("a", (key) => findUser(key.split(":").map((part) => part.trim())[0])));
  is<string[]>((await scope.tagged("a", keys)).split("@").map((part) => part.trim()));
  is<WriteBehind<User>>(cache.writeBehind("users"));
}

export function parameters(key: Parameters<NearCache["get" | "read" | "set" | "delete" | "writeThrough" | "scope"]>[0]) {
  const cached = (...args: Parameters<NearCache["getOrLoad"]>) => (is<string>(args[0]), cache.getOrLoad(...args));
  cached("a", findUser);
  cached("a", async (id) => id.toUpperCase());
  is<Parameters<NearCache["read"]>>(["a", findUser, { ttlMs: 1 }]);
  is<Parameters<typeof cache.getOrLoad<User>>>(["a", findUser]);
  is<string>(key);
  is<[string]>(null! as Parameters<NearCache["get"]>);
  is<[string]>(null! as Parameters<NearCache["delete"]>);
  is<[string]>(null! as Parameters<NearCache["scope"]>);
  is<string>(null! as Parameters<NearCache["set"]>[0]);
  is<string>(null! as Parameters<NearCache["writeThrough"]>[0]);
  is<[string]>(null! as Parameters<Scope["key"]>);
  is<[string, string[]]>(null! as Parameters<Scope["tagged"]>);
  is<[string]>(null! as Parameters<Scope["removeByTag"]>);
}

export function results(queue: ReturnType<NearCache["writeBehind"]>, users: ReturnType<typeof cache.writeBehind<User>>, store: Store<unknown>) {
  is<Promise<string>>(null! as ReturnType<Scope["key"]>);
  is<Promise<string>>(null! as ReturnType<Scope["tagged"]>);
  is<string>(queue.key("a"));
  is<WriteBehind<unknown>>(queue);
  is<WriteBehind<User>>(users);
  is<typeof queue>(cache.writeBehind("name"));
  queue.getOrLoad("a", findUser);
  queue.run(store);
}

export async function callbacks() {
  is<string[]>(await Promise.all(keys.map(scope.key)));
  is<string[]>(await Promise.all(keys.map(scope.key.bind(scope))));
  is<string>(await Promise.resolve("a").then(scope.key));
  is<string>(await scope.key.call(scope, "a"));
  is<string>(await scope.tagged.apply(scope, ["a", keys]));
  is<string>(await scope.tagged.bind(scope, "a")(keys));
  is<string>(await timed(scope.key)("a"));
  is<Sent[]>(await Promise.all(keys.map(cache.delete, cache)));
  is<Scope[]>(keys.map(cache.scope, cache));
  is<string>(keys.map(cache.writeBehind, cache)[0].key("a"));
  is<User | null | undefined>(await timed(cache.get)<User>("a"));
  is<WriteBehind<User>>(timed(cache.writeBehind)<User>("users"));
  (cache.getOrLoad<User>).bind(cache)("a", findUser);
  timed(cache.getOrLoad)("a", findUser);
  cache.getOrLoad.call(cache, "a", findUser);
  cache.read.bind(cache, "a")(findUser);
  callbackify(cache.delete)("a", () => {});
  is<<T>(key: string, load: Loader<T>) => Promise<T | null | undefined>>(cache.getOrLoad);
}

export class Prefixed extends NearCache {
  override get<T = any>(key: string) {
    return super.get<T>(key.toLowerCase());
  }
  override getOrLoad<T = any>(key: string, load: Loader<T>, lifetime?: Lifetime) {
    return super.getOrLoad(key.toLowerCase(), load, lifetime);
  }
  override read<T = any>(key: string, load?: Loader<T>, lifetime?: Lifetime) {
    return super.read(key.toLowerCase(), load, lifetime);
  }
  override set(...[key, ...rest]: Parameters<NearCache["set"]>) {
    return super.set(key.toLowerCase(), ...rest);
  }
  override delete = (key: string) => super.delete(key);
  override writeBehind<T = any>(name: string): WriteBehind<T> {
    return super.writeBehind<T>(name);
  }
  override scope(name: string): Scope {
    return new FakeScope(name);
  }
}

class FakeScope implements Scope {
  constructor(readonly name: string) {}
  async key(key: string) {
    return key;
  }
  tagged = async (key: string, tags: string[]) => key + tags.join();
  removeByTag = async (_: string): Promise<Sent> => "now";
  clear = async (): Promise<Sent> => "now";
}

export function mocks(queue: WriteBehind<any>) {
  is<Scope>({
    key: async (key) => key,
    tagged: async (key, tags) => key.toLowerCase() + tags.map((tag) => tag.toLowerCase()).join(),
    removeByTag: async (tag) => (values.delete(tag) ? "now" : "later"),
    clear: async () => "now",
  });
  is<Partial<NearCache>>({
    get: async (key) => values.get(key),
    getOrLoad: async (key, load) => values.get(key) ?? load(key),
    read: async (key, load) => ({ value: await load?.(key.toLowerCase()), source: "loader" }),
    set: async (key, value) => (values.set(key, value), "now"),
    delete: async (key) => (key.startsWith("a") ? "now" : "later"),
    writeThrough: (key, value) => cache.set(key + ":a", value),
    writeBehind: () => queue,
    scope: (name) => new FakeScope(name),
  });
  is<WriteBehind<User>>({ ...queue, key: (key) => key, getOrLoad: (key, load) => load(key) });
  is<Scope>({ ...scope, tagged(key, tags) { return this.key(key + tags.join()); } });
  is<NearCache["get"]>(async (key) => (null! as Record<string, any>)[key]);
  const { getOrLoad, set } = cache;
  getOrLoad("a", findUser).then((user) => set("a", user?.name));
  cache.getOrLoad.bind(cache)<User>("a", (key) => findUser(key));
  mock.method(cache, "delete", async (key: string) => cache.set(key, null));
  const wrapped: NearCache["getOrLoad"] = (key, load, lifetime) => cache.getOrLoad(`a:${key}`, load, lifetime);
  cache.getOrLoad = (key, load) => wrapped(key, load);
  cache.read = (...args) => cache.read(...args);
  scope.key = (key) => scope.key(key);
  is<string>(mock.method(cache, "getOrLoad").mock.calls[0].arguments[0]);
}

export async function listeners() {
  cache.on("changed", (key) => is<string>(key)).on("changed", values.delete).on("changed", cache.delete);
  cache.on("changed", (key: string, reason: string = "changed") => values.set(key, reason));
  cache.once("changed", (...args) => is<string[]>(args));
  cache.off("loaded", (...[key]: Events["loaded"]) => is<string>(key)).emit("changed", "a");
  is<string>((await once(cache, "changed"))[0]);
}

export function mistakes() {
  // @ts-expect-error: the name is not awaited
  cache.get<User>(scope.key("a"));
  // @ts-expect-error: the name is not awaited
  cache.getOrLoad(scope.key("a"), findUser);
  // @ts-expect-error: no key
  cache.set(undefined, 1);
  // @ts-expect-error: no key
  scope.key(7);
  // @ts-expect-error: no tag
  scope.tagged("a", [7]);
  // @ts-expect-error: a loader gets the key
  cache.read("a", async (id: number) => id);
}

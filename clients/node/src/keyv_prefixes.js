// Tells a cache which keys its Keyv stores use. Applications that share a cluster often differ only in their namespaces.
import { declarePrefix } from "./hearing.js";

/** Namespaces of one cache that are heard one by one. With more, as with one for each tenant, it hears all under the store's name. */
const MAX_NAMESPACES = 16;

/** @type {WeakMap<object, Set<string>>} */
const byCache = new WeakMap();

/** @param {object} cache @param {string} name The store's. @param {string} tokenKey The namespace's other keys begin with it too. */
export function declareNamespace(cache, name, tokenKey) {
  const declared = byCache.get(cache) ?? new Set();
  byCache.set(cache, declared);
  if (declared.size < MAX_NAMESPACES) declared.add(tokenKey);
  declarePrefix(cache, declared.has(tokenKey) ? tokenKey : `${name}:`);
}

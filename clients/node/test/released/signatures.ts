// Compares every type of the three entry points with its last release. An error here names the members that have changed.
import type * as Cache from "slotcast-near-cache";
import type * as Keyv from "slotcast-near-cache/keyv";
import type * as Next from "slotcast-near-cache/next";
import type * as OldCache from "./declarations/index.js";
import type * as OldKeyv from "./declarations/keyv.js";
import type * as OldNext from "./declarations/next.js";

/** Both ways, because programs both use these types and implement them. So only optional members and parameters may be added. */
type Fits<Old, New> = [Old, New] extends [New, Old] ? true : false;

/** TypeScript compares the parameters of methods loosely, and lets a function stand for one with more parameters. */
type IsKept<Old, New> = [Old, New] extends [(...args: infer A) => infer R, (...args: infer B) => infer S]
  ? Fits<Old, New> | Fits<(...args: A) => [R], (...args: B) => [S]> | (A extends B ? true : false)
  : [Old, New] extends [new (...args: infer A) => unknown, new (...args: infer B) => unknown]
    ? Fits<Old, New> | (A extends B ? true : false)
    : Fits<Old, New>;

type Changed<Old, New> =
  | (false extends IsKept<Old, New> ? "the type as a whole" : never)
  | keyof { [M in keyof Old & string as M extends keyof New ? (false extends IsKept<Old[M], New[M]> ? M : never) : M]: M };

type None<Members extends never> = Members;

export type OfCache = [
  None<Changed<OldCache.Key, Cache.Key>>,
  None<Changed<OldCache.Options, Cache.Options>>,
  None<Changed<OldCache.StartHook, Cache.StartHook>>,
  None<Changed<OldCache.PositionStore, Cache.PositionStore>>,
  None<Changed<typeof OldCache.PositionFile, typeof Cache.PositionFile>>,
  None<Changed<OldCache.PositionFile, Cache.PositionFile>>,
  None<Changed<OldCache.Lifetime, Cache.Lifetime>>,
  None<Changed<OldCache.Policy, Cache.Policy>>,
  None<Changed<OldCache.Loader<Date>, Cache.Loader<Date>>>,
  None<Changed<OldCache.Loader<Date, Buffer>, Cache.Loader<Date, Buffer>>>,
  None<Changed<OldCache.Read<Date>, Cache.Read<Date>>>,
  None<Changed<OldCache.Sent, Cache.Sent>>,
  None<Changed<OldCache.Stats, Cache.Stats>>,
  None<Changed<OldCache.Events, Cache.Events>>,
  None<Changed<OldCache.Batch, Cache.Batch>>,
  None<Changed<OldCache.Store<Date>, Cache.Store<Date>>>,
  None<Changed<OldCache.Store<Date, Buffer>, Cache.Store<Date, Buffer>>>,
  None<Changed<OldCache.WriteBehind<Date>, Cache.WriteBehind<Date>>>,
  None<Changed<OldCache.WriteBehind<Date, Buffer>, Cache.WriteBehind<Date, Buffer>>>,
  None<Changed<OldCache.Scope, Cache.Scope>>,
  None<Changed<typeof OldCache.NearCache, typeof Cache.NearCache>>,
  None<Changed<OldCache.NearCache, Cache.NearCache>>,
];

export type OfKeyv = [
  None<Changed<OldKeyv.KeyvSlotcastOptions, Keyv.KeyvSlotcastOptions>>,
  None<Changed<typeof OldKeyv.KeyvSlotcast, typeof Keyv.KeyvSlotcast>>,
  None<Changed<OldKeyv.KeyvSlotcast, Keyv.KeyvSlotcast>>,
];

export type OfNext = [
  None<Changed<OldNext.HandlerOptions, Next.HandlerOptions>>,
  None<Changed<OldNext.CacheHandler, Next.CacheHandler>>,
  None<Changed<OldNext.UseCacheEntry, Next.UseCacheEntry>>,
  None<Changed<OldNext.UseCacheHandler, Next.UseCacheHandler>>,
  None<Changed<OldNext.Handlers, Next.Handlers>>,
  None<Changed<typeof OldNext.createHandlers, typeof Next.createHandlers>>,
];

// Next.js also bundles this file into middleware and Edge routes, where ioredis cannot load.
export const handlers = process.env.NEXT_RUNTIME === "edge" ? {} : (await import("./handlers.js")).handlers;
export default handlers.CacheHandler;

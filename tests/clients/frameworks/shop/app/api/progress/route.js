/** Next.js writes to the cache after it has answered. This tells whether it is done, and what this server sees of some keys. */
export async function POST(request) {
  const { cache, calls } = globalThis.progress;
  return Response.json({ calls, values: await cache.getMany(await request.json()) });
}

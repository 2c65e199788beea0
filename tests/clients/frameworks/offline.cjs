// Preloaded into Next.js, which would otherwise look for its own updates.
const { fetch } = globalThis;
const isLocal = (to) => /^(http:\/\/(127\.0\.0\.1|localhost):|data:)/.test(to.url ?? to);

globalThis.fetch = (to, ...rest) => (isLocal(to) ? fetch(to, ...rest) : Promise.reject(new Error("the tests reach no other host")));

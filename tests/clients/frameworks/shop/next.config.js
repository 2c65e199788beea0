// One application in three modes. A file named `x.classic.js` has route segment options, which Cache Components forbid, and one named
// `x.functions.js` needs "use cache". BUILT_IN=1 leaves the handlers out.
import { fileURLToPath } from "node:url";

const path = (relative) => (process.env.BUILT_IN ? undefined : fileURLToPath(new URL(relative, import.meta.url)));
const useCache = path("./use-cache-handler.js");
const cacheHandlers = { default: useCache, remote: useCache, custom: useCache ?? fileURLToPath(new URL("built-in-handler.cjs", import.meta.url)) };

const output = process.env.BUILT_IN ? undefined : "standalone";

const MODES = {
  "15": { pageExtensions: ["classic.js", "functions.js", "js"], experimental: { cpus: 1, useCache: true, cacheHandlers } },
  "16": { pageExtensions: ["classic.js", "js"], images: { customCacheHandler: true }, deploymentId: "one" },
  "16-components": { pageExtensions: ["components.js", "functions.js", "js"], cacheComponents: true, partialPrefetching: true, output, cacheHandlers },
};

export default {
  cacheHandler: path("./cache-handler.js"),
  outputFileTracingRoot: process.env.ROOT,
  experimental: { cpus: 1 },
  ...MODES[process.env.MODE],
};

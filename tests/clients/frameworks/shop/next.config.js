// MODE=components builds the same application with Cache Components, which bring "use cache" and forbid route segment options.
import { fileURLToPath } from "node:url";

const mode = process.env.MODE;
const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));

export default {
  cacheHandler: path("./cache-handler.js"),
  cacheHandlers: { default: path("./use-cache-handler.js") },
  ...(mode === "components" && { cacheComponents: true, partialPrefetching: true }),
  pageExtensions: [`${mode}.js`, "js"],
  distDir: `.next-${mode}`,
  turbopack: { root: path("..") },
  experimental: { cpus: 1 },
};

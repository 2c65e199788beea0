import { cacheLife, cacheTag } from "../../next-cache.js";
import { ask, show } from "../../source.js";

async function load() {
  "use cache";
  cacheLife("days");
  cacheTag("used");
  return ask("used");
}

export default async function Page() {
  return show(await load());
}

import { unstable_cache } from "next/cache";
import { ask, show } from "../../source.js";

const compute = unstable_cache(() => ask("computed"), [], { tags: ["computed"] });

export default async function Page() {
  return show(await compute());
}

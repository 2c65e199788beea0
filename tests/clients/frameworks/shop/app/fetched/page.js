import { ask, show } from "../../source.js";

export default async function Page() {
  return show(await ask("fetched", { cache: "force-cache", next: { tags: ["fetched"] } }));
}

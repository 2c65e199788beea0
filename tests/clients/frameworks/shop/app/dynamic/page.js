import { connection } from "next/server";
import { ask, show } from "../../source.js";

export default async function Page() {
  await connection();
  return show(await ask("dynamic", { cache: "force-cache", next: { tags: ["dynamic"] } }));
}

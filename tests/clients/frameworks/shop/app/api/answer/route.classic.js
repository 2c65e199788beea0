import { ask } from "../../../source.js";

export const dynamic = "force-static";

export async function GET() {
  return new Response(`<output>${await ask("answer", { cache: "force-cache", next: { tags: ["answer"] } })}</output>`);
}

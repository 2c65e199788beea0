import { ask, show } from "../../../source.js";

export const dynamicParams = false;
export const generateStaticParams = () => [{ id: "1" }];

export default async function Page() {
  return show(await ask("listed", { cache: "force-cache", next: { tags: ["listed"] } }));
}

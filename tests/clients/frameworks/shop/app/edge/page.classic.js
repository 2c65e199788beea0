import { askTagged, show } from "../../source.js";

export const runtime = "edge";

export default async function Page() {
  return show(await askTagged("edge"));
}

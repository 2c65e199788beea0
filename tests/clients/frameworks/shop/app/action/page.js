import { createElement } from "react";
import { updateTag } from "../../next-cache.js";
import { askTagged, show } from "../../source.js";

async function update() {
  "use server";
  updateTag("action");
}

export default async function Page() {
  return createElement("form", { action: update }, show(await askTagged("action")));
}

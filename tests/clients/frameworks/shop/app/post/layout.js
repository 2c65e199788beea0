import { createElement } from "react";
import { askTagged, show } from "../../source.js";

export default async function Layout({ children }) {
  return createElement("main", null, show(await askTagged("heading")), children);
}

import { createElement, Suspense } from "react";
import { askTagged, show } from "../../../source.js";

const Id = async ({ params }) => show((await params).id);

export default async function Page({ params }) {
  return createElement("main", null, show(await askTagged("shell")), createElement(Suspense, null, createElement(Id, { params })));
}

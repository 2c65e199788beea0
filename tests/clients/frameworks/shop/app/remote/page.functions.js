import { connection } from "next/server";
import { createElement, Suspense } from "react";
import { cacheTag } from "../../next-cache.js";
import { ask, show } from "../../source.js";

async function load() {
  "use cache: remote";
  cacheTag("remote");
  return ask("remote");
}

async function Value() {
  await connection();
  return show(await load());
}

export default function Page() {
  return createElement(Suspense, null, createElement(Value));
}

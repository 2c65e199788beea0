import { createElement, Suspense } from "react";

export default function Layout({ children }) {
  return createElement("html", null, createElement("body", null, createElement(Suspense, null, children)));
}

import { createElement } from "react";

/** What the test's database has under a name. */
export const ask = async (name, options) => (await fetch(`${process.env.SOURCE}/${name}`, options)).text();

export const show = (value) => createElement("output", null, value);

import { createElement } from "react";

/** What the test's database has under a name. */
export const ask = async (name, options) => (await fetch(`${process.env.SOURCE}/${name}`, options)).text();

export const show = (value) => createElement("output", null, value);

/** The same through the data cache, with the name as its tag. */
export const askTagged = (name) => ask(name, { cache: "force-cache", next: { tags: [name] } });

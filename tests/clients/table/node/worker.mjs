// Runs the driver's requests with the Node clients. workers.py describes the protocol.

import { createInterface } from "node:readline";
import { libraries } from "./libraries.mjs";

const clients = new Map();

async function call(name, operation, key, value) {
  if (operation !== "open") return clients.get(name)[operation](key, value);
  const [library, port, settings] = name.split("/");
  const nodes = key.split(",").map((number) => ({ host: "127.0.0.1", port: Number(number) }));
  clients.set(name, await libraries[library]({ port, isManual: settings === "manual", nodes, password: value || undefined }));
}

// One client's stray rejection must not end the other cells.
process.on("unhandledRejection", (error) => console.error("unhandled rejection:", error));

for await (const line of createInterface({ input: process.stdin })) {
  const [number, ...request] = line.split("\t");
  call(...request).then(
    (result) => process.stdout.write(`${number}\tok\t${[result].flat().join(" ")}\n`),
    (error) => process.stdout.write(`${number}\terror\t${`${error?.constructor.name}: ${error?.message}`.replace(/\s+/g, " ")}\n`),
  );
}
process.exit(0);

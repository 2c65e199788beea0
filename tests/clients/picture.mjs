// Has examples/products-api draw its picture, briefly, and looks at it. Its figures say nothing after so short a time.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

const folder = mkdtempSync(join(tmpdir(), "picture-"));
try {
  const file = join(folder, "picture.svg");
  const env = { ...process.env, BRIEF: "1", CACHE: process.env.CLUSTER_NODE };
  const progress = execFileSync(process.execPath, ["src/picture.js", file], { env, encoding: "utf8" });
  assert.match(progress, /6\/6 +near cache/);
  const picture = readFileSync(file, "utf8");
  for (const name of ["no cache", "cache-aside", "near cache"]) assert.ok(picture.includes(`>${name}<`), name);
  assert.equal(picture.match(/<circle /g).length, 12);
  for (const label of ["visitors at once", "logarithmic scale", " ms<", "Database queries per 1,000 requests"]) assert.ok(picture.includes(label), label);
  // Counted in equally many requests, or the faster cache would seem to spare the database more.
  assert.equal(progress.match(/database queries in the first 100 requests/g).length, 3);
  assert.match(progress, /no cache: 100 database queries/);
  assert.doesNotMatch(picture, /NaN|Infinity|undefined/);
  console.log("ok - is drawn, with three curves");
} finally {
  rmSync(folder, { recursive: true, force: true });
}

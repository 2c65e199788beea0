// Positions in a file, one `shard:lineage:index` a line, as the near cache for Rust keeps them.
import { randomUUID } from "node:crypto";
import { readFile, rename, rm, writeFile, open } from "node:fs/promises";

/** @import { PositionFile as Interface } from "../index.js" */

/** @implements {Interface} */
export class PositionFile {
  #path;

  /** @param {string} path */
  constructor(path) {
    this.#path = path;
  }

  async load() {
    const text = await readFile(this.#path, "utf8").catch((error) => {
      if (error.code !== "ENOENT") throw error;
      return "";
    });
    return text.split("\n").map((line) => line.trim()).filter(Boolean);
  }

  /** Whoever reads the file finds the old positions or the new ones, also after a crash. @param {string[]} positions */
  async save(positions) {
    const beside = `${this.#path}.${randomUUID()}`;
    try {
      const file = await open(beside, "wx");
      await writeFile(file, positions.map((position) => `${position}\n`).join("")).then(() => file.sync()).finally(() => file.close());
      // The directory needs no sync: after a power loss the older positions only repeat some changes.
      await rename(beside, this.#path);
    } catch (error) {
      await rm(beside, { force: true });
      throw error;
    }
  }
}

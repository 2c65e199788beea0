// Answers the requests that tests/recipes/application.py describes.
import { createInterface } from "node:readline";

export async function serve(operations) {
  for await (const line of createInterface({ input: process.stdin })) {
    const [operation, argument] = line.split(" ");
    try {
      console.log(`ok ${await operations[operation](argument)}`);
    } catch (error) {
      console.log(`error ${String(error).replaceAll("\n", " ")}`);
    }
  }
  process.exit();
}

// Adds jobs to the recipe's BullMQ queue, and waits until its worker has done them.
import { setTimeout as sleep } from "node:timers/promises";
import { queue } from "./recipe.mjs";
import { serve } from "./serving.mjs";

await serve({
  async write(name) {
    const job = await queue.add("greet", { name });
    while (!(await job.isCompleted())) await sleep(10);
    return job.id;
  },
  async read(id) {
    return (await queue.getJob(id))?.returnvalue;
  },
});

/** A test app for flow control: concurrency limits on sessions and steps, and priorities. See `apps/limits.py`. */

import { App, type Attempt, type Context } from "rekindle";

import { Job } from "./job.js";

export const app = new App("limits-typescript", { protocol: "limits.scr", maxConcurrentPerKey: 1, evictAfter: 100, takeover: "1s" });
app.limit("provider", { rate: "100/s", concurrent: 1 });

async function charge(job: Job, { signal }: Attempt): Promise<void> {
  job.crashPoint("charge");
  job.record(`start ${String(job.value)}`);
  await job.waitFor("open", signal);
  job.record(`end ${String(job.value)}`);
}

async function main(ctx: Context, input: ReturnType<Job["child"]>): Promise<void> {
  if (input.scenario === "parent") {
    const order = (value: string) =>
      ctx.call(app, { ...input, scenario: "order", value }, { key: value[0], priority: Number(value.endsWith("!")) });
    await Promise.all((input.value as string[]).map(order));
  } else {
    const options = { idempotent: true, limit: "provider", limitKey: input.directory };
    await ctx.step("charge", (attempt) => charge(Job.parse(input), attempt), options);
  }
  await ctx.send("person", "bye");
}

app.role("main", main);
app.external("person");

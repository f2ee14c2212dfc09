/** Test workflows whose steps choose their own retry delay, and whose children inherit their parent's priority. See `apps/pacing.py`. */

import { App, type Attempt, type Context, RetryAfter, TerminalError, labels } from "rekindle";

import { Job } from "./job.js";

export const app = new App("pacing-typescript", { evictAfter: 100, inheritPriority: true });

function fetchOnce(job: Job, { idempotencyKey }: Attempt): string {
  job.record(`${idempotencyKey} ${Date.now()}`);
  for (const [number, delayMs] of (job.value as number[]).entries()) {
    if (job.firstTime(`refusal-${number}`)) throw new RetryAfter(delayMs, "rate limit");
  }
  return "fetched";
}

app.workflow("throttled", async (ctx: Context, input: ReturnType<Job["child"]>) => {
  const retry = input.scenario === "policy" ? { on: RangeError, attempts: 2, initial: "1h", max: "1h" } : undefined;
  try {
    return await ctx.step("fetch", (attempt) => fetchOnce(Job.parse(input), attempt), { retry });
  } catch (error) {
    if (error instanceof RetryAfter) return error.message;
    throw error;
  }
});

app.workflow("refunded", async (ctx: Context, input: ReturnType<Job["child"]>) => {
  await ctx.step("charge", () => input, { compensate: (result, attempt) => void fetchOnce(Job.parse(result), attempt) });
  throw new TerminalError("declined");
});

const LEAF = "pacing-typescript.leaf";

app.workflow("scheduled", async (ctx: Context) => (ctx.scheduledAt ? ctx.scheduledAt.getTime() / 1000 : null));

app.workflow("leaf", async (ctx: Context) => ctx.priority);

app.workflow("labelled", async (ctx: Context) => [ctx.labels, await ctx.step("read", labels)]);

app.workflow("labelling", async (ctx: Context) => {
  ctx.label("stage", "late");
  await ctx.call(LEAF, null, { key: "inherits" });
  const options = { key: "overrides", labels: { plan: "paid" }, fairKey: "own" };
  return [...(await ctx.call<unknown[]>("pacing-typescript.labelled", null, options)), ctx.labels];
});

app.workflow("heir", async (ctx: Context) => [
  await ctx.call(LEAF),
  await ctx.call(LEAF, null, { priority: 0 }),
  ...(await ctx.call<number[]>("pacing-typescript.plain")),
]);

app.workflow("plain", async (ctx: Context) => [await ctx.call(LEAF), await ctx.call(LEAF, null, { priority: ctx.priority + 1 })], {
  inheritPriority: false,
});

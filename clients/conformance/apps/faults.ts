/** Programs that once repeated an effect or replayed differently, in TypeScript. ../README.md describes each. */

import { setTimeout } from "node:timers/promises";

import { App, type Context, NotExecuted } from "rekindle";

import { Job } from "./job.js";

export const app = new App("faults-typescript", { protocol: "faults.scr", maxRestarts: 3 });

async function main(ctx: Context, job: Job): Promise<unknown> {
  const result = await scenarios[job.scenario]?.(ctx, job);
  await ctx.send("person", "bye");
  return result;
}

app.external("person").role("main", main, { input: Job, checkpointEvery: 1 });

const scenarios: Record<string, (ctx: Context, job: Job) => Promise<unknown>> = {
  lookup(ctx, job) {
    const charge = (): string => {
      job.record("charge");
      job.crashPoint("charge");
      return "charged";
    };
    const unknown = (): string => {
      job.record("lookup");
      if (!job.exists("reachable")) throw new Error("no answer");
      if (job.value === "absent") throw new NotExecuted();
      return "found";
    };
    return ctx.step("charge", charge, { unknown, retry: { attempts: 2, initial: 10 } });
  },

  async stateless(ctx, job) {
    if (ctx.restored === undefined) await ctx.step("effect", () => job.record("setup"));
    await ctx.checkpoint();
    await ctx.sleep(1);
    job.crashPoint("main");
    return ctx.restored !== undefined;
  },

  async rounds(ctx, job) {
    if (ctx.restored === undefined) await ctx.step("effect", () => job.record("setup"));
    const batch = ctx.uuid();
    for (let number = Number(ctx.restored ?? 0); number < 6; number++) {
      const token = ctx.uuid();
      if (number % 2 === 1) {
        await ctx.step("effect", () => job.record(`${batch} ${token}`));
        await ctx.output(`${batch} ${token}`);
        job.crashPoint(String(number));
      }
      await ctx.checkpoint(number + 1);
    }
  },

  async timer(ctx, job) {
    const winner = await Promise.race([ctx.sleep("2s").then(() => "call"), setTimeout(20, "timer")]);
    await ctx.step("effect", () => job.record(winner));
    await ctx.sleep("2s");
    job.crashPoint("main");
    return winner;
  },
};

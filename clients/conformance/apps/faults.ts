/** Programs that once repeated an effect or replayed differently, in TypeScript. See `test_faults.py`. */

import { randomInt } from "node:crypto";
import { setTimeout } from "node:timers/promises";

import { App, type Attempt, type Context, NotExecuted, TerminalError } from "rekindle";

import { Job } from "./job.js";

export const app = new App("faults-typescript", { protocol: "faults.scr", maxRestarts: 3, takeover: "1s" });

async function main(ctx: Context, job: Job): Promise<unknown> {
  const result = await scenarios[job.scenario]?.(ctx, job);
  for (const peer of ["hidden", "down"]) await ctx.send(peer, "bye");
  return result;
}

const undo = app.compensation("undo", ([line, input]: [string, unknown]) => Job.parse(input).record(`undo ${line}`));

/** The item whose step has a compensation without a name. */
const UNNAMED = 7;

async function book(ctx: Context, job: Job): Promise<void> {
  for (;;) {
    await ctx.checkpoint();
    const { label, payload } = await ctx.receive<number>("main");
    if (label === "bye") return;
    const compensate = payload === UNNAMED ? () => undefined : undo;
    await ctx.step("book", (): [string, unknown] => [job.record(String(payload)), job.child("")], { compensate });
    if (payload === 1 || payload === UNNAMED) throw new Error("bad item");
    await ctx.send("main", "ok");
  }
}

async function rollBack(ctx: Context, helper: string): Promise<never> {
  for (const number of [0, 1, 2]) {
    await ctx.send(helper, "item", number);
    await ctx.receive(helper);
  }
  throw new TerminalError("roll back");
}

const options = { input: Job, checkpointEvery: 1 };
app.role("main", main, options).role("hidden", book, options).role("down", book, options);

const scenarios: Record<string, (ctx: Context, job: Job) => Promise<unknown>> = {
  hidden: (ctx) => rollBack(ctx, "hidden"),
  down: (ctx) => rollBack(ctx, "down"),

  async swapped(ctx, job) {
    const charge = async (card: string): Promise<string> => {
      if (card === "a") job.crashPoint("task");
      return ctx.step("charge", () => job.record(card), { args: card, idempotent: job.value === "late" });
    };
    const tasks = ["a", "b"].map(charge);
    if (job.value === "late") await Promise.allSettled(tasks);
    return Promise.all(tasks);
  },

  async unnamed(ctx) {
    await ctx.send("hidden", "item", UNNAMED);
    return (await ctx.receive("hidden")).label;
  },

  async late(ctx, job) {
    const book = async ({ idempotencyKey }: Attempt): Promise<[string, unknown]> => {
      job.record("began");
      while (!job.exists("finish")) await setTimeout(10);
      return [job.record(idempotencyKey), job.child("")];
    };
    const timeout = job.exists("finish") ? "1h" : 500;
    return (await ctx.step("book", book, { idempotent: true, timeout, compensate: undo }))[0];
  },

  async prologue(ctx, job) {
    const began = ctx.now().getTime();
    for (let number = Number(ctx.restored ?? 0); number < 4; number++) {
      if (number % 3 === 0) job.record(`${number} ${began} ${ctx.uuid()}`);
      await ctx.sleep(5);
      if (number === 3) job.crashPoint("main");
      await ctx.checkpoint(number + 1);
    }
  },

  async overtaken(ctx, job) {
    if (ctx.restored === undefined) {
      const loser = new AbortController();
      await Promise.race([ctx.sleep(200, loser), ctx.step("quick", () => 1)]);
      loser.abort();
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 600);
    }
    await ctx.checkpoint(true);
    job.record(`${ctx.now().getTime()}`);
    await ctx.step("after", () => 1);
    job.crashPoint("main");
  },

  async differs(ctx, job) {
    await ctx.send("hidden", "item", 10 + randomInt(1_000_000_000));
    await ctx.receive("hidden");
    await ctx.step("effect", () => job.record("sent"));
    job.crashPoint("main");
  },

  blocks(ctx) {
    const block = (): string => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
    return ctx.step("block", block, { timeout: 50 }).catch((error: { code: string }) => error.code);
  },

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

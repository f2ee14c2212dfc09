/** Test workflows that are stopped, as by a cancellation, during a sleep, a step or their cleanup. See `apps/stops.py`. */

import { setTimeout } from "node:timers/promises";

import { App, type Context, TerminalError, step, stepCancelled } from "rekindle";

import { Job } from "./job.js";

export const app = new App("stops-typescript", { cancelGrace: "1h", evictAfter: 0 });

const NEVER = new AbortController().signal;

const note = step("note", (input: unknown, text: string) => void Job.parse(input).record(text));

const release = app.compensation("release", (_result: unknown, _attempt, input: unknown, seat: string) => Job.parse(input).record(`release-${seat}`));

const reserve = step("reserve", (input: unknown, seat: string) => void Job.parse(input).record(`reserve-${seat}`), { compensate: release });

const book = step(
  "book",
  async (input: unknown, seat: string) => {
    Job.parse(input).record("waiting");
    while (!stepCancelled()) await setTimeout(10);
    Job.parse(input).record(`book-${seat}`);
  },
  { compensate: release },
);

const pay = step("pay", async (input: unknown) => {
  Job.parse(input).record("waiting");
  await Job.parse(input).waitFor("open", NEVER);
  Job.parse(input).record("pay");
});

const refuse = step("refuse", () => Promise.reject(new TerminalError("sold out")));

const unlock = step(
  "unlock",
  async (input: unknown) => {
    const job = Job.parse(input);
    if (job.scenario === "under_way" && job.firstTime("waiting")) job.record("waiting");
    await job.waitFor("open", NEVER);
    job.crashPoint("unlock");
    if (job.scenario === "failed_cleanup") throw new TerminalError("jammed");
    if (job.firstTime("refused")) throw new Error("busy");
    job.record("unlock");
  },
  { idempotent: true, retry: { attempts: 2, initial: 1 } },
);

async function wait(ctx: Context, input: unknown): Promise<void> {
  await Promise.all([ctx.sleep("1h"), ctx.step("wait", () => Job.parse(input).record("waiting"), { readonly: true })]);
}

const SCENARIOS: Record<string, (ctx: Context, input: unknown) => Promise<unknown>> = {
  cleanup: (ctx, input) => wait(ctx, input).finally(() => ctx.cleanup(() => unlock(input))),
  failed_cleanup: (ctx, input) => wait(ctx, input).finally(() => ctx.cleanup(() => unlock(input))),
  under_way: (ctx, input) => ctx.cleanup(() => unlock(input)).then(() => ctx.sleep("1h")),
  running_step: (ctx, input) => book(input, "b").finally(() => ctx.cleanup(() => unlock(input))),
  equal_call: (ctx, input) => pay(input).finally(() => ctx.cleanup(() => Promise.all([pay(input), opens(ctx, input)]))),
  parent: (ctx, input) => ctx.call(play, Job.parse(input).child("cleanup")).finally(() => ctx.cleanup(() => note(input, "parent"))),
  finished_branch: (_ctx, input) => Promise.all([note(input, "flight"), pay(input)]),
  failed_block: (_ctx, input) => Promise.all([reserve(input, "b"), refuse()]).catch(() => undefined),
  settled_block: (_ctx, input) => Promise.allSettled([reserve(input, "b"), refuse()]),
  withdrawn_wait: async (ctx, input) => {
    const [job, controller] = [Job.parse(input), new AbortController()];
    const waiting = ctx.signal("drop", { signal: controller.signal });
    await Promise.race([ctx.signal("never"), ctx.signal("crash")]);
    if (!job.exists("crash-withdrawn")) {
      controller.abort();
      await waiting.catch(() => undefined);
      await ctx.checkpoint();
      job.crashPoint("withdrawn");
    }
    await waiting;
    await note(input, "approved");
  },
  failing_child: (ctx, input) => ctx.call(play, Job.parse(input).child("fail")),
  fail: () => Promise.reject(new TerminalError("refused")),
  loop: async (ctx, input) => {
    await wait(ctx, input).catch(() => undefined);
    for (;;) await pay(input).catch(() => undefined);
  },
};

function opens(ctx: Context, input: unknown): Promise<unknown> {
  return ctx.step("open", () => Job.parse(input).firstTime("open"));
}

const play = app.workflow("play", async (ctx, input: unknown): Promise<void> => {
  await reserve(input, "a");
  await SCENARIOS[Job.parse(input).scenario]?.(ctx, input);
});

/** Test workflows that show which UUIDs and idempotency keys a role gets after a rollback. See `apps/keys.py`. */

import { type App, type Context, idempotencyKey, step } from "rekindle";

import { Job } from "./job.js";
import { STEPS, undo } from "./ledger.js";

const NEVER = new AbortController().signal;

const rent = step(
  "rent",
  (input: unknown, effect: string): [unknown, string] => {
    Job.parse(input).record(effect);
    return [input, effect];
  },
  { idempotent: true, compensate: undo },
);

const insist = step(
  "insist",
  (input: unknown): void => {
    const job = Job.parse(input);
    job.record("insist:!");
    job.crashPoint("step");
  },
  { idempotent: true, retry: { attempts: 1, then: "pause" } },
);

async function draw(ctx: Context, input: unknown): Promise<void> {
  const job = Job.parse(input);
  const [script, saved] = (ctx.restored ?? [job.value, ""]) as [string[], string];
  let reference = saved;
  for (const [at, word] of script.entries()) {
    if (word === "draw") reference = ctx.uuid();
    else if (word === "crash") job.crashPoint("role");
    else if (word === "save") await ctx.checkpoint([script.slice(at), reference]);
    else if (word === "wait") await ctx.signal("go");
    else if (word === "insist") await insist(input);
    else if (word === "closure") await ctx.step(word, () => job.record(`closure:${reference}`), { idempotent: true });
    else if (word === "rent") await rent(input, `rent:${reference}`);
    else await STEPS[word as keyof typeof STEPS](input, `${word}:${reference}`);
  }
}

async function lead(ctx: Context, job: Job): Promise<void> {
  const member = job.firstTime("started") ? "hand[1]" : "hand[2]";
  await ctx.send(member, "item", 1);
  await job.waitFor("paying", NEVER);
  if (job.firstTime("failed")) throw new Error("the lead fails");
  job.firstTime("reassigned");
  await ctx.receive(member);
  await ctx.send("hand[*]", "stop");
}

const pay = step(
  "pay",
  async (input: unknown): Promise<void> => {
    const job = Job.parse(input);
    job.record(`pay ${String(idempotencyKey())}`);
    job.firstTime("paying");
    await job.waitFor("reassigned", NEVER);
    job.crashPoint("step");
  },
  { idempotent: true },
);

async function hand(ctx: Context, input: unknown): Promise<void> {
  while ((await ctx.receive("lead")).label === "item") {
    await pay(input);
    await ctx.send("lead", "ready");
  }
}

export function declare(app: App): void {
  app.workflow("drawing", draw, { deterministic: false, onOrphan: "pause" });
  app.workflow("replaying", draw, { checkpointEvery: 1 });
  const pool = app.addProtocol("pool", { protocol: "keys.scr", onOrphan: "pause" });
  pool.role("lead", lead, { input: Job, deterministic: false });
  pool.role("hand", hand, { count: 2 });
}

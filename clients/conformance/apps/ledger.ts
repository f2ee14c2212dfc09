/** Test workflows whose role calls other steps after its crash, and records each effect with its idempotency key. See `apps/ledger.py`. */

import { type Attempt, type Context, NotExecuted, idempotencyKey, step } from "rekindle";

import { Job } from "./job.js";

type Receipt = [input: unknown, effect: string];

function perform(input: unknown, effect: string, key = idempotencyKey()): Receipt {
  const job = Job.parse(input);
  job.record(`${effect} ${String(key)}`);
  if (effect.endsWith("!")) job.crashPoint("step");
  return [input, effect];
}

export function undo([input, effect]: Receipt, attempt: Attempt): void {
  Job.parse(input).record(`undo-${effect} ${attempt.idempotencyKey}`);
}

function find(input: unknown, effect: string): Receipt {
  Job.parse(input).record(`find-${effect} ${String(idempotencyKey())}`);
  if (effect.includes("lost")) throw new NotExecuted();
  return [input, effect];
}

export const STEPS = {
  charge: step("charge", perform, { idempotent: true }),
  reserve: step("reserve", perform, { idempotent: true, compensate: undo }),
  book: step("book", perform, { lookup: find, compensate: undo }),
  read: step("read", perform, { readonly: true }),
};

export async function play(ctx: Context, input: unknown): Promise<unknown> {
  const job = Job.parse(input);
  const script = (ctx.restored ?? (job.value as unknown[])[job.firstTime("started") ? 0 : 1]) as string[];
  const run = (word: string, effect = word): Promise<Receipt> => STEPS[word.split(":")[0] as keyof typeof STEPS](input, effect);
  let result: unknown;
  for (const [at, word] of script.entries()) {
    if (word === "crash") {
      job.crashPoint("role");
    } else if (word === "save") {
      await ctx.checkpoint(script.slice(at));
    } else if (word === "ask") {
      result = await ctx.signal("approve", { about: script.slice(at), state: script.slice(at) });
    } else if (word.startsWith("closure:")) {
      await ctx.step("closure", (attempt) => perform(input, word, attempt.idempotencyKey), { idempotent: true });
    } else if (word.endsWith(":url")) {
      const callback = ctx.callback();
      await run(word, callback.url);
      job.crashPoint("role");
      job.firstTime("listening");
      result = await callback.wait();
    } else {
      await Promise.all(word.split("+").map((effect) => run(effect)));
    }
  }
  return result;
}

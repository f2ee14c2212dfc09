/** Test workflows whose steps have their effect, but then fail, hang or time out. See `apps/doubts.py`. */

import { setTimeout } from "node:timers/promises";

import { type Attempt, CancelledError, type Context, NotExecuted, RetryAfter, TerminalError, idempotencyKey, step, stepCancelled } from "rekindle";

import { Job } from "./job.js";

type Receipt = [input: unknown, name: string];
type Value = [first: string[], second: string[], failingUndos: number, usesClosures?: boolean];

const SOON = { attempts: 2, initial: 10 };
const NEVER = { initial: 3_600_000, max: 3_600_000 };

class SoldOut extends Error {}

function runNumber(job: Job, name: string, key = idempotencyKey()): number {
  job.record(`${name} ${String(key)}`);
  let number = 0;
  while (!job.firstTime(`${name}-${number}`)) number += 1;
  return number;
}

async function act(input: unknown, word: string): Promise<Receipt> {
  const job = Job.parse(input);
  const [name = "", endings = ""] = word.split(":");
  const ending = endings.split(",")[runNumber(job, name)];
  if (ending === "raise") throw Object.assign(new Error("refused"), { code: "ECONNREFUSED" });
  if (ending === "reset") throw new Error("no reply", { cause: { code: "ECONNRESET" } });
  if (ending === "refuse") throw new TerminalError("refused");
  if (ending === "die") job.crashPoint("step");
  if (ending?.startsWith("final")) throw Object.assign(new TerminalError("rejected"), { cause: { status: Number(ending.slice(5)) } });
  if (ending === "own") throw new (class PaymentError extends Error {})();
  if (ending === "bug") throw new TypeError("bug");
  if (ending === "sold") throw new SoldOut();
  if (ending === "skip") throw new NotExecuted();
  if (ending === "later") throw new RetryAfter(10);
  if (Number(ending) > 0) throw Object.assign(new Error("failed"), { status: Number(ending) });
  while (ending === "hang" && !job.exists("finish")) {
    if (stepCancelled()) throw new Error("stopped");
    await setTimeout(10);
  }
  while ((ending === "late" || ending === "slow") && !job.exists("caught")) await setTimeout(10);
  if (ending === "slow") {
    await setTimeout(300);
    runNumber(job, "arrive");
  }
  return [ending === "object" ? act : input, name];
}

export function revoke([input, name]: Receipt, attempt: Attempt): void {
  const job = Job.parse(input);
  const number = runNumber(job, `undo-${name}`, attempt.idempotencyKey);
  if ((input as { crash: string }).crash === "kill") job.crashPoint("undo");
  if (number < (job.value as Value)[2]) throw new Error("reset");
}

function search(input: unknown, word: string): Receipt {
  runNumber(Job.parse(input), "find");
  if (word.includes("lost")) throw new NotExecuted();
  return [input, "order"];
}

const STEPS = {
  debit: step("debit", act, { idempotent: true }),
  post: step("post", act, { idempotent: true, timeout: 2000 }),
  lock: step("lock", act, { idempotent: true, compensate: revoke }),
  hold: step("hold", act, { idempotent: true, compensate: revoke, timeout: 2000 }),
  order: step("order", act, { lookup: search, compensate: revoke, timeout: 2000 }),
  ask: step("ask", act, { lookup: search, timeout: 2000 }),
  insist: step("insist", act, { idempotent: true, compensate: revoke, timeout: 2000, retry: SOON }),
  linger: step("linger", act, { idempotent: true, compensate: revoke, retry: NEVER }),
  notify: step("notify", act, { retry: NEVER }),
  plain: step("plain", act),
  vend: step("vend", act, { refusals: SoldOut }),
};

/** The steps that have a compensation, as closures. */
function closure(ctx: Context, input: unknown, word: string): Promise<Receipt> {
  const [name = ""] = word.split(":");
  const options = {
    lock: { idempotent: true },
    hold: { idempotent: true, timeout: 2000 },
    order: { unknown: () => search(input, word), timeout: 2000 },
    insist: { idempotent: true, timeout: 2000, retry: SOON },
    linger: { idempotent: true, retry: NEVER },
  }[name];
  return ctx.step(name, () => act(input, word), { ...options, compensate: revoke, args: [input, word] });
}

export async function play(ctx: Context, input: unknown): Promise<void> {
  const job = Job.parse(input);
  const script = (ctx.restored ?? (job.value as Value)[job.firstTime("started") ? 0 : 1]) as string[];
  for (const [at, word] of script.entries()) {
    if (word === "crash") {
      job.crashPoint("role");
    } else if (word === "save") {
      await ctx.checkpoint(script.slice(at));
    } else if (word === "fail") {
      throw new TerminalError("failed");
    } else {
      try {
        await ((job.value as Value)[3] ? closure(ctx, input, word) : STEPS[word.split(":")[0] as keyof typeof STEPS](input, word));
      } catch (error) {
        if (error instanceof CancelledError) throw error;
        job.firstTime("caught");
      }
    }
  }
}

/** Test workflows whose deterministic role makes other calls after its first crash, as if its code had been edited. See `apps/edits.py`. */

import { type Context, TerminalError, idempotencyKey, step } from "rekindle";

import { Job } from "./job.js";
import { undo } from "./ledger.js";

function perform(input: unknown, item: string): [unknown, string] {
  const job = Job.parse(input);
  job.record(`${item} ${String(idempotencyKey())}`);
  if (item.endsWith("?") && job.firstTime(item)) throw new Error(item);
  return [input, item];
}

const pay = step("pay", perform, { idempotent: true, retry: 2, compensate: undo });
const mail = step("mail", perform, { idempotent: true, varies: ["item"] });

export async function play(ctx: Context, input: unknown): Promise<string[]> {
  const job = Job.parse(input);
  const results: string[] = [];
  for (const word of (job.value as string[][])[job.firstTime("started") ? 0 : 1] ?? []) {
    const [verb, items = ""] = word.split(":");
    if (verb === "crash") {
      job.crashPoint(items);
    } else if (verb === "fail") {
      throw new TerminalError(results.join(" "));
    } else if (verb === "wait") {
      await ctx.signal("go");
    } else if (verb === "sleep") {
      await ctx.sleep(`${items}s`);
    } else if (verb === "mail") {
      results.push((await mail(input, items))[1]);
    } else if (verb === "pay" || ctx.patched("extra", { each: true })) {
      for (const [, item] of await Promise.all(items.split("+").map((it) => pay(input, it)))) results.push(item);
    }
  }
  return results;
}

export async function unguarded(ctx: Context): Promise<void> {
  await ctx.sleep(1);
  for (;;) {
    await ctx.checkpoint(0);
    await ctx.signal("go");
  }
}

/** Workflows without a protocol. workflows.py specifies each. */

import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";

import { App, step } from "rekindle";

import * as doubts from "./doubts.js";
import * as edits from "./edits.js";
import * as keys from "./keys.js";
import { play, undo } from "./ledger.js";

export const app = new App("workflows-typescript", { evictAfter: 100, takeover: "1s" });

app.compensation("undo", undo);
app.workflow("reporting", play, { deterministic: false, onOrphan: "report", checkpointEvery: 1000, claimTimeout: "10m" });
app.workflow("pausing", play, { deterministic: false, onOrphan: "pause", claimTimeout: "10m" });
app.compensation("revoke", doubts.revoke);
app.workflow("doubting", doubts.play, { checkpointEvery: 1 });
app.workflow("wavering", doubts.play, { deterministic: false, onOrphan: "report" });
app.workflow("edited", edits.play, { onChange: "report" });
app.workflow("strict", edits.play, { onChange: "pause" });
app.workflow("unguarded", edits.unguarded, { checkpointEvery: 1 });
keys.declare(app);

function integer(value: unknown): number {
  if (Number.isInteger(value)) return value as number;
  throw new TypeError("expected an integer");
}

const crashOnce = step(
  "crash_once",
  (directory: string) => {
    const marker = join(directory, "crashed");
    if (existsSync(marker)) return;
    writeFileSync(marker, "");
    process.exit(1);
  },
  { idempotent: true },
);

export const double = app.workflow("double", async (_ctx, number: number) => 2 * number);

app.workflow("refund", async (ctx, directory: string) => {
  ctx.label("kind", "refund");
  const callback = ctx.callback({ parse: integer });
  await ctx.publish(callback.url);
  const amount: number = await ctx.call(double, await callback.wait());
  const approved = await ctx.signal<boolean>("approve", { about: amount });
  await crashOnce(directory);
  return [amount, approved, (await ctx.signal("late", { timeout: 10 })) ?? null];
});

app.workflow("webhook", async (ctx) => {
  const callback = ctx.callback({ parse: integer, verify: async ({ query }) => query === "signed" });
  await ctx.publish(callback.url);
  return [await callback.wait(), callback.request?.body.length];
});

app.workflow("reminder", async (ctx) => {
  const callback = ctx.callback({ parse: integer, web: true });
  await ctx.publish(callback.url);
  const answers = [];
  for (const timeout of [10, 10, 3_600_000]) answers.push((await callback.wait({ timeout })) ?? null);
  await ctx.signal("end");
  return answers;
});

app.workflow("named", async (ctx) => {
  const before = ctx.session;
  await ctx.step("one", () => 0, { idempotent: true });
  const after = ctx.session;
  await ctx.step("two", () => 0, { idempotent: true });
  return [before, after, ctx.callback().url];
});

app.workflow(
  "counter",
  async (ctx) => {
    let total = (ctx.restored as number | undefined) ?? 0;
    for (;;) {
      await ctx.checkpoint(total);
      const race = new AbortController();
      const { signal } = race;
      const stop = ctx.signal("stop", { signal }).then(() => undefined);
      const add = await Promise.race([ctx.request("add", { parse: integer, signal }), stop]);
      race.abort();
      if (add === undefined) return total;
      total += add.payload;
      await add.reply(total);
    }
  },
  { checkpointEvery: 1 },
);

app.map(
  "invert",
  (numbers: number[], dividend: number) =>
    numbers.map((number) => {
      if (number < 0) process.exit(1);
      if (number === 0) throw new RangeError("zero");
      return { number, text: `is ${dividend / number}, "roughly"` };
    }),
  {
    items: (job: { numbers: number[]; path: string }) => job.numbers,
    output: (job) => job.path,
    load: () => 12,
    batch: 2,
    workers: 2,
    maxDeadLetters: 2,
  },
);

app.map("square", async (number: number) => number * number, { workers: 1 });

app.map("trim", (text: string) => text.trim(), {
  items: (job: { texts: string[]; path: string }) => job.texts,
  output: (job) => job.path,
  workers: 1,
});

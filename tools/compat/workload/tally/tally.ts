/** A TypeScript revision carries its SDK, so the stored one is a worker of the release that deployed it. */

import { appendFileSync } from "node:fs";

import { App } from "rekindle";

export const app = new App("tally", { keep: "36500d", evictAfter: "100ms" });

app.external("clerk");

app.role("counter", async (ctx) => {
  const perform = (step: string): Promise<string> =>
    ctx.step(step, ({ idempotencyKey }) => {
      appendFileSync(`${process.env.COMPAT_DIR}/effects`, `${JSON.stringify([ctx.session, step, idempotencyKey])}\n`);
      return step;
    });
  const first = await perform("open");
  await ctx.send("clerk", "review", ctx.random());
  await ctx.receive("clerk");
  return [first, await perform("close")];
});

/** The bank's service: `rekindle worker bank.ts --role bank --max-steps 16`. */

import { App, idempotencyKey, step } from "rekindle";

const LIMIT_CENTS = 100_000;

/** Stands in for a ledger that books once per key. */
function book(cents: number): string {
  console.log(`debiting ${cents} with key ${String(idempotencyKey())}`);
  return `paid ${cents}`;
}

const debit = step("debit", book, { idempotent: true });

export const app = new App("purchase", { protocol: "../purchase.scr" });

app.role("bank", async (ctx) => {
  const { payload: cents } = await ctx.receive<number>("shop");
  if (cents > LIMIT_CENTS) return ctx.send("shop", "declined");
  await ctx.send("shop", "authorized");
  // The cluster lets only `capture` through here, and only after the warehouse has shipped.
  await ctx.receive("shop");
  await ctx.send("shop", "captured", await debit(cents));
});

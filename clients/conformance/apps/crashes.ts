/** A test app in which members of a pool crash, and the `crash` branches of the protocol handle their loss. See `apps/crashes.py`. */

import { App, type Context } from "rekindle";


export const app = new App("crashes-typescript", { protocol: "crashes.scr" });

async function main(ctx: Context, items: string[]): Promise<unknown[]> {
  return (await ctx.dispatch("member", items)).map(({ payload }) => payload);
}

async function member(ctx: Context): Promise<void> {
  if (ctx.index === 1) throw new Error("it does not start");
  await ctx.send("main", "hello");
  for (;;) {
    const { label, payload } = await ctx.receive<string>("main");
    if (label === "stop") return;
    if (payload === "poison") throw new Error("poisoned");
    await ctx.sleep("10ms");
    await ctx.send("main", "ready", payload);
  }
}

app.role("main", main);
app.role("member", member, { count: 3 });

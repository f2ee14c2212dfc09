/** A test app for the messaging calls `ask`, `messages` and `link` of a role's context. See `apps/links.py`. */

import { App, type Context } from "rekindle";

export const app = new App("links-typescript", { protocol: "links.scr", evictAfter: 100 });

async function main(ctx: Context, number: number): Promise<unknown[]> {
  let total = 0;
  for (const reply of await ctx.ask<number>("member[*]", "scale", number)) {
    total = (await ctx.ask<number>("adder", "add", reply.payload)).payload;
  }
  await ctx.send("adder", "stop");
  await ctx.publish(await ctx.link("person", "check", { total }, { schemas: { change: { type: "integer" } } }));
  const answer = await ctx.receive("person");
  return [answer.label, answer.payload ?? null];
}

async function member(ctx: Context): Promise<void> {
  for await (const { payload } of ctx.messages<number>("main")) await ctx.send("main", "scaled", payload * ctx.index);
}

async function adder(ctx: Context): Promise<void> {
  let total = 0;
  for await (const { payload } of ctx.messages<number>("main", { until: "stop" })) {
    total += payload;
    await ctx.send("main", "total", total);
  }
}

app.role("main", main);
app.role("member", member, { count: 2 });
app.role("adder", adder);
app.external("person");

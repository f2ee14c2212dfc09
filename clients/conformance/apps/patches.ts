/** Two releases of an app, of which the second adds a role under a patch. See `apps/patches.py`. */

import { App, type Context } from "rekindle";


const IS_NEW = process.env.RELEASE === "2";

export const app = new App("patches", { protocol: IS_NEW ? "patches.scr" : "unpatched.scr", evictAfter: 50 });

async function author(ctx: Context, place: string): Promise<boolean[]> {
  await ctx.send("printer", "draft");
  if (place === "before") await ctx.signal("go");
  const isVetted = IS_NEW && ctx.patched("legal");
  if (isVetted) await ctx.send("lawyer", "vet");
  if (place === "within") await ctx.signal("go");
  await ctx.send("printer", "print");
  if (place === "after") await ctx.signal("go");
  return [isVetted, (await ctx.receive<boolean>("printer")).payload];
}

async function printer(ctx: Context): Promise<void> {
  await ctx.receive("author");
  const isVetted = IS_NEW && ctx.patched("legal");
  if (isVetted) await ctx.receive("lawyer");
  await ctx.receive("author");
  await ctx.send("author", "printed", isVetted);
}

async function lawyer(ctx: Context): Promise<void> {
  await ctx.receive("author");
  await ctx.send("printer", "cleared");
}

app.role("author", author);
app.role("printer", printer);
if (IS_NEW) app.role("lawyer", lawyer);

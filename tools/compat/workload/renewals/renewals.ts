/** Workflows of `billing.py` in TypeScript. An attached worker runs them, so the SDK under test replays a release's journals. */

import { appendFileSync } from "node:fs";

import { App, type Context, idempotencyKey, step } from "rekindle";

export const app = new App("renewals", { keep: "36500d", evictAfter: "100ms" });

function perform(session: string, text: string): string {
  appendFileSync(`${process.env.COMPAT_DIR}/steps`, `${JSON.stringify([session, text, idempotencyKey()])}\n`);
  return `${session} ${text}`;
}

const undo = app.compensation("undo", (receipt: string) => perform(receipt.split(" ")[0] ?? "", "undo reserve"));
const note = step("note", perform);
const quote = step("quote", perform, { readonly: true });
const reserve = step("reserve", perform, { compensate: undo });
const stamp = step("stamp", (call: { session: string; text: string; at: number }) => perform(call.session, call.text));

const draw = (ctx: Context): string => `draw ${ctx.uuid()} ${ctx.random()} ${Number(ctx.now())}`;

async function show(ctx: Context, text: string): Promise<string> {
  await note(ctx.session, text);
  return `${ctx.session} ${text}`;
}

app.workflow("draws", async (ctx) => {
  const first = await show(ctx, draw(ctx));
  await ctx.signal("approve", { about: first });
  return [first, await show(ctx, draw(ctx))];
});

async function subscribe(ctx: Context, savesFirst: boolean): Promise<string[]> {
  const account = draw(ctx);
  if (!ctx.restored) await show(ctx, account);
  const months = (ctx.restored as string[] | undefined) ?? [];
  while (months.length < 4) {
    if (savesFirst) await ctx.checkpoint(months);
    months.push(await show(ctx, draw(ctx)));
    if (months.length === 3) await ctx.signal("approve");
    if (!savesFirst) await ctx.checkpoint(months);
  }
  return [`${ctx.session} ${account}`, ...months];
}

app.workflow("saves_first", (ctx) => subscribe(ctx, true), { checkpointEvery: 1 });
app.workflow("saves_last", (ctx) => subscribe(ctx, false), { checkpointEvery: 1 });

app.workflow("timestamps", async (ctx) => {
  const stamped = (text: string): Promise<string> => stamp({ session: ctx.session, text, at: Date.now() });
  const first = await stamped("open");
  const mails = await Promise.all([stamped("mail ada"), stamped("mail bob")]);
  await ctx.signal("approve");
  return [first, ...mails, await stamped("close")];
});

app.workflow(
  "claims",
  async (ctx) => {
    const { session } = ctx;
    const receipts = [await quote(session, "quote"), await note(session, "charge"), await reserve(session, "reserve")];
    await ctx.signal("approve");
    return receipts;
  },
  { deterministic: false, onOrphan: "pause" },
);

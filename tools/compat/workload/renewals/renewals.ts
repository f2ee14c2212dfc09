/** Workflows of `billing.py` and `refunds.py` in TypeScript. An attached worker runs them, so the SDK under test replays a release's journals. */

import { appendFileSync, existsSync } from "node:fs";

import { App, type Context, idempotencyKey, OutcomeUnknown, step, TerminalError } from "rekindle";

export const app = new App("renewals", { keep: "36500d", evictAfter: "100ms", onChange: "report", onOrphan: "report" });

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

const isHeld = (): boolean => existsSync(`${process.env.COMPAT_DIR}/hold`);
const charge = step("charge", (order: { session: string; cents: number }) => perform(order.session, "charge"));
const open = step("open", (call: { session: string; subject: unknown; at: number }) => perform(call.session, "open"), {
  varies: ["at"],
});

function reserveUnsurely(session: string): string {
  const receipt = perform(session, "reserve");
  if (isHeld()) throw new OutcomeUnknown("no reply");
  return receipt;
}

const unsure = step("unsure", reserveUnsurely, { idempotent: true, compensate: undo });

app.workflow(
  "signed",
  async (ctx) => {
    const { session } = ctx;
    const subject = { tags: new Set(["new", "paid"]), rates: [0.5, null, true], due: new Date(0), name: "Zoë" };
    const first = await open({ session, subject, at: Date.now() });
    const names = isHeld() ? ["ada", "bob"] : ["bob", "ada"];
    const mails = await Promise.all(names.map((name) => note(session, `mail ${name}`)));
    await ctx.signal("approve", { about: { total: 100 } });
    return [first, mails[names.indexOf("ada")], mails[names.indexOf("bob")], await note(session, "close")];
  },
  { onChange: "pause" },
);

app.workflow("repriced", async (ctx) => {
  const receipt = await charge({ session: ctx.session, cents: isHeld() ? 900 : 1500 });
  await ctx.signal("approve");
  return [receipt];
});

app.workflow("patches", async (ctx) => {
  const receipts = [];
  if (!isHeld() && ctx.patched("early")) receipts.push(await show(ctx, "early"));
  receipts.push(await show(ctx, "open"));
  if (ctx.patched("stored")) receipts.push(await show(ctx, "stored"));
  await ctx.signal("approve");
  if (ctx.patched("late")) receipts.push(await show(ctx, "late"));
  return receipts;
});

app.workflow("doubted", async (ctx) => {
  try {
    await unsure(ctx.session);
  } catch (error) {
    if (!(error instanceof OutcomeUnknown)) throw error;
  }
  await ctx.signal("approve");
  throw new TerminalError("declined");
});

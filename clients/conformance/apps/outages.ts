/** A test app whose order steps keep running while servers restart or connections fail. See `apps/outages.py`. */

import { appendFileSync, existsSync, readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";

import { App, type Attempt, type Context, NotExecuted } from "rekindle";


interface Order {
  id: string;
  kind: "once" | "lookup" | "reversible" | "idempotent" | "readonly" | "stream" | "late";
  gate: string;
  blocks?: number;
  seconds?: number;
  bytes?: number;
}

export const app = new App("outages", { takeover: process.env["TAKEOVER"] });

function note(event: string, { id }: Order, { idempotencyKey }: Attempt): void {
  appendFileSync("effects", `${event} ${id} ${process.pid} ${idempotencyKey}\n`);
}

/** Like a thread in Python, it ignores its signal, unless it streams. */
async function charge(ctx: Context, order: Order, attempt: Attempt): Promise<string> {
  const signal = order.kind === "stream" ? attempt.signal : undefined;
  if (signal) await ctx.stream("before");
  note("began", order, attempt);
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1000 * (order.blocks ?? 0));
  await setTimeout(1000 * (order.seconds ?? 0), undefined, { signal });
  while (!existsSync(order.gate)) await setTimeout(100, undefined, { signal });
  if (signal) await ctx.stream("after");
  note("charged", order, attempt);
  return "x".repeat(order.bytes ?? 1);
}

function find({ id }: Order): string {
  if (!readFileSync("effects", "utf8").includes(`charged ${id} `)) throw new NotExecuted();
  return "x";
}

app.workflow("order", async (ctx, order: Order) => {
  const unknown = (): string => find(order);
  const compensate = (_receipt: string, attempt: Attempt): void => note("refunded", order, attempt);
  if (order.kind === "late") {
    const hold = (attempt: Attempt): Promise<string> => charge(ctx, { ...order, gate: "late" }, attempt);
    await ctx.step("hold", hold, { idempotent: true, compensate, timeout: "500ms" }).catch(() => undefined);
  }
  const options = {
    late: {},
    once: {},
    stream: {},
    lookup: { unknown },
    reversible: { unknown, compensate },
    idempotent: { idempotent: true },
    readonly: { readonly: true },
  }[order.kind];
  return (await ctx.step("charge", (attempt) => charge(ctx, order, attempt), options)).length;
});

/** Runs a program of `../generator/replays/readings.py` with the TypeScript SDK, as `readings.py` does with the Python SDK. */

import { randomUUID, webcrypto } from "node:crypto";
import { appendFileSync, readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";

import { App, type Context, current, idempotencyKey, step } from "rekindle";

const BURST = 300;

export const app = new App("generated-typescript-readings", { evictAfter: 1 });

interface Op {
  kind: string;
  id: number;
  ms: number;
  blocks: Op[][];
}

interface Job {
  program: { rounds: Op[][]; shape: string };
  path: string;
}

interface Values {
  times: unknown[];
  numbers: number[];
  uuids: string[];
}

function note(path: string, event: string, id: number, value: unknown = null): void {
  appendFileSync(path, `${JSON.stringify([event, id, current()?.session, "", value, "", 0])}\n`);
}

function read(ctx: Context, path: string, id: number): Values {
  const times = [Date.now(), new Date().toISOString(), Date(), performance.now(), process.hrtime(), String(process.hrtime.bigint())];
  const values = { times, numbers: [Math.random(), Math.random()], uuids: [randomUUID(), ctx.uuid(), webcrypto.randomUUID()] };
  note(path, "read", id, values);
  return values;
}

async function act(path: string, { id, ms }: Op, { uuids }: Values): Promise<[string, string]> {
  await setTimeout(ms);
  note(path, "effect", id, { uuids, key: idempotencyKey() });
  return [path, String(idempotencyKey())];
}

const undo = app.compensation("undo", ([path, key]: [string, string]) => note(path, "undo", 0, key));
const book = step("book", act, { idempotent: true, compensate: undo });
const charge = step("charge", act);

async function run(ctx: Context, path: string, ops: Op[]): Promise<void> {
  for (const op of ops) {
    const { kind, id } = op;
    if (kind === "read") read(ctx, path, id);
    if (kind === "burst") note(path, "read", id, { times: Array.from({ length: BURST }, () => performance.now()).slice(-5), uuids: [] });
    if (kind === "book") await book(path, op, read(ctx, path, id));
    if (kind === "charge") await charge(path, op, { ...read(ctx, path, id), times: [] });
    if (kind === "look" || kind === "line") await ctx.step(kind, () => 0, { readonly: true, args: [] });
    if (kind === "output") await ctx.output(read(ctx, path, id));
    if (kind === "sleep") await ctx.sleep(op.ms);
    if (kind === "gather") await Promise.all(op.blocks.map((block) => run(ctx, path, block)));
    if (kind === "signal") await ctx.signal(`signal-${id}`);
    if (kind === "crash" && !readFileSync(path, "utf8").includes(`["crash",${id},`)) {
      note(path, "crash", id);
      throw new Error("a planned crash");
    }
  }
}

async function readings(ctx: Context, { program, path }: Job): Promise<void> {
  read(ctx, path, 0);
  for (let round = Number(ctx.restored ?? 0); round < program.rounds.length; ) {
    if (program.shape === "head") await ctx.checkpoint(round);
    await run(ctx, path, program.rounds[round] ?? []);
    round += 1;
    if (program.shape === "tail") await ctx.checkpoint(round);
  }
}

app.workflow("readings", readings, { checkpointEvery: 1 });

/** Runs the programs of `--repairs` with the TypeScript SDK, as `repairs.py` does with the Python SDK. */

import { connect } from "node:net";
import { text } from "node:stream/consumers";

import { App, type Attempt, type Context } from "rekindle";

import { requestKill } from "./world.js";

const protocol = "repairs.scr";
export const app = new App("generated-typescript-repairs", { protocol, maxRestarts: 1000, processes: 1 });

type Values = (number | null)[];

/** `../generator/repairs/programs.py` defines the fields. */
interface Call {
  id: number;
  kind: string;
  name: string;
  account: number;
  argument: number | null;
  condition: number | null;
}

interface Block {
  role: string;
  tasks: Call[][];
  reversed_by: number | null;
  checkpoints: string[];
}

interface Origin {
  path: string;
  port: number;
}

interface Job {
  blocks: Block[];
  size: number;
  origin: Origin;
}

interface Request {
  kind: string;
  name: string;
  account: number;
  argument: number;
  key: string;
  url?: string;
  answer?: number;
}

interface Reply {
  origin: Origin;
  value: number;
}

async function exchange({ path, port }: Origin, message: object): Promise<number> {
  const socket = connect(port, "127.0.0.1");
  socket.write(`${JSON.stringify(message)}\n`);
  const value = JSON.parse(await text(socket)) as number | null;
  if (value !== null) return value;
  requestKill({ path, session: "", role: "" });
  return new Promise(() => undefined);
}

async function perform(origin: Origin, request: Request, attempt: Attempt): Promise<Reply> {
  return { origin, value: await exchange(origin, { ...request, key: request.key || attempt.idempotencyKey }) };
}

async function undo({ origin, value }: Reply): Promise<void> {
  await exchange(origin, { undo: value });
}

async function step(ctx: Context, origin: Origin, request: Request): Promise<number> {
  const compensate = ["book", "hold"].includes(request.kind) ? undo : undefined;
  const options = request.kind === "read" ? { readonly: true } : { idempotent: true, compensate };
  const args = [origin, request];
  return (await ctx.step(request.name, (attempt) => perform(origin, request, attempt), { args, ...options })).value;
}

const errand = app.workflow("errand", (ctx, job: { origin: Origin; request: Request }) => step(ctx, job.origin, job.request));

const signoff = app.workflow("signoff", async (ctx, { origin, request }: { origin: Origin; request: Request }) => {
  const link = ctx.callback<number>();
  await step(ctx, origin, { ...request, url: link.url, kind: "offer", name: "offer" });
  return step(ctx, origin, { ...request, url: link.url, kind: "payment", name: "payment", answer: await link.wait() });
});

async function make(ctx: Context, origin: Origin, request: Request): Promise<number> {
  switch (request.kind) {
    case "ask":
      return ctx.signal<number>(request.name, { about: request.argument });
    case "approve":
      return ctx.signal<number>(request.name);
    case "child":
      return ctx.call(errand, { origin, request });
    case "signoff":
      return ctx.call(signoff, { origin, request });
    case "label":
      ctx.label(`account-${request.account}`, String(request.argument));
      return 0;
    case "sleep":
      await ctx.sleep(1);
      return 0;
    default:
      return step(ctx, origin, request);
  }
}

async function runBlock(ctx: Context, origin: Origin, block: Block, values: Values): Promise<void> {
  const valueOf = (id: number | null): number | null => (id === null ? null : (values[id] ?? null));
  const isOdd = (id: number | null): boolean => (valueOf(id) ?? 0) % 2 === 1;
  const holds = block.tasks.flat().filter((call) => call.kind === "hold");
  const keys = new Map(holds.map((call) => [call.id, ctx.uuid()]));
  const runTask = async (calls: Call[]): Promise<void> => {
    for (const { id, kind, name, account, argument, condition } of isOdd(block.reversed_by) ? [...calls].reverse() : calls) {
      if (condition !== null && !isOdd(condition)) continue;
      const request = { kind, name, account, argument: (valueOf(argument) ?? -1) + 1, key: keys.get(id) ?? "" };
      values[id] = await make(ctx, origin, request);
    }
  };
  await Promise.all(block.tasks.map(runTask));
}

async function main(ctx: Context, { blocks, size, origin }: Job): Promise<Values> {
  const [start, saved] = (ctx.restored as [number, Values] | undefined) ?? [0, new Array<null>(size).fill(null)];
  let values: Values = saved;
  for (const [at, block] of [...blocks.entries()].slice(start)) {
    if (block.role === "main") {
      await runBlock(ctx, origin, block, values);
    } else {
      await ctx.send("helper", "work", [at, values]);
      values = (await ctx.receive<Values>("helper")).payload;
    }
    if (block.checkpoints.includes("main")) await ctx.checkpoint([at + 1, values]);
  }
  await ctx.send("helper", "stop");
  await ctx.signal("end");
  return values;
}

async function helper(ctx: Context, { blocks, origin }: Job): Promise<void> {
  for (;;) {
    const { label, payload } = await ctx.receive<[number, Values]>("main");
    if (label === "stop") return;
    const [at, values] = payload;
    const block = blocks[at];
    if (block === undefined) throw new RangeError(`the program has no block ${at}`);
    await runBlock(ctx, origin, block, values);
    await ctx.send("main", "done", values);
    if (block.checkpoints.includes("helper")) await ctx.checkpoint();
  }
}

app.compensation("undo", undo);
for (const target of [app, app.addProtocol("kept", { protocol, keepCheckpoints: 8 })]) {
  target.role("main", main, { checkpointEvery: 1 }).role("helper", helper, { checkpointEvery: 1 });
}

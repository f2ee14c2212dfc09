/** Runs a generated program with the TypeScript SDK, as `interpreter.py` does with the Python SDK. */

import { basename } from "node:path";

import { App, type AppOptions, type Context, OutcomeUnknown, type RoleOptions } from "rekindle";
import { SessionFailed, StepTimeout, TerminalError } from "rekindle";

import { addWorkflows } from "./plans.js";
import type { Job, Op, Round, Step } from "./program.js";
import { purchase, refund } from "./purchases.js";
import { addStops } from "./stops.js";
import { Refused, TIMEOUT_MS, type World, act, isAmongFirst, lookUp, noise, note, undo } from "./world.js";

const protocol = "program.scr";
const { GENERATOR_COMPARISON = "", GENERATOR_TWIN = "" } = process.env;
const environment = { GENERATOR_COMPARISON, GENERATOR_TWIN };
const settings: AppOptions = { protocol, evictAfter: 200, maxRestarts: 5, errors: [Refused], environment };
if (GENERATOR_COMPARISON) Object.assign(settings, { evictAfter: 0, abortTimeout: "1h", processes: 1 });
export const app = new App(["generated-typescript", GENERATOR_TWIN].filter(Boolean).join("-"), settings);

/** The id and the token of each round that a role has finished. */
type Served = [number, number][];

interface Scope {
  ctx: Context;
  world: World;
  /** In a round, the token of its message. */
  token?: number;
  /** In a race, aborts when a branch has won. */
  signal?: AbortSignal;
}

async function runAll(scope: Scope, ops: Op[]): Promise<unknown[]> {
  const values = [];
  for (const op of ops) values.push(await run(scope, op));
  return values;
}

async function run(scope: Scope, op: Op): Promise<unknown> {
  const token = op.noisy ? (scope.token ?? noise(scope.world, op.id)) : 0;
  const value = (await evaluate(scope, op, token)) ?? null;
  if (scope.signal?.aborted) throw scope.signal.reason;
  note(scope.world, "value", op.id, value);
  return value;
}

async function evaluate(scope: Scope, op: Op, token: number): Promise<unknown> {
  const { ctx, world, signal } = scope;
  switch (op.kind) {
    case "step":
      return step(scope, op, token);
    case "purchase":
      return purchase(ctx, world, op);
    case "halt":
      note(world, "halt", op.id);
      return ctx.signal("halt");
    case "draw":
      return [ctx.uuid(), ctx.random(), ctx.now().getTime()];
    case "sleep":
      return ctx.sleep(op.ms, { signal });
    case "output":
      return ctx.output([op.id, token]).then(() => token);
    case "raise":
      if (isAmongFirst(world, 1, "raise", op.id)) throw new Error("a planned failure");
      return null;
    case "ask":
      await ctx.send("user", "ask", op.id);
      return (await ctx.receive("user")).payload;
    case "signal":
      return (await ctx.signal("tick", { timeout: 20 })) ?? (await ctx.signal("tick"));
    case "request": {
      const request = await ctx.request<number>(`request ${op.id}`);
      await request.reply(-request.payload);
      return request.payload;
    }
    case "gather":
      return Promise.all(op.branches.map((branch) => runAll(scope, branch)));
    case "race": {
      const race = new AbortController();
      const inner = { ...scope, signal: race.signal };
      const winner = await Promise.race(op.branches.map(async (branch, index) => [index, await runAll(inner, branch)]));
      race.abort();
      return winner;
    }
    case "child":
      try {
        const job: Job = { program: op.program, path: world.path, origin: [op.id, token] };
        return [token, await ctx.call(app.name, job, { key: op.name })];
      } catch (error) {
        if (error instanceof SessionFailed) return [token, "failed"];
        throw error;
      }
    default: {
      const peer = op.kind === "fragile" ? "fragile" : "helper";
      await ctx.send(peer, op.kind, [op, token]);
      const { label, payload } = await ctx.receive(peer);
      return [label, token, label === "done" ? payload : null];
    }
  }
}

/** Returns a step's receipt, or the kind of its failure. */
async function step({ ctx, world }: Scope, op: Step, token: number): Promise<string> {
  note(world, "begin", op.id, token);
  try {
    const { receipt } = await ctx.step(op.name, (attempt) => act(world, op, token, attempt), {
      args: [op.id, token],
      retry: { attempts: op.attempts, initial: op.backoff_ms, factor: 1 },
      timeout: op.timeout === null ? undefined : TIMEOUT_MS,
      idempotent: op.recovery === "idempotent",
      unknown: op.recovery === "lookup" ? (attempt) => lookUp(world, op, token, attempt) : undefined,
      compensate: op.compensate ? undo : undefined,
      ...(op.limited ? { limit: "slot", limitKey: basename(world.path) } : {}),
    });
    return receipt;
  } catch (error) {
    const kinds = Object.entries({ error: Refused, timeout: StepTimeout, unknown: OutcomeUnknown });
    const failure = kinds.find(([, type]) => error instanceof type)?.[0];
    if (failure === undefined) throw error;
    if (op.catch || (failure !== "timeout" && op.recovery !== "lookup")) return failure;
    note(world, "raise", op.id, failure);
    throw error;
  }
}

/** Runs one round. Returns false after `stop`. */
async function serve({ ctx, world }: Scope, served: Served | undefined): Promise<boolean> {
  const { label, payload } = await ctx.receive<[Round, number]>("main");
  if (label === "stop") return false;
  const [round, token] = payload;
  const values = await runAll({ ctx, world, token }, round.ops);
  if (round.abandon && label !== "timed") {
    note(world, "raise", round.id);
    throw new Error("an abandoned round");
  }
  if (round.abandon) await ctx.sleep("1h");
  served?.push([round.id, token]);
  await ctx.send("main", "done", [served ?? [], values]);
  return true;
}

function enter(ctx: Context, { path, origin }: Job): Scope {
  const world = { path, session: ctx.session, role: ctx.role };
  note(world, "start", origin[0], [ctx.restored !== undefined, origin[1]]);
  return { ctx, world };
}

async function main(ctx: Context, job: Job): Promise<unknown[]> {
  const [scope, { ops, ending, first_draw }] = [enter(ctx, job), job.program];
  if (first_draw !== null) note(scope.world, "value", first_draw, [ctx.uuid(), ctx.now().getTime()]);
  const values = (ctx.restored as unknown[] | undefined) ?? [];
  for (const op of ops.slice(values.length)) {
    if (op.kind === "checkpoint") await ctx.checkpoint(op.repeat ? values : [...values, null]);
    values.push(op.kind === "checkpoint" ? null : await run(scope, op));
  }
  if (ending === "fail" && GENERATOR_COMPARISON) note(scope.world, "ending", 0);
  if (ending === "fail") throw new TerminalError("the planned ending");
  if (ending === "cancel") await ctx.sleep("1h");
  for (const peer of ["helper", "fragile", "user"]) await ctx.send(peer, "stop");
  return values;
}

async function helper(ctx: Context, job: Job): Promise<void> {
  const [scope, program] = [enter(ctx, job), job.program];
  if (ctx.restored === undefined) await runAll(scope, program.setup);
  const served = program.rollback === null ? undefined : ((ctx.restored as Served | undefined) ?? []);
  const save = (): Promise<void> => (served === undefined ? ctx.checkpoint() : ctx.checkpoint(served));
  for (;;) {
    if (program.helper_checkpoint === "head") await save();
    if (!(await serve(scope, served))) return;
    if (program.helper_checkpoint === "tail") await save();
  }
}

async function fragile(ctx: Context, job: Job): Promise<void> {
  const scope = enter(ctx, job);
  const served: Served = [];
  while (await serve(scope, served)) continue;
}

function addRoles(target: App, options: Pick<RoleOptions, "deterministic" | "onDivergence"> = {}): void {
  target.role("main", main, { checkpointEvery: 1, ...options });
  target.role("helper", helper, { checkpointEvery: 2 }).role("fragile", fragile).external("user");
}

app.limit("slot", { concurrent: 1 });
app.compensation("undo", undo);
app.compensation("refund", refund);
addRoles(app);
addRoles(app.addProtocol("nondeterministic", { protocol }), { deterministic: false });
addRoles(app.addProtocol("divergent", { protocol }), { onDivergence: "rollback" });
if (!GENERATOR_COMPARISON) {
  addWorkflows(app);
  addStops(app);
}

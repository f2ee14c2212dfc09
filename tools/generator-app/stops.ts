/** Runs the programs of `--stops` with the TypeScript SDK, as `idioms.py` and `stops.py` do with the Python SDK. */

import { readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";

import { type App, type Attempt, CancelledError, type Context, NotExecuted, TerminalError } from "rekindle";

import { Refused, type World, isAmongFirst, note, requestKill, values } from "./world.js";

const BRIEF_MS = 1;
const NEVER_MS = 3_600_000;
const FIRST_POLL_MS = 5;
const MAX_POLL_MS = 200;
const LINGER_MS = 100;

/** `../generator/stops/programs.py` defines the fields. */
interface Op {
  kind: string;
  id: number;
  blocks?: Op[][];
  long?: boolean;
  recovery?: string;
  reversible?: boolean;
  errors?: number;
  declines?: boolean;
  gate?: string[];
  lingers?: boolean;
  watches?: boolean;
  crash?: string;
}

interface Job {
  op: Op;
  path: string;
  workflow: string;
}

interface Role {
  ctx: Context;
  world: World;
  workflow: string;
  hasFinished: boolean;
}

interface Done {
  world: World;
  op: Op;
}

async function passGate({ path }: World, marks: string[]): Promise<void> {
  const prefixes = marks.map((mark) => `["${mark.replace(" ", '",')},`);
  for (let interval = FIRST_POLL_MS; ; interval = Math.min(1.5 * interval, MAX_POLL_MS)) {
    const ledger = readFileSync(path, "utf8");
    if (prefixes.every((prefix) => ledger.includes(prefix)) || ledger.includes('["open",')) return;
    await setTimeout(interval);
  }
}

async function crash({ world, op }: Done, moment: string): Promise<void> {
  if (op.crash !== moment || !isAmongFirst(world, 1, "crash", op.id)) return;
  requestKill(world);
  await new Promise(() => undefined);
}

async function act(done: Done, { attempt, idempotencyKey }: Attempt): Promise<Done> {
  const { world, op } = done;
  if (attempt <= (op.errors ?? 0)) {
    note(world, "refusal", op.id);
    throw new Refused();
  }
  note(world, "call", op.id);
  try {
    await passGate(world, op.gate ?? []);
    if (op.lingers) await setTimeout(LINGER_MS);
    if (op.declines) throw new TerminalError("declined");
    await crash(done, "before");
    note(world, "effect", op.id, idempotencyKey);
    await crash(done, "after");
    return done;
  } finally {
    note(world, "leave", op.id);
  }
}

function lookUp(done: Done): Done {
  if (values(done.world, "effect", done.op.id).length === 0) throw new NotExecuted();
  return done;
}

async function undo(done: Done): Promise<void> {
  await crash(done, "undo");
  note(done.world, "undo", done.op.id);
}

/** The promises that a role leaves behind have no course to compare. */
function mark(role: Role, event: string, id: number, value: unknown = null): void {
  if (!role.hasFinished) note(role.world, event, id, value);
}

async function run(role: Role, op: Op): Promise<unknown> {
  const { ctx, world, workflow } = role;
  const { blocks = [] } = op;
  const [body = [], handler = []] = blocks;
  const [name, duration] = [`${op.kind}-${op.id}`, op.long ? NEVER_MS : BRIEF_MS];
  const branches = (): Promise<void>[] => blocks.map((block) => runAll(role, block));
  switch (op.kind) {
    case "fail":
      throw new TerminalError("a planned failure");
    case "finally":
      return runAll(role, body).finally(() => runAll(role, handler));
    case "catch":
      return runAll(role, body).catch(() => runAll(role, handler));
    case "cleanup":
      return ctx.cleanup(() => runAll(role, body));
    case "gather":
      return Promise.all(branches());
    case "settle":
      for (const outcome of await Promise.allSettled(branches())) if (outcome.status === "rejected") throw outcome.reason;
      return null;
    case "race":
      return Promise.race(branches());
    case "sleep":
      return ctx.sleep(duration);
    case "signal":
      return ctx.signal(name);
    case "child":
      return ctx.call(workflow, { op, path: world.path, workflow }, { key: name });
    default:
      return ctx.step(name, (attempt) => act({ world, op }, attempt), {
        args: [op.id],
        retry: { attempts: (op.errors ?? 0) + 1, initial: duration, max: duration },
        idempotent: op.recovery === "idempotent",
        unknown: op.recovery === "lookup" ? () => lookUp({ world, op }) : undefined,
        compensate: op.reversible ? undo : undefined,
      });
  }
}

async function runAll(role: Role, ops: Op[]): Promise<void> {
  for (const op of ops) {
    mark(role, "begin", op.id);
    try {
      await run(role, op);
    } catch (error) {
      mark(role, error instanceof CancelledError ? "cancel" : "error", op.id, String(error));
      throw error;
    }
    mark(role, "return", op.id);
  }
}

async function runRole(ctx: Context, { op, path, workflow }: Job): Promise<void> {
  const role = { ctx, world: { path, session: ctx.session, role: ctx.role }, workflow, hasFinished: false };
  mark(role, "start", op.id);
  if (op.watches) {
    ctx.signal("never").catch(() => {
      mark(role, "stopped", op.id);
    });
  }
  try {
    await runAll(role, op.blocks?.[0] ?? []);
  } finally {
    mark(role, "finish", op.id);
    role.hasFinished = true;
  }
}

export function addStops(app: App): void {
  const options = { maxRestarts: 1000, processes: 1, evictAfter: 0, abortTimeout: NEVER_MS, cancelGrace: NEVER_MS };
  app.compensation("release", undo);
  app.workflow("stops", runRole, options);
}

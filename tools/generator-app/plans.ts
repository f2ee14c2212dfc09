/** Runs the oracle's plans with the TypeScript SDK, as `plans.py` does with the Python SDK. */

import { type App, type Context, NotExecuted, OutcomeUnknown, PayloadError, StepTimeout, TerminalError } from "rekindle";

import { SoldOut, reverse, steps } from "./calls.js";
import { Refused, type World, isAmongFirst, noise, note, values } from "./world.js";

/** An action has only the fields of its kind. */
interface Action {
  kind: string;
  id: number;
  argument: number;
  name: string;
  function: string;
  recovery: string;
  reversible?: boolean;
  dependent?: boolean;
  crash?: string;
  durations: number[];
  branches: [Action[], Action[]];
  trouble?: string;
  troubles?: number;
  error?: string;
  is_lost_early?: boolean;
  retries?: number;
  repeats?: number;
  backoff_ms?: number;
  undo_errors?: number;
  drawn?: boolean;
  limited?: boolean;
  timeout_ms?: number;
  detour?: Action[];
}

interface Job {
  path: string;
  plan: { rounds: { variants: Action[][]; saves: string }[]; shape: string; ending: string };
}

interface Errand {
  path: string;
  action: Action;
  basis: string;
}

interface Task {
  ctx: Context;
  world: World;
  basis: string;
}

const MODES = {
  replay: {},
  "replay-pipelined": { commit: "pipelined" },
  patient: { claimTimeout: "1h" },
  report: { claimTimeout: 200 },
  pause: { claimTimeout: 200, onOrphan: "pause" },
  divergent: { claimTimeout: 200 },
} as const;

const SHAPES = [
  ["pair", "pair.scr", 1],
  ["duo", "pair.scr", 1],
  ["pool", "pool.scr", 2],
] as const;

const FAILURES = [
  [OutcomeUnknown, "unknown"],
  [StepTimeout, "timeout"],
  [PayloadError, "unstorable"],
  [TerminalError, "error"],
  [Refused, "error"],
  [SoldOut, "error"],
  [NotExecuted, "error"],
  [RangeError, "error"],
] as const;

function aspectsOf({ kind, reversible, recovery, retries, backoff_ms, trouble, limited }: Action): unknown[] {
  return [
    kind === "read" ? "read" : reversible ? "reversible" : "irreversible",
    recovery,
    retries ? (backoff_ms ?? 0) : "once",
    trouble === "hang" || trouble === "late" ? "timed" : "untimed",
    limited ? "limited" : "free",
  ];
}

async function runStep(task: Task, action: Action, url: string, repeated = 0): Promise<string> {
  const { id, argument, dependent, crash = null, trouble = null, troubles = 0, retries = 0 } = action;
  const request = [id, argument, dependent ? task.basis : "", url].join("|");
  const declared = steps.get([action.name, action.function, ...aspectsOf(action)].join());
  if (declared === undefined) throw new TerminalError(`step ${id} is not declared`);
  try {
    const { undo_errors: undoErrors = 0, error = "", is_lost_early: isLostEarly = false } = action;
    const { receipt } = await declared({ request, world: task.world, id, crash, trouble, troubles, retries, undoErrors, error, isLostEarly });
    note(task.world, "seen", id, receipt);
    task.basis = receipt.slice(receipt.lastIndexOf("|") + 1);
    return receipt;
  } catch (error) {
    const failure = FAILURES.find(([type]) => error instanceof type)?.[1];
    if (failure === undefined) throw error;
    if ((failure === "error" || failure === "timeout") && repeated < (action.repeats ?? 0)) {
      note(task.world, "repeat", id);
      return runStep(task, action, url, repeated + 1);
    }
    note(task.world, failure, id, `${request}|${action.function}|`);
    return failure;
  }
}

async function runWithCleanup(task: Task, { id, branches: [body, cleanup] }: Action): Promise<unknown[]> {
  const results = [];
  note(task.world, "try", id);
  try {
    results.push(await runAll({ ...task }, body));
  } finally {
    note(task.world, "finally", id);
    const work = (): Promise<unknown[]> => runAll({ ...task }, cleanup);
    results.push(await task.ctx.cleanup(work));
  }
  return results;
}

async function race(ctx: Context, durations: number[]): Promise<number> {
  const losers = new AbortController();
  const options = { signal: losers.signal };
  const waits = durations.map((ms): Promise<unknown> => (ms > 0 ? ctx.sleep(ms, options) : ctx.signal("never", options)));
  const winner = await Promise.race(waits.map((wait, index) => wait.then(() => index)));
  losers.abort();
  return winner;
}

async function run(task: Task, action: Action): Promise<unknown> {
  const { ctx, world, basis } = task;
  const subject = `${action.id}|${action.argument}`;
  switch (action.kind) {
    case "child": {
      const job: Errand = { path: world.path, action: { ...action, kind: "step" }, basis: action.dependent ? basis : "" };
      return ctx.call("generated-typescript.errand", job, { key: action.name });
    }
    case "callback": {
      const callback = ctx.callback();
      return [await runStep(task, action, callback.url), await callback.wait()];
    }
    case "question":
      note(world, "wait", action.id);
      if (action.timeout_ms === undefined) return ctx.signal("answer", { about: subject });
      return ctx.signal("answer", { about: subject, timeout: action.timeout_ms });
    case "expiry":
      note(world, "expiry", action.id);
      return ctx.signal("silence", { timeout: action.timeout_ms ?? 0 });
    case "approval":
      await ctx.publish(subject);
      note(world, "wait", action.id);
      return ctx.signal("answer");
    case "publish":
      return ctx.publish(subject);
    case "label":
      ctx.label("subject", subject);
      return null;
    case "output":
      return ctx.output(subject);
    case "race":
      return race(ctx, action.durations);
    case "gather":
      return Promise.all(action.branches.map((branch) => runAll({ ...task }, branch)));
    case "exchange": {
      await ctx.send("helper[*]", "work", [action.branches[0], basis, action.id, action.detour ?? []]);
      const own = await runAll({ ...task }, action.branches[1]);
      return [(await ctx.gather("helper"))[0]?.payload, own];
    }
    case "pool": {
      const items = action.branches.map((branch) => [branch, basis, action.id, []]);
      return (await ctx.dispatch("helper", items)).map((reply) => reply.payload);
    }
    case "try":
      return runWithCleanup(task, action);
    case "raise":
      if (isAmongFirst(world, 1, "raise", action.id)) throw new Error("a planned failure");
      return null;
    default:
      return runStep(task, action, action.drawn ? `urn:uuid:${ctx.uuid()}` : "");
  }
}

async function runAll(task: Task, actions: Action[]): Promise<unknown[]> {
  const results = [];
  for (const action of actions) results.push((await run(task, action)) ?? null);
  return results;
}

async function lead(ctx: Context, { path, plan }: Job): Promise<unknown[]> {
  const world = { path, session: "", role: "main" };
  let [results, choice] = (ctx.restored ?? [[], 0]) as [unknown[], number];
  for (const { variants, saves } of plan.rounds.slice(results.length)) {
    if (saves === "choice") choice ||= noise(world, results.length);
    if (saves !== "nothing") await ctx.checkpoint([results, choice]);
    const variant = Math.min(choice || noise(world, results.length), variants.length) - 1;
    note(world, "variant", results.length, variant);
    results = [...results, [variant, await runAll({ ctx, world, basis: "" }, variants[variant] ?? [])]];
    choice = 0;
  }
  if (plan.ending === "fail" && values(world, "fork", 0).length === 0) {
    note(world, "ending", 0, results);
    throw new TerminalError("the planned ending");
  }
  if (plan.shape === "pair" || plan.shape === "duo") await ctx.send("helper[*]", "stop");
  return results;
}

async function assist(ctx: Context, { path, plan }: Job): Promise<void> {
  const world = { path, session: "", role: "helper" };
  for (;;) {
    await ctx.checkpoint();
    const { label, payload } = await ctx.receive<[Action[], string, number, Action[]]>("main");
    if (label === "stop") return;
    const [actions, basis, id, detour] = payload;
    const isActive = ctx.index === 1 || plan.shape === "pool";
    if (isActive && detour.length > 0 && isAmongFirst(world, 1, "detour", id)) {
      await runAll({ ctx, world, basis }, detour);
      throw new Error("a planned failure");
    }
    await ctx.send("main", "done", await runAll({ ctx, world, basis }, isActive ? actions : []));
  }
}

function errand(ctx: Context, { path, action, basis }: Errand): Promise<string> {
  return runStep({ ctx, world: { path, session: ctx.session, role: "errand" }, basis }, action, "");
}

export function addWorkflows(app: App): void {
  const common = { maxRestarts: 1000, processes: 1, abortTimeout: 5000, onOrphan: "report", commit: "sync" } as const;
  app.compensation("reverse", reverse);
  app.limit("crowd", { concurrent: 20 });
  app.workflow("errand", errand, common);
  for (const [mode, settings] of Object.entries(MODES)) {
    const main = mode === "divergent" ? { onDivergence: "rollback" as const } : { deterministic: mode.startsWith("replay") };
    app.workflow(`solo-${mode}`, lead, { ...common, ...settings, ...main });
    for (const [shape, protocol, count] of SHAPES) {
      const workflow = app.addProtocol(`${shape}-${mode}`, { protocol, ...common, ...settings });
      workflow.role("main", lead, main).role("helper", assist, { count, deterministic: shape !== "duo" });
    }
  }
}

/** Runs the oracle's plans with the TypeScript SDK, as `plans.py` does with the Python SDK. */

import { type App, type Context, NotExecuted, OutcomeUnknown, TerminalError, idempotencyKey, step } from "rekindle";

import { type World, isAmongFirst, noise, note, requestKill, values } from "./world.js";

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

interface Call {
  request: string;
  world: World;
  id: number;
  crash: string | null;
}

interface Done {
  call: Call;
  receipt: string;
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
} as const;

async function crashOnce({ world, id, crash }: Call, place: string): Promise<void> {
  if (crash !== place || !isAmongFirst(world, 1, "crash", id)) return;
  requestKill(world);
  await new Promise(() => undefined);
}

async function perform(call: Call, verb: string): Promise<Done> {
  const receipt = [call.request, verb, idempotencyKey()].join("|");
  await crashOnce(call, "before");
  note(call.world, "effect", call.id, receipt);
  await crashOnce(call, "after");
  return { call, receipt };
}

function lookUp(call: Call): Done {
  const receipt = (values(call.world, "effect", call.id) as string[]).find((it) => it.split("|")[5] === idempotencyKey());
  if (receipt === undefined) throw new NotExecuted();
  return { call, receipt };
}

async function reverse({ call, receipt }: Done): Promise<void> {
  note(call.world, "undo", call.id, receipt);
  await crashOnce(call, "undo");
}

/** A rollback finds only the steps that are declared while the app loads, so each combination is. */
const steps = new Map<string, (call: Call) => Promise<Done>>();
const verbs = { buy: (call: Call) => perform(call, "buy"), sell: (call: Call) => perform(call, "sell") };
const classes = { read: { readonly: true }, reversible: { compensate: reverse }, irreversible: {} };
const recoveries = { idempotent: { idempotent: true }, lookup: { lookup: lookUp }, none: {} };
for (const [verb, act] of Object.entries(verbs)) {
  for (const [kind, ofClass] of Object.entries(classes)) {
    for (const [recovery, ofRecovery] of Object.entries(recoveries)) {
      for (const name of ["a", "b"]) {
        steps.set([name, verb, kind, recovery].join(), step(name, act, { ...ofClass, ...ofRecovery }));
      }
    }
  }
}

async function runStep(task: Task, action: Action, url: string): Promise<string> {
  const { id, argument, dependent, reversible, crash = null } = action;
  const request = [id, argument, dependent ? task.basis : "", url].join("|");
  const kind = action.kind === "read" ? "read" : reversible ? "reversible" : "irreversible";
  const declared = steps.get([action.name, action.function, kind, action.recovery].join());
  if (declared === undefined) throw new TerminalError(`step ${id} is not declared`);
  try {
    const { receipt } = await declared({ request, world: task.world, id, crash });
    task.basis = receipt.slice(receipt.lastIndexOf("|") + 1);
    return receipt;
  } catch (error) {
    if (!(error instanceof OutcomeUnknown)) throw error;
    note(task.world, "unknown", id, `${request}|${action.function}|`);
    return "unknown";
  }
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
      return ctx.signal("answer", { about: subject });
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
      await ctx.send("helper[*]", "work", [action.branches[0], basis]);
      const own = await runAll({ ...task }, action.branches[1]);
      return [(await ctx.gather("helper"))[0]?.payload, own];
    }
    case "raise":
      if (isAmongFirst(world, 1, "raise", action.id)) throw new Error("a planned failure");
      return null;
    default:
      return runStep(task, action, "");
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
    results = [...results, [variant, await runAll({ ctx, world, basis: "" }, variants[variant] ?? [])]];
    choice = 0;
  }
  if (plan.ending === "fail" && values(world, "fork", 0).length === 0) throw new TerminalError("the planned ending");
  if (plan.shape === "pair") await ctx.send("helper[*]", "stop");
  return results;
}

async function assist(ctx: Context, { path }: Job): Promise<void> {
  const world = { path, session: "", role: "helper" };
  for (;;) {
    await ctx.checkpoint();
    const { label, payload } = await ctx.receive<[Action[], string]>("main");
    if (label === "stop") return;
    const [actions, basis] = payload;
    await ctx.send("main", "done", await runAll({ ctx, world, basis }, ctx.index === 1 ? actions : []));
  }
}

function errand(ctx: Context, { path, action, basis }: Errand): Promise<string> {
  return runStep({ ctx, world: { path, session: ctx.session, role: "errand" }, basis }, action, "");
}

export function addWorkflows(app: App): void {
  const common = { maxRestarts: 1000, processes: 1, abortTimeout: 5000 };
  app.compensation("reverse", reverse);
  app.workflow("errand", errand, common);
  for (const [mode, settings] of Object.entries(MODES)) {
    const deterministic = mode.startsWith("replay");
    app.workflow(`solo-${mode}`, lead, { ...common, ...settings, deterministic });
    const pair = app.addProtocol(`pair-${mode}`, { protocol: "pair.scr", ...common, ...settings });
    pair.role("main", lead, { deterministic }).role("helper", assist, { count: 1 });
  }
}

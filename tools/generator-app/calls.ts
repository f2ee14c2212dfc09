/** The steps of plans, as in `calls.py`. */

import { createHash } from "node:crypto";
import { setTimeout } from "node:timers/promises";

import { NotExecuted, TerminalError, current, idempotencyKey, step } from "rekindle";

import { Refused, type World, isAmongFirst, note, requestKill, values } from "./world.js";

const TIMEOUT_MS = 300;
const DELAY_MS = 500;

export interface Call {
  request: string;
  world: World;
  id: number;
  crash: string | null;
  trouble: string | null;
  troubles: number;
  retries: number;
  undoErrors: number;
  error: string;
  isLostEarly: boolean;
}

interface Done {
  call: Call;
  receipt: string;
  unstorable?: () => void;
}

async function crashOnce({ world, id, crash }: Call, place: string): Promise<void> {
  if (crash !== place || !isAmongFirst(world, 1, "crash", id)) return;
  requestKill(world);
  await new Promise(() => undefined);
}

export class SoldOut extends Error {}

function failure({ world, id, trouble, error }: Call, receipt: string): Error {
  if (trouble !== "lost") note(world, "raised", id, receipt);
  if (Number(error) > 0) return Object.assign(new Refused(), { status: Number(error) });
  if (error === "own") return new SoldOut();
  if (error === "skip") return new NotExecuted();
  if (error === "bug") return new RangeError("a planned error");
  return Object.assign(new Refused(), { code: trouble === "lost" ? "ECONNRESET" : error === "unique" ? "23505" : "ECONNREFUSED" });
}

async function perform(call: Call, verb: string): Promise<Done> {
  const { world, id } = call;
  const request = `${call.request}|${verb}`;
  const key = request.includes("urn:uuid:") ? createHash("sha256").update(request).digest("hex") : idempotencyKey();
  const receipt = [request, key].join("|");
  await crashOnce(call, "before");
  const trouble = isAmongFirst(world, call.troubles, "trouble", id) ? call.trouble : null;
  const isLast = (current()?.attempt ?? 1) > call.retries;
  if (trouble === "refuse" || (trouble === "lost" && call.isLostEarly)) throw failure(call, receipt);
  if (trouble === "decline" && !values(world, "effect", id).includes(receipt)) throw new TerminalError("declined");
  if (trouble === "late") {
    note(world, "sent", id);
    await setTimeout(DELAY_MS);
  }
  note(world, "effect", id, receipt);
  switch (trouble) {
    case "reset":
    case "lost":
      throw failure(call, receipt);
    case "hang":
      await setTimeout(DELAY_MS);
      throw new Refused();
    case "late":
      note(world, "arrived", id);
      if (isLast) return { call, receipt };
      break;
    case "unstorable":
      return { call, receipt, unstorable: () => undefined };
    case "slow":
      await setTimeout(DELAY_MS);
      break;
    default:
  }
  await crashOnce(call, "after");
  note(world, "return", id, receipt);
  return { call, receipt };
}

function lookUp(call: Call): Done {
  const receipt = (values(call.world, "effect", call.id) as string[]).find((it) => it.split("|")[5] === idempotencyKey());
  if (receipt === undefined) throw new NotExecuted();
  note(call.world, "return", call.id, receipt);
  return { call, receipt };
}

export async function reverse({ call, receipt }: Done): Promise<void> {
  if (isAmongFirst(call.world, call.undoErrors, "undo error", call.id)) throw new Refused();
  note(call.world, "undo", call.id, receipt);
  await crashOnce(call, "undo");
}

/** The options of a step by aspect. A declared step has a fixed `limitKey`, so all plans share one limit. */
const ASPECTS: Record<string, object>[] = [
  { reversible: { compensate: reverse }, irreversible: {}, read: { readonly: true } },
  { idempotent: { idempotent: true }, lookup: { lookup: lookUp }, none: {} },
  { once: {}, ...Object.fromEntries([0, 20, 1500].map((ms) => [ms, { retry: { attempts: 3, initial: ms, factor: 1 } }])) },
  { untimed: {}, timed: { timeout: TIMEOUT_MS } },
  { free: {}, limited: { limit: "crowd" } },
];
const VERBS = { buy: (call: Call) => perform(call, "buy"), sell: (call: Call) => perform(call, "sell") };

/** A rollback finds only the steps that are declared while the app loads, so each combination is. */
export const steps = new Map<string, (call: Call) => Promise<Done>>();

function declareSteps(chosen: string[], options: object): void {
  const aspect = ASPECTS[chosen.length];
  if (aspect !== undefined) {
    for (const [choice, more] of Object.entries(aspect)) declareSteps([...chosen, choice], { ...options, ...more });
    return;
  }
  for (const [verb, act] of Object.entries(VERBS)) {
    for (const name of ["a", "b"]) steps.set([name, verb, ...chosen].join(), step(name, act, options));
  }
}

declareSteps([], { refusals: SoldOut });

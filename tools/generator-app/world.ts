/** The external system on which steps act. `world.py` describes it. */

import { randomUUID } from "node:crypto";
import { appendFileSync, existsSync, readFileSync } from "node:fs";
import { dirname } from "node:path";
import { setTimeout } from "node:timers/promises";

import { type Attempt, NotExecuted, OutcomeUnknown } from "rekindle";

import type { Step } from "./program.js";

export const TIMEOUT_MS = 100;
const LIMITED_DURATION_MS = 5;
const KILL_POLL_MS = 20;
const PROCESS = `${process.pid}-${randomUUID().slice(0, 8)}`;

let isWatching = false;

export class Refused extends Error {}

/** A role's access to its program's file. */
export interface World {
  path: string;
  session: string;
  role: string;
}

/** The result of a step, with all that its compensation needs. */
export interface Done {
  world: World;
  id: number;
  receipt: string;
}

export function note({ path, session, role }: World, event: string, id: number, value: unknown = null): void {
  appendFileSync(path, `${JSON.stringify([event, id, session, role, value, PROCESS, (performance.timeOrigin + process.uptime() * 1000) / 1000])}\n`);
}

export function values({ path, session }: World, event: string, id: number): unknown[] {
  const prefix = `["${event}",${id},"${session}",`;
  const lines = readFileSync(path, "utf8").split("\n").slice(0, -1);
  return lines.filter((line) => line.startsWith(prefix)).map((line) => (JSON.parse(line) as unknown[])[4]);
}

/** Notes the event unless it has happened `count` times. */
export function isAmongFirst(world: World, count: number, event: string, id: number): boolean {
  if (count === 0 || values(world, event, id).length >= count) return false;
  note(world, event, id);
  return true;
}

export function noise(world: World, id: number): number {
  isAmongFirst(world, 3, "noise", id);
  return values(world, "noise", id).length;
}

export function requestKill({ path, role }: World): void {
  const order = `${dirname(path)}/kill-${PROCESS}`;
  if (!isWatching) setInterval(() => existsSync(order) && process.kill(process.pid, "SIGKILL"), KILL_POLL_MS).unref();
  isWatching = true;
  appendFileSync(`${dirname(path)}/kills`, `${JSON.stringify([PROCESS, role])}\n`);
}

export async function act(world: World, op: Step, token: number, { idempotencyKey, signal }: Attempt): Promise<Done> {
  const { id, timeout } = op;
  const receipt = `${id}/${token}/${idempotencyKey}`;
  note(world, "call", id, receipt);
  if (isAmongFirst(world, op.errors, "refusal", id)) throw new Refused();
  if (timeout !== null && isAmongFirst(world, 1, timeout, id)) {
    await (timeout === "late" ? setTimeout(2 * TIMEOUT_MS) : setTimeout(2 ** 30, undefined, { signal }));
  } else if (op.limited) {
    await setTimeout(LIMITED_DURATION_MS);
  }
  const crashes = op.crash !== null && isAmongFirst(world, 1, "crash", id);
  if (!(crashes && (op.crash === "before" || op.crash === "lost request"))) note(world, "effect", id, receipt);
  if (!crashes) return { world, id, receipt };
  if (op.crash?.startsWith("lost")) throw new OutcomeUnknown(op.crash);
  requestKill(world);
  return new Promise(() => undefined);
}

export function lookUp(world: World, op: Step, token: number, { idempotencyKey }: Attempt): Done {
  const { id } = op;
  const prefix = `${id}/${token}/`;
  note(world, "lookup", id, prefix + idempotencyKey);
  if (isAmongFirst(world, op.lookup_errors, "lookup error", id)) throw new Refused();
  const undone = (values(world, "undo", id) as string[][]).map(([receipt]) => receipt);
  const receipt = (values(world, "effect", id) as string[]).find((it) => it.startsWith(prefix) && !undone.includes(it));
  if (receipt === undefined) throw new NotExecuted();
  return { world, id, receipt };
}

export function undo({ world, id, receipt }: Done, { idempotencyKey }: Attempt): void {
  note(world, "undo", id, [receipt, idempotencyKey]);
}

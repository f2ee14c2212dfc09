/** The outside world of edited programs. `outside.py` describes it. */

import { join } from "node:path";
import { setTimeout } from "node:timers/promises";

import { type Attempt, NotExecuted, current } from "rekindle";

import { type World, note, values } from "./world.js";

const TIMER_MS = 10;

export type Request = [item: string, amount: number, note: string];

function world(): World {
  const [parent = ""] = current()?.session.split(":") ?? [];
  return { path: join(process.env.LEDGERS ?? "", parent), session: "", role: "" };
}

function isEdited(): boolean {
  return values(world(), "edit", 0).length > 0;
}

function describe(service: string, request: Request): string {
  return `${request.join("|")}||${service}|`;
}

export async function act(key: string | undefined, service: string, request: Request, isFlaky = false): Promise<string> {
  if (isFlaky && !values(world(), "refusal", 0).includes(key)) {
    note(world(), "refusal", 0, key);
    throw new Error("busy");
  }
  const receipt = describe(service, request) + String(key);
  const [point, held] = values(world(), "stop", 0)[0] as [string, string];
  const isHeld = held === describe(service, request).replace(/=[^|]*/, "") && !isEdited();
  if (!isHeld || point === "after") note(world(), "effect", 0, receipt);
  if (isHeld) {
    note(world(), "halt", 0, receipt);
    await new Promise(() => undefined);
  }
  return receipt;
}

export function lookUp({ idempotencyKey }: Attempt): string {
  const receipt = (values(world(), "effect", 0) as string[]).find((effect) => effect.endsWith(`|${idempotencyKey}`));
  if (receipt === undefined) throw new NotExecuted();
  return receipt;
}

export function undo(receipt: string): void {
  note(world(), "undo", 0, receipt);
}

export async function keep(kept: unknown[], service: string, request: Request, call: Promise<unknown>): Promise<void> {
  kept.push([describe(service, request), (await call) ?? null]);
  note(world(), "seen", 0, kept.length);
}

export async function later(rank: number, call: () => Promise<void>): Promise<void> {
  await setTimeout(TIMER_MS * (isEdited() ? 3 - rank : rank));
  await call();
}

export function clock(): string {
  return isEdited() ? "time2" : "time1";
}

/** A set that the edit reverses, as if it were filled from a query without an order. */
export function unordered<T>(members: T[]): Set<T> {
  return new Set(isEdited() ? members.reverse() : members);
}

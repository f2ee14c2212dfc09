/** Flow control: the keys, priorities and sizes of sessions, and the limits of steps. */

import { milliseconds } from "./durations.js";
import { AppError, UsageError } from "./errors.js";

const MAX_COUNT = 2 ** 32 - 1;
const KEY_CHARACTERS = 1000;

/** A limit needs `rate`, `concurrent` or both. */
export interface LimitOptions {
  /** How often an attempt may start, such as "10/s", "600/m" or "100/15m". */
  rate?: string;
  /** How many attempts may run at once. */
  concurrent?: number;
  /** How many attempts may start ahead of the rate. Default: those of one second, and at least 1. */
  burst?: number;
}

/** @internal The limit in a `step` frame. */
export interface StepLimit {
  readonly name: string;
  readonly key: string;
}

/** @internal Returns a limit as the manifest has it. */
export function declareLimit(name: string, { rate, concurrent, burst, ...rest }: LimitOptions): object {
  const [misspelt] = Object.keys(rest);
  if (misspelt !== undefined) throw new AppError(`limit \`${name}\` has no option \`${misspelt}\``);
  for (const [option, count] of Object.entries({ concurrent, burst })) {
    if (count === undefined || isCount(count)) continue;
    throw new AppError(`limit \`${name}\`: \`${option}\` must be an integer of at least 1, but is ${String(count)}`);
  }
  if (rate === undefined && (concurrent === undefined || burst !== undefined)) {
    throw new AppError(`limit \`${name}\` needs \`rate: "10/s"\`${burst ? "" : ", `concurrent: 5` or both"}`);
  }
  return { rate: rate === undefined ? undefined : { ...parseRate(name, rate), burst }, concurrent };
}

function parseRate(name: string, rate: string): { count: number; period_ms: number } {
  const [, count, length, unit] = /^\s*(\d+)\s*\/\s*([\d.]*)\s*([a-z]+)\s*$/.exec(String(rate)) ?? [];
  const invalid = `limit \`${name}\`: \`rate\` must be like "10/s", "600/m" or "100/15m", but is "${String(rate)}"`;
  let periodMs;
  try {
    periodMs = milliseconds(`${length || 1}${unit}`);
  } catch (cause) {
    throw new AppError(invalid, { cause });
  }
  if (!isCount(Number(count)) || periodMs === 0) throw new AppError(invalid);
  return { count: Number(count), period_ms: periodMs };
}

function isCount(value: number): boolean {
  return Number.isInteger(value) && value >= 1 && value <= MAX_COUNT;
}

/** @internal Checks the options `limit` and `limitKey` of a step. */
export function stepLimit(
  declared: ReadonlyMap<string, object>,
  step: string,
  name: string | undefined,
  key: string | number | undefined,
): StepLimit | undefined {
  if (name === undefined && key === undefined) return undefined;
  if (name !== undefined && declared.has(name)) return { name, key: flowKey(key) };
  const known = [...declared.keys()].map((known) => `\`${known}\``).join(", ") || "none";
  throw new UsageError(
    `step \`${step}\` names the limit \`${name}\`, but the app's limits are: ${known}; declare it with \`app.limit\``,
  );
}

/** @internal */
export function flowKey(key: string | number | undefined): string {
  // Encoding replaces a surrogate that the cut has left alone.
  return Buffer.from(String(key ?? "").slice(0, KEY_CHARACTERS)).toString();
}

/** @internal Returns valid sizes of families, or throws `Problem`. */
export function checkSizes(sizes: Readonly<Record<string, number>> = {}, Problem: new (message: string) => Error) {
  for (const [family, size] of Object.entries(sizes)) {
    if (!isCount(size)) throw new Problem(`the size of \`${family}\` must be a positive integer, but is ${String(size)}`);
  }
  return sizes;
}

/** @internal Returns a valid priority, or throws `Problem`. */
export function checkPriority(priority: number | undefined, Problem: new (message: string) => Error): number {
  if (priority === undefined || priority === (priority | 0)) return priority ?? 0;
  throw new Problem(`\`priority\` must be a 32-bit integer, but is ${String(priority)}`);
}

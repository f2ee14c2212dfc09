/** Declares and checks the options of flow control: the keys, priorities and sizes of sessions, and the limits of steps. */

import { milliseconds } from "./durations.js";
import { AppError, UsageError } from "./errors.js";

const MAX_COUNT = 2 ** 32 - 1;
const KEY_CHARACTERS = 1000;
const MAX_LIMITS = 4;

/** A limit needs `rate`, `concurrent` or both. */
export interface LimitOptions {
  /** How often an attempt may start, such as "10/s", "600/m" or "100/15m". */
  rate?: string;
  /** How many attempts may run at once. */
  concurrent?: number;
  /** How many attempts may start ahead of the rate. Default: those of one second, and at least 1. */
  burst?: number;
}

/**
 * One of a step's limits. A function gets the step's arguments. It runs in the role, also in a replay, so it must have no effect.
 *
 * ```ts
 * limit: ["provider", { name: "tenant", key: (ask: Ask) => ask.tenant }, { name: "tokens", cost: estimate }]
 * ```
 */
export interface Permit {
  /** A limit that `app.limit` declares. */
  readonly name: string;
  /** Each value has the whole limit to itself. */
  readonly key?: string | number | ((...values: never[]) => string | number | undefined);
  /**
   * Each attempt counts so often against the limit's `rate`, and once against `concurrent`. It is rounded up, to at least 1. An attempt
   * that costs more than `burst` waits until the whole burst is available, and later attempts wait until the rate has made up for the rest.
   */
  readonly cost?: number | ((...values: never[]) => number);
}

/** The option `limit` of a step: up to four. Several limits or a cost need feature level 12. */
export type Limits = string | Permit | readonly (string | Permit)[];

interface Demand {
  readonly name: string;
  readonly key: string;
  readonly cost?: number;
}

/** @internal The limits in a `step` frame. Only a list has costs. */
export type StepLimit = Demand | readonly Demand[];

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

/** @internal */
export function isCount(value: number): boolean {
  return Number.isInteger(value) && value >= 1 && value <= MAX_COUNT;
}

/** @internal Checks the options `limit` and `limitKey` of a step, and returns the permits that they stand for. */
export function namedPermits(step: string, limit: Limits | undefined, limitKey?: string | number): Permit[] {
  if (typeof limit === "string") return [{ name: limit, key: limitKey }];
  if (limitKey !== undefined) throw new UsageError(`step \`${step}\`: \`limitKey\` needs the name of one limit; in a list, write \`{ name, key }\``);
  const permits = [limit ?? []].flat().map((item): Permit => (typeof item === "string" ? { name: item } : { ...item }));
  if (permits.length > MAX_LIMITS) throw new UsageError(`step \`${step}\` names ${permits.length} limits, but a step has at most ${MAX_LIMITS}`);
  for (const permit of permits) {
    if (typeof permit.name === "string" && Object.keys(permit).every((field) => ["name", "key", "cost"].includes(field))) continue;
    throw new UsageError(`step \`${step}\`: \`limit\` must be the name of a limit, \`{ name, key, cost }\`, or a list of them`);
  }
  return permits;
}

/** @internal For a step that wraps the user's function: the functions of the permits get `value` instead of the step's arguments. */
export function withArgument(permits: readonly Permit[], value: unknown): Permit[] {
  return permits.map(({ name, key, cost = 1 }) => ({ name, key: () => applied(key, () => [value]), cost: () => applied(cost, () => [value]) }));
}

function applied<T extends string | number | undefined>(option: T | ((...values: never[]) => T), values: () => unknown[]): T {
  return typeof option === "function" ? option(...(values() as never[])) : option;
}

/** @internal The limits of a call with these arguments. */
export function stepLimit(
  declared: ReadonlyMap<string, object>,
  step: string,
  permits: readonly Permit[],
  values: () => unknown[],
): StepLimit | undefined {
  const demands = permits.map(({ name, key, cost = 1 }): Demand => {
    if (!declared.has(name)) {
      const known = [...declared.keys()].map((known) => `\`${known}\``).join(", ") || "none";
      throw new UsageError(`step \`${step}\` names the limit \`${name}\`, but the app's limits are: ${known}; declare it with \`app.limit\``);
    }
    const tokens = applied(cost, values);
    if (typeof tokens !== "number" || !(tokens >= 0 && tokens <= MAX_COUNT)) {
      throw new UsageError(`the cost for limit \`${name}\` must be a number from 0 to ${MAX_COUNT}, but is ${String(tokens)}`);
    }
    return { name, key: flowKey(applied(key, values)), ...(tokens > 1 && { cost: Math.ceil(tokens) }) };
  });
  return demands.length > 1 || demands[0]?.cost !== undefined ? demands : demands[0];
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

import { UsageError } from "./errors.js";

/** Milliseconds, or text such as "30s" or "1h 30m". Text without a unit is seconds, as in the CLI. */
export type Duration = number | string;

const MAX_MS = 2 ** 50;
/** `setTimeout` fires at once above this. */
const MAX_TIMER_MS = 2 ** 31 - 1;
const UNITS: readonly [RegExp, number][] = [
  [/^(ns|nsec|nanos|nanoseconds?)$/, 1e-6],
  [/^(us|µs|usec|microseconds?)$/, 1e-3],
  [/^(ms|msecs?|millis|milliseconds?)$/, 1],
  [/^(s|secs?|seconds?)$/, 1000],
  [/^(m|mins?|minutes?)$/, 60_000],
  [/^(h|hrs?|hours?)$/, 3_600_000],
  [/^(d|days?)$/, 86_400_000],
  [/^(w|wks?|weeks?)$/, 604_800_000],
  [/^months?$/, 2_630_016_000],
  [/^(y|yrs?|years?)$/, 31_557_600_000],
];
const PART = /(\d+(?:\.\d+)?)\s*(\p{L}+)\s*/gu;
const SECONDS = /^\d+(\.\d*)?(e[+-]?\d+)?$/i;

/** @internal Converts to whole milliseconds. Rounds up, because 0 often means "none". A negative duration is 0. */
export function milliseconds(duration: Duration): number {
  const value = typeof duration === "string" ? parse(duration.trim()) : duration;
  if (!Number.isFinite(value)) {
    throw new UsageError(
      `"${String(duration)}" is not a duration: use milliseconds, or text such as "30s" or "1h 30m"`,
    );
  }
  return Math.min(Math.max(0, Math.ceil(Number(value.toFixed(6)))), MAX_MS);
}

function parse(text: string): number {
  if (SECONDS.test(text)) return Number(text) * 1000;
  if (text === "" || text.replace(PART, "") !== "") return NaN;
  let total = 0;
  for (const [, count, unit = ""] of text.matchAll(PART)) {
    if (unit === "M") throw new UsageError(`"${text}" is ambiguous: write "m" for minutes, or spell out "months"`);
    total += Number(count) * (UNITS.find(([names]) => names.test(unit.toLowerCase()))?.[1] ?? NaN);
  }
  return total;
}

/** @internal `setTimeout` for any length. Returns the function that clears it. */
export function after(ms: number, callback: () => void): () => void {
  let timer: ReturnType<typeof setTimeout>;
  const wait = (left: number): void => {
    timer = left > MAX_TIMER_MS ? setTimeout(wait, MAX_TIMER_MS, left - MAX_TIMER_MS) : setTimeout(callback, left);
  };
  wait(ms);
  return () => clearTimeout(timer);
}

import { type Duration, milliseconds } from "./durations.js";
import { RekindleError, TerminalError, UsageError } from "./errors.js";
import { unixMs } from "./real-time.js";

/** A subclass of `Error`. */
export type ErrorClass = abstract new (...parameters: never[]) => Error;

const EMPTY_HEADER_MS = 1000;
/** Some providers send a Unix time, in seconds or milliseconds. As a delay, it would be more than thirty years. */
const MIN_UNIX_TIME = 1e9;

/** `fetch` joins the values of a repeated header with commas. A date without a zone is in the form of `asctime`, which means GMT. */
function fromHeader(text: string): Duration | Date {
  if (text.trim() === "") return EMPTY_HEADER_MS;
  if (/^\d{4}-.*T.*(Z|[-+]\d\d:\d\d)$/.test(text)) return new Date(text);
  if (text.includes(":")) return new Date(text.includes(" GMT") ? text.slice(0, text.indexOf(" GMT") + 4) : `${text} GMT`);
  const seconds = Math.max(...text.split(", ").map(Number));
  if (Number.isNaN(seconds)) return text;
  if (seconds >= MIN_UNIX_TIME * 1000) return new Date(seconds);
  return seconds >= MIN_UNIX_TIME ? new Date(seconds * 1000) : Math.max(seconds, 0) * 1000;
}

/**
 * Throw this in a step to have it attempted again after `delay`, under the same idempotency key.
 *
 * The delay replaces the wait of the step's `retry`, and the attempt counts against its `attempts`. A step without `retry` gets ten.
 */
export class RetryAfter extends RekindleError {
  override readonly code: string = "RETRY_AFTER";
  readonly retryAfterMs: number;

  /** @param delay A duration, a time, or the text of a `Retry-After` header. */
  constructor(delay: Duration | Date, message?: string, options?: { cause?: unknown }) {
    const end = typeof delay === "string" ? fromHeader(delay) : delay;
    const ms = milliseconds(end instanceof Date ? end.getTime() - unixMs() : end);
    super(message ?? `the step asks for a retry in ${ms / 1000} s`, options);
    this.retryAfterMs = ms;
  }
}

/** When and how often a step is attempted again. The waits between attempts are durable timers. */
export interface Retry {
  /** The errors to retry: classes, or a predicate. Default: all. `TerminalError` is never retried, and `RetryAfter` always. */
  on?: ErrorClass | readonly ErrorClass[] | ((error: unknown) => boolean);
  /** The most attempts, including the first; `Infinity` for no limit. Default: 10. */
  attempts?: number;
  /** The wait after the first attempt. Default: 100 ms. */
  initial?: Duration;
  /** The longest wait. Default: one minute. */
  max?: Duration;
  /** Multiplies the wait after each attempt. Default: 2. */
  factor?: number;
  /**
   * Lengthens each wait by a random part of up to a half, so that sessions which fail together do not retry together, but never
   * beyond `max`. A constant wait, whose `initial` reaches `max`, is up to a tenth longer. The test kit waits without jitter.
   * Default: true.
   */
  jitter?: boolean;
  /**
   * What follows the last attempt. "throw", the default, gives the error to the caller. "pause" pauses the session inside the step, so
   * no `finally` block has run. A resume makes as many attempts again, and a repair can supply the result.
   */
  then?: "throw" | "pause";
}

/** @internal A validated `Retry`. */
export class RetryPolicy {
  readonly #on: Retry["on"];
  readonly #attempts: number;
  readonly #initialMs: number;
  readonly #maxMs: number;
  readonly #factor: number;
  readonly #jitter: boolean;
  readonly #pauses: boolean;

  constructor(retry: Retry | number) {
    const settings: Retry = typeof retry === "number" ? { attempts: retry } : retry;
    this.#on = settings.on;
    this.#attempts = settings.attempts ?? 10;
    this.#initialMs = milliseconds(settings.initial ?? 100);
    this.#maxMs = milliseconds(settings.max ?? 60_000);
    this.#factor = settings.factor ?? 2;
    this.#jitter = settings.jitter ?? true;
    this.#pauses = settings.then === "pause";
    if (this.#pauses ? !Number.isInteger(this.#attempts) : (settings.then ?? "throw") !== "throw") {
      throw new UsageError('`retry`: `then` must be "throw", or "pause" with a whole number of `attempts`');
    }
    if (!(this.#attempts >= 1 && this.#factor >= 1)) {
      throw new UsageError("`retry`: `attempts` and `factor` must be at least 1");
    }
  }

  /** Whether another attempt follows after number `attempt`, counted from 1, threw `error`. */
  allows(error: unknown, attempt: number): boolean {
    const on = this.#on;
    if (error instanceof TerminalError || (attempt >= this.#attempts && !this.#pauses)) return false;
    if (on === undefined || error instanceof RetryAfter) return true;
    if (typeof on !== "function") return on.some((type) => error instanceof type);
    return isErrorClass(on) ? error instanceof on : Boolean(on(error));
  }

  backoff(mayJitter: boolean): Backoff {
    const [initial_ms, max_ms, factor] = [this.#initialMs, this.#maxMs, this.#factor].map((it) => Math.min(it, 2 ** 50)) as [number, number, number];
    return { initial_ms, max_ms, factor, jitter: this.#jitter && mayJitter, pause_after: this.#pauses ? Math.min(this.#attempts, 2 ** 32 - 1) : undefined };
  }
}

/** @internal The part of a policy from which the agent computes the waits. */
export interface Backoff {
  initial_ms: number;
  max_ms: number;
  factor: number;
  jitter: boolean;
  pause_after: number | undefined;
}

/** @internal The policy of a step without `retry`, which retries only `RetryAfter`. */
export const ON_REQUEST = new RetryPolicy({ on: [] });

/** @internal */
export function isErrorClass(value: unknown): value is ErrorClass {
  return value === Error || (typeof value === "function" && value.prototype instanceof Error);
}

import { type Duration, milliseconds } from "./durations.js";
import { TerminalError, UsageError } from "./errors.js";

/** A subclass of `Error`. */
export type ErrorClass = abstract new (...parameters: never[]) => Error;

/** When and how often a step is attempted again. The waits between attempts are durable timers. */
export interface Retry {
  /** The errors to retry: classes, or a predicate. Default: all. `TerminalError` is never retried. */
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
   * Lengthens each wait by a random part of up to a half, so that sessions which fail together do not retry together. Near
   * `max`, a wait is between two thirds of that and all of it. The test kit waits without jitter. Default: true.
   */
  jitter?: boolean;
}

/** @internal A validated `Retry`. */
export class RetryPolicy {
  readonly #on: Retry["on"];
  readonly #attempts: number;
  readonly #initialMs: number;
  readonly #maxMs: number;
  readonly #factor: number;
  readonly #jitter: boolean;

  constructor(retry: Retry | number) {
    const settings: Retry = typeof retry === "number" ? { attempts: retry } : retry;
    this.#on = settings.on;
    this.#attempts = settings.attempts ?? 10;
    this.#initialMs = milliseconds(settings.initial ?? 100);
    this.#maxMs = milliseconds(settings.max ?? 60_000);
    this.#factor = settings.factor ?? 2;
    this.#jitter = settings.jitter ?? true;
    if (!(this.#attempts >= 1 && this.#factor >= 1)) {
      throw new UsageError("`retry`: `attempts` and `factor` must be at least 1");
    }
  }

  /** Whether another attempt follows after number `attempt`, counted from 1, threw `error`. */
  allows(error: unknown, attempt: number): boolean {
    const on = this.#on;
    if (error instanceof TerminalError || attempt >= this.#attempts) return false;
    if (on === undefined) return true;
    if (typeof on !== "function") return on.some((type) => error instanceof type);
    return isErrorClass(on) ? error instanceof on : Boolean(on(error));
  }

  /** The wait after attempt number `attempt`. `draw`, from 0 to 1, chooses the jitter. */
  delayMs(attempt: number, draw?: number): number {
    const ms = this.#initialMs && Math.min(this.#initialMs * this.#factor ** (attempt - 1), this.#maxMs);
    return Math.round(this.#jitter && draw !== undefined ? Math.min(1.5 * ms, this.#maxMs) * (1 - draw / 3) : ms);
  }
}

/** @internal */
export function isErrorClass(value: unknown): value is ErrorClass {
  return value === Error || (typeof value === "function" && value.prototype instanceof Error);
}

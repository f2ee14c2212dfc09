/** Runs the function of an idempotent step again beside a run that hangs, so that a call which has joined it does not wait for ever. */

import { AsyncResource } from "node:async_hooks";

import { after } from "../../durations.js";
import { Answer } from "../transport/answer.js";
import type { StepPlan } from "./plan.js";

/** A run that outlasts its attempt could follow the compensation, or exceed the limit. A timeout ends the attempt by itself. */
export function mayHedge({ idempotent, compensate, limit, timeoutMs, heartbeatTimeoutMs, ledger }: StepPlan): boolean {
  const isEffect = ledger !== undefined && ledger.readonly !== true;
  return idempotent === true && isEffect && (compensate ?? limit ?? timeoutMs ?? heartbeatTimeoutMs) === undefined;
}

/**
 * The runs of one attempt, which share its idempotency key. The first success counts. If all fail, the error is that of the first run,
 * because a provider may refuse the others merely for overlapping with it.
 */
export class Hedge {
  readonly #answer = new Answer<unknown>();
  readonly #context = new AsyncResource("RekindleHedge");
  #runs = 0;
  #open = 0;
  #error: unknown;
  #clearTimer: (() => void) | undefined;

  constructor(private readonly run: () => unknown) {
    void this.#start();
  }

  get result(): Promise<unknown> {
    return this.#answer.promise;
  }

  /** Whether a run has lost against another one, and has not ended. */
  get hasLoser(): boolean {
    return this.#open > 0;
  }

  /** Starts another run unless the attempt ends within `graceMs`. That time doubles with each run, for a step that is only slow. */
  schedule(graceMs: number, mayStart: () => boolean): void {
    if (this.#answer.done || this.#clearTimer !== undefined) return;
    this.#clearTimer = after(graceMs * 2 ** (this.#runs - 1), () => {
      this.#clearTimer = undefined;
      if (mayStart()) void this.#context.runInAsyncScope(() => this.#start());
    });
  }

  async #start(): Promise<void> {
    const isFirst = (this.#runs += 1) === 1;
    this.#open += 1;
    try {
      this.#answer.resolve(await this.run());
    } catch (error) {
      if (isFirst) this.#error = error;
    }
    if ((this.#open -= 1) === 0) this.#answer.reject(this.#error);
    if (this.#answer.done) this.#clearTimer?.();
  }
}

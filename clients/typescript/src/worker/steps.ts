/** A call of `ctx.step`: its attempts, their outcomes, and the waits between them. */

import { AsyncResource } from "node:async_hooks";

import { NO_VALUE, type Payload, checkSize } from "../codecs/envelope.js";
import * as exact from "../codecs/exact.js";
import * as failures from "../codecs/failures.js";
import type { Attempt, StepFunction } from "../context.js";
import { summary } from "../describe.js";
import { after } from "../durations.js";
import { OutcomeUnknown, PayloadError, PayloadTooLarge, StepTimeout } from "../errors.js";
import type { RetryPolicy } from "../retry.js";
import { Answer } from "./answer.js";
import type { Outcome, StepFrame } from "./frames.js";
import type { Instance } from "./instance.js";
import { scope } from "./scope.js";

export interface StepPlan {
  readonly key: string;
  readonly name: string;
  readonly run: StepFunction<unknown>;
  readonly retry?: RetryPolicy;
  readonly timeoutMs?: number;
  readonly idempotent?: boolean;
  readonly unknown?: StepFunction<unknown>;
  /** Registers the compensation, given the order and the payload of the outcome. */
  readonly onSuccess?: (order: number, result: Payload) => void;
  /** The order of the step that this one undoes. */
  readonly compensates?: number;
}

/** An attempt whose function has started. */
export interface RunningAttempt {
  readonly request: number;
  readonly controller: AbortController;
}

/** Frames drive it, not the code that awaits `answer`, so a side effect is recorded even if the role has moved on. */
export class Step {
  readonly answer = new Answer<unknown>();
  /** Carries the caller's `AsyncLocalStorage`, such as a trace, into the function. */
  readonly #caller = new AsyncResource("RekindleStep");
  #attempt = 0;
  #request = 0;
  #backingOff = false;
  /** False while all attempts were replayed. */
  #hasRun = false;
  #graceMs: number | undefined;
  /** Starts the grace period of the running attempt. */
  #startGrace: ((ms: number) => void) | undefined;

  constructor(
    private readonly instance: Instance,
    private readonly plan: StepPlan,
  ) {}

  /** Asks the agent for the next attempt. */
  beginAttempt(): void {
    const { key, name, idempotent, onSuccess, compensates } = this.plan;
    const attempt = (this.#attempt += 1);
    const begin = !idempotent || onSuccess !== undefined;
    this.#backingOff = false;
    this.#request = this.instance.request({
      type: "step",
      key: `${key}/${attempt}`,
      name,
      attempt,
      begin,
      compensates,
      grace_ms: onSuccess === undefined && compensates === undefined ? this.instance.app.cancelGraceMs : undefined,
    });
    this.instance.steps.set(this.#request, this);
  }

  /** Lets the current attempt finish, and makes no further one. */
  abandon(): void {
    this.answer.abandon();
    if (this.#backingOff) this.instance.steps.delete(this.#request);
  }

  /** Lets the current attempt run for `graceMs` more at most, unless it has a compensation. */
  interruptAfter(graceMs: number): void {
    if (this.plan.onSuccess !== undefined) return;
    this.#graceMs = graceMs;
    this.#startGrace?.(graceMs);
  }

  /** Handles a frame for the current request. */
  receive(header: StepFrame, payload: Payload): void {
    if (header.type === "run") return this.#run(header.unknown === true);
    this.instance.steps.delete(this.#request);
    if (header.type === "fired") return this.beginAttempt();
    // Only the record is used, so that the first run and a replay behave alike.
    try {
      if (header.outcome === "unknown") throw this.#unknownError();
      if (header.outcome === "error") return this.#failed(failures.decode(payload, this.instance.app.errors));
      this.plan.onSuccess?.(header.order, payload);
      this.answer.resolve(exact.decode(payload));
    } catch (error) {
      this.answer.reject(error);
    }
  }

  #failed({ error, retry }: { error: Error; retry: boolean }): void {
    // A compensation makes one new attempt per incarnation, so the agent's restarts provide the backoff and the limit.
    if (this.plan.compensates !== undefined && !this.#hasRun) return this.beginAttempt();
    if (!retry || this.answer.done || this.plan.retry === undefined) return this.answer.reject(error);
    const ms = this.plan.retry.delayMs(this.#attempt);
    if (ms === 0) return this.beginAttempt();
    this.#backingOff = true;
    this.#request = this.instance.request({ type: "sleep", key: `${this.plan.key}/${this.#attempt}/wait`, ms });
    this.instance.steps.set(this.#request, this);
  }

  #run(interrupted: boolean): void {
    const { instance, plan } = this;
    const run = interrupted && !plan.idempotent ? plan.unknown : plan.run;
    if (run === undefined) return this.#complete("unknown", NO_VALUE, summary(this.#unknownError()));
    this.#hasRun = true;
    const attempt: RunningAttempt = { request: this.#request, controller: new AbortController() };
    const argument: Attempt = {
      attempt: this.#attempt,
      get idempotencyKey() {
        return instance.progress.deriveUuid(`step/${plan.key}`);
      },
      get signal() {
        return attempt.controller.signal;
      },
    };
    const timers: (() => void)[] = [];
    const finish = (conclude: () => void): void => {
      if (!instance.running.delete(attempt)) return;
      this.#startGrace = undefined;
      for (const clear of timers) clear();
      conclude();
      instance.notify();
    };
    const timeOut = (): void => {
      const error = new StepTimeout(`step \`${plan.name}\` did not finish within ${String(plan.timeoutMs)} ms`);
      finish(() => this.#threw(error));
      attempt.controller.abort(error);
    };
    const interrupt = (): void => {
      const error = new OutcomeUnknown(`step \`${plan.name}\` was interrupted because the session is stopping`);
      finish(() => this.#complete("unknown", NO_VALUE, summary(error)));
      attempt.controller.abort(error);
    };
    if (plan.timeoutMs !== undefined) timers.push(after(plan.timeoutMs, timeOut));
    this.#startGrace = (ms) => void timers.push(after(ms, interrupt));
    if (this.#graceMs !== undefined) this.#startGrace(this.#graceMs);
    instance.running.add(attempt);
    this.#caller
      .runInAsyncScope(() => scope.run({ instance, attempt }, async () => await run(argument)))
      .then(
        (value) => finish(() => this.#returned(value)),
        (error: unknown) => finish(() => this.#threw(error)),
      );
  }

  #returned(value: unknown): void {
    try {
      this.#complete("ok", checkSize(exact.encode(value), "it"), undefined);
    } catch (error) {
      const type = error instanceof PayloadTooLarge ? PayloadTooLarge : PayloadError;
      this.#fail(
        new type(`the result of step \`${this.plan.name}\` cannot be saved: ${(error as Error).message}`),
        false,
      );
    }
  }

  #threw(error: unknown): void {
    try {
      this.#fail(error, this.plan.retry?.allows(error, this.#attempt) ?? false);
    } catch (predicateError) {
      this.#fail(predicateError, false);
    }
  }

  #fail(error: unknown, retry: boolean): void {
    this.#complete("error", failures.encode(error, retry, this.instance.app.errors), summary(error));
  }

  #complete(outcome: Outcome, payload: Payload, error: string | undefined): void {
    this.instance.write({ type: "complete", request: this.#request, outcome, error }, payload);
  }

  #unknownError(): OutcomeUnknown {
    return new OutcomeUnknown(
      `a crash interrupted step \`${this.plan.name}\`, and its effect may have happened; ` +
        "pass `idempotent: true` to run it again, or `unknown` to look up its result",
    );
  }
}

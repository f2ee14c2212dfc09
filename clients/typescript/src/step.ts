import { AsyncLocalStorage } from "node:async_hooks";

import type { Attempt, StepOptions } from "./context.js";
import { scope } from "./worker/steps/scope.js";

const attempts = new AsyncLocalStorage<Attempt>();

/**
 * Makes each call of a function in a role a step. Outside a session, and inside another step, it is a plain call.
 *
 * ```ts
 * const charge = step("charge", (order: Order) => bank.charge(order, idempotencyKey()), { retry: 5 });
 * ```
 */
export function step<Arguments extends unknown[], Result>(
  name: string,
  run: (...values: Arguments) => Result | PromiseLike<Result>,
  options: StepOptions<Result> = {},
): (...values: Arguments) => Promise<Result> {
  return async (...values) => {
    const current = scope.getStore();
    const context = current?.attempt === undefined ? current?.instance.context : undefined;
    if (context === undefined) return run(...values);
    return context.step(name, (attempt) => attempts.run(attempt, () => run(...values)), options);
  };
}

/** Inside a function of `step`: a UUID that is the same in every attempt and after every crash. Otherwise `undefined`. */
export function idempotencyKey(): string | undefined {
  return attempts.getStore()?.idempotencyKey;
}

import { UsageError } from "../../errors.js";
import type { Waits } from "../replay/waits.js";
import type { StepOwner } from "../steps/attempt.js";
import type { StepPlan } from "../steps/plan.js";
import { scope } from "../steps/scope.js";
import type { Outbox } from "../transport/outbox.js";
import type { Checkpoints } from "./checkpoints.js";

/** The parts of an instance that the calls of `Context` use. */
export interface Caller extends StepOwner {
  readonly outbox: Outbox;
  readonly waits: Waits;
  readonly checkpoints: Checkpoints;
  step(plan: StepPlan): Promise<unknown>;
}

/** Makes a call, unless the role may no longer call the agent. */
export function perform<T>(instance: Caller, name: string, call: (instance: Caller) => Promise<T>): Promise<T> {
  try {
    rejectInStep(name);
    if (instance.gate.isClosed) return new Promise(() => undefined);
    instance.gate.checkTurn();
    instance.gate.checkCancellation();
    return call(instance);
  } catch (error) {
    return Promise.reject(error);
  }
}

export function rejectInStep(call: string): void {
  if (scope.getStore()?.attempt !== undefined) {
    throw new UsageError(
      `\`ctx.${call}\` cannot be used inside a step, because a replay skips the step; call it in the role`,
    );
  }
}

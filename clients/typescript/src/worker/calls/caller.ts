import type { Payload } from "../../codecs/envelope.js";
import * as plain from "../../codecs/plain.js";
import { UsageError } from "../../errors.js";
import type { Cleanups } from "../replay/cleanups.js";
import type { Waits } from "../replay/waits.js";
import type { StepOwner } from "../steps/attempt.js";
import type { StepPlan } from "../steps/plan.js";
import { scope } from "../steps/scope.js";
import type { Outbox } from "../transport/outbox.js";
import type { Checkpoints } from "./checkpoints.js";

const INTEGERS = "integers";

/** The parts of an instance that the calls of `Context` use. */
export interface Caller extends StepOwner {
  readonly outbox: Outbox;
  readonly waits: Waits;
  readonly cleanups: Cleanups;
  readonly checkpoints: Checkpoints;
  step(plan: StepPlan): Promise<unknown>;
}

/**
 * Makes a call, unless the role may no longer call the agent.
 *
 * @param effect The name under which the session lists the call if a stop refuses it.
 */
export function perform<T>(instance: Caller, name: string, call: (instance: Caller) => Promise<T>, effect?: string): Promise<T> {
  try {
    const { gate, cleanups } = instance;
    rejectInStep(name);
    if (gate.isClosed || (cleanups.isExclusive && !gate.isProtected)) return new Promise(() => undefined);
    gate.checkTurn();
    const { refusal } = cleanups;
    if (refusal !== undefined) return cleanups.refuse(refusal, effect);
    gate.checkCancellation();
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

/**
 * Encodes a value whose bytes a replay compares. Release 0.8.0 put a `bigint` in an envelope. A role whose record has such a value, and
 * so lacks the memo, keeps doing that.
 */
export function encodeRecorded(instance: Caller, value: unknown, options = typesOf(instance)): Payload {
  const { memos, backlog, progress } = instance;
  const hasReleasedIntegers = (): boolean => {
    memos.putLasting(INTEGERS, backlog.isOutstanding(progress.position.checkpointCalls) ? "envelope" : "json");
    return memos.get(INTEGERS) === "envelope";
  };
  return plain.encode(value, { ...options, hasReleasedIntegers });
}

/** For each value that the role sends. */
export function typesOf({ edition }: Caller): plain.EncodeOptions {
  return { keepsTypes: edition.lifelong.keepsTypes };
}

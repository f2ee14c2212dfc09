/** Classifies why a step's attempt has ended without a result, so that the agent can tell a failure from an unknown outcome. */

import { NotExecuted, OutcomeUnknown, TerminalError } from "../../errors.js";
import type { Miss, Outcome } from "../transport/frames.js";
import type { Finding } from "./doubts.js";
import type { StepPlan } from "./plan.js";
import { isLostReply } from "./replies.js";

/** @param isUnanswered The attempt has sent a request that has no response. A `TerminalError` says that the step knows its outcome anyway. */
export function causeOf(thrown: unknown, isUnanswered = false): Miss["cause"] {
  if (thrown instanceof NotExecuted) return "raised";
  if (thrown instanceof OutcomeUnknown || isLostReply(thrown)) return "unsure";
  return thrown instanceof TerminalError ? "terminal" : isUnanswered ? "unsure" : "raised";
}

/** The agent's rule for the doubt that an attempt leaves. `followsCrash` is set if an earlier run of it was interrupted. */
export function findingOf({ cause, lookup }: Miss, followsCrash: boolean): Finding {
  if (lookup === "failed") return "unknown";
  if (cause !== "raised") return cause === "terminal" ? "none" : "unknown";
  return lookup === "empty" ? "none" : followsCrash ? "unknown" : undefined;
}

/** The `outcome` of a `complete` frame, for the agents of releases that ignore its `failure`. */
export function releasedOutcome({ cause, lookup }: Miss, plan: StepPlan): Outcome {
  if (lookup === "failed" || cause === "interrupted") return "unknown";
  if (plan.settles !== undefined) return lookup === "empty" || cause === "terminal" ? "error" : "unknown";
  return cause === "timed_out" && lookup !== undefined && !plan.idempotent ? "unknown" : "error";
}

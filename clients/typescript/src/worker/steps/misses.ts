/** Collects the facts about the error of a step's attempt. The agent grades the attempt, and decides what follows. */

import { NotExecuted, OutcomeUnknown, TerminalError } from "../../errors.js";
import { type ErrorClass, RetryAfter } from "../../retry.js";
import type { Miss } from "../transport/frames.js";
import { causesOf, hasFailedToConnect, isLostReply, statusOf } from "./replies.js";

const MAX_ERRORS = 64;

/** @param isUnanswered The attempt has sent a request that has no response. A `TerminalError` says that the step knows its outcome anyway. */
export function causeOf(thrown: unknown, isUnanswered = false): Miss["cause"] {
  if (thrown instanceof NotExecuted) return "raised";
  if (thrown instanceof OutcomeUnknown || isLostReply(thrown)) return "unsure";
  return thrown instanceof TerminalError ? "terminal" : isUnanswered ? "unsure" : "raised";
}

export function factsOf(thrown: unknown, refusals: readonly ErrorClass[], isUnanswered: boolean): Miss {
  const isOneOf = (error: unknown, classes: readonly ErrorClass[]): boolean => [...classes, ...refusals].some((type) => error instanceof type);
  const facts = causesOf(thrown).map((error) => ({ refusal: isOneOf(error, [TerminalError, NotExecuted, RetryAfter]), status: statusOf(error) }));
  const errors = [...new Map(facts.map((it) => [JSON.stringify(it), it])).values()].slice(0, MAX_ERRORS);
  const refused = isOneOf(thrown, [NotExecuted]) && !(thrown instanceof OutcomeUnknown);
  return { cause: causeOf(thrown, isUnanswered), errors, refused, unsent: hasFailedToConnect(thrown) };
}

import type { Payload } from "../../codecs/envelope.js";
import type { Compensate, StepFunction } from "../../context.js";
import type { StepLimit } from "../../flow.js";
import type { ErrorClass, RetryPolicy } from "../../retry.js";
import type { LedgerCall, Signature } from "../transport/frames.js";
import type { Captures } from "./captures.js";
import type { Effect } from "./environment.js";

export interface StepPlan {
  readonly key: string;
  readonly name: string;
  readonly run: StepFunction<unknown>;
  readonly effect: Effect;
  readonly captures?: Captures;
  /** Those of `compensate`, if the step is a closure. */
  readonly undoCaptures?: Captures;
  /** Reads the variables of another function of the step. It is set if only the role can settle the step. */
  readonly capturesOf?: (fn: object) => Captures;
  readonly retry?: RetryPolicy;
  readonly refusals?: readonly ErrorClass[];
  readonly timeoutMs?: number;
  readonly heartbeatTimeoutMs?: number;
  /** The cluster performs the step. Without a name, it cancels the child `session`. */
  readonly post?: { session: string; name?: string; role?: string; payload?: Payload };
  readonly idempotent?: boolean;
  readonly unknown?: StepFunction<unknown>;
  readonly compensate?: Compensate<never>;
  /** The encoded arguments for `compensate`. */
  readonly recorded?: Buffer;
  /** Describes what the function works on, for the timeline. */
  readonly arguments?: string;
  readonly limit?: StepLimit;
  /** Its stack leads to the call of `ctx.step`. */
  readonly origin?: Error;
  /** The order of the step that this one undoes. */
  readonly compensates?: number;
  /** Of its declared arguments. */
  readonly digest?: string;
  readonly ledger?: LedgerCall;
  readonly signature?: Signature;
  /** Set if the step only establishes the outcome of earlier attempts: the number of its own first one. */
  readonly settles?: number;
}

/** Declares the hooks and settings in which an agent's own worker, an attached worker and a test differ when they run a role. */

import type { RunFrame, Write } from "../transport/frames.js";
import type { Grant } from "../transport/grant.js";
import type { Loan, Places } from "../transport/places.js";

/** A function of the app that is about to have an effect. */
export interface Effect {
  /** "nested" is a function of `step` that another step calls. */
  readonly kind: "step" | "lookup" | "compensation" | "nested";
  readonly step: string;
  /** Tells the functions of `step` that have one name apart. */
  readonly declaration?: object;
  /** The function of a compensation. */
  readonly undo?: { readonly name: string };
  /** The step's arguments, or for a compensation its result. */
  values(): unknown[];
}

export interface Environment {
  /** Becomes `ctx.loaded`. */
  readonly state?: unknown;
  /** Identifies the code of an attached worker, which the cluster does not have. */
  readonly code?: string;
  /** Another service may decide which role returns the result of the session. */
  readonly returnsEveryResult?: boolean;
  /** Once this is true, another worker may have taken over, and no effect without a grant starts. */
  isFenced?(): boolean;
  /** All that an attached worker has open. */
  readonly connections?: Iterable<{ readonly environment: Environment; readonly write: Write }>;
  /** Takes a `run` frame that has a grant. Returns nothing if the attempt must not start. */
  begin?(instance: bigint, run: RunFrame): Grant | undefined;
  /** Whether the worker is shutting down. */
  isDraining?(): boolean;
  /** Only an attached worker with `maxSteps` has them. */
  readonly places?: Places;
  /** This connection's part of them. */
  loan?(): Loan | undefined;
  /** Receives the end of each step function and late compensation that starts. */
  track?(ending: Promise<unknown>): void;
  /** Returns a function to run instead. */
  mock?(effect: Effect): (() => unknown) | undefined;
  onRoleError?(instance: bigint, error: unknown): void;
}

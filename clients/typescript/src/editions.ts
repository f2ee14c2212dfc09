/** Turns an edition into named rules. No other file of the SDK compares editions. */

import { AppError } from "./errors.js";

/** For the options that an app does not set. */
export interface Defaults {
  readonly onOrphan?: "pause";
  readonly onChange?: "pause";
  readonly commit?: "pipelined";
}

/** What a role does. The agent and the journal depend on these, so a released set never changes. */
export interface Rules {
  /** A stop lasts outside `ctx.cleanup`, and the next effect waits for the calls that have lost their callers. */
  readonly settlesCalls: boolean;
  /** A role whose session stops before its first run does not start. */
  readonly skipsStoppedStart: boolean;
  /** An uncaught failure of a child fails the session, and does not restart the role. */
  readonly failsWithChild: boolean;
  /** Waits and timers have signatures, so edited code has to return to them. */
  readonly signsWaits: boolean;
  /** A compensation gets the arguments that its step was called with. */
  readonly recordsArguments: boolean;
  /** The first answer of `ctx.patched` for a name holds for the rest of the role. */
  readonly keepsPatchAnswers: boolean;
}

function all(holds: boolean): Rules {
  return {
    settlesCalls: holds,
    skipsStoppedStart: holds,
    failsWithChild: holds,
    signsWaits: holds,
    recordsArguments: holds,
    keepsPatchAnswers: holds,
  };
}

export const CURRENT = all(true);
/** Of editions 1 and 2, which differ only in their defaults. */
export const EARLIER = all(false);

export function rulesOf(edition: number | undefined): Rules {
  return edition === 3 ? CURRENT : EARLIER;
}

/** @throws AppError if the value is no edition. */
export function defaultsOf(edition: unknown = 1): Defaults {
  if (edition === 1) return {};
  if (edition === 2 || edition === 3) return { onOrphan: "pause", onChange: "pause", commit: "pipelined" };
  throw new AppError(`\`edition\` must be 1, 2 or 3, but is ${JSON.stringify(edition)}`);
}

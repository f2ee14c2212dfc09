/** Defines the errors for the faults that a test finds, such as a protocol violation, nondeterminism or a deadlock. */

import { AppError, RekindleError, SessionCancelled, SessionFailed, SessionPaused, SessionTimedOut, UsageError } from "../errors.js";
import type { Fault } from "./cluster.js";

/** A role sent a message that its protocol does not allow, or returned too early. */
export class ProtocolViolation extends RekindleError {
  override readonly code: string = "PROTOCOL";
}

/** A replay differed from the first run, or a crash changed the result or the outputs. */
export class Nondeterminism extends RekindleError {
  override readonly code: string = "NONDETERMINISM";
}

/** All roles wait, and no message, signal or timer can arrive. */
export class Deadlock extends RekindleError {
  override readonly code: string = "DEADLOCK";
}

/** With `strictMocks`, the session reached a function that has no mock. The function did not run. */
export class UnmockedStep extends RekindleError {
  override readonly code: string = "UNMOCKED_STEP";
}

const ENDINGS = new Map<string, new (message: string, reason: string) => RekindleError>([
  ["CANCELLED", SessionCancelled],
  ["FAILED", SessionFailed],
  ["PAUSED", SessionPaused],
  ["TIMED_OUT", SessionTimedOut],
]);

const FAULTS = new Map<string, new (message: string) => RekindleError>([
  ["DEADLOCK", Deadlock],
  ["INVALID_APP", AppError],
  ["NONDETERMINISM", Nondeterminism],
  ["PROTOCOL", ProtocolViolation],
  ["UNMOCKED_STEP", UnmockedStep],
  ["USAGE", UsageError],
]);

/** @internal */
export function fromFault({ code, message, reason }: Fault, cause: unknown): RekindleError {
  const Ending = ENDINGS.get(code);
  const error = Ending ? new Ending(message, reason) : new (FAULTS.get(code) ?? RekindleError)(message);
  return Object.assign(error, cause === undefined ? {} : { cause });
}

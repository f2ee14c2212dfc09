/** The faults that a test finds, and how the cluster's reasons map to them. */

import { RekindleError, SessionCancelled, type SessionError, SessionFailed, SessionPaused, SessionTimedOut } from "../errors.js";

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

/** The fault for which the agent stopped a role, if that is the reason of a restart or pause. */
export function violation(reason: string): RekindleError | undefined {
  if (/^role `[^`]+` (was stopped: its replay differs|raised ReplayDiffers)/.test(reason)) return new Nondeterminism(reason);
  return /^role `[^`]+` was stopped: /.test(reason) ? new ProtocolViolation(reason) : undefined;
}

export function pause(session: string, reason: string): RekindleError {
  const message = `session \`${session}\` is paused: ${reason}`;
  return violation(reason) ?? (reason.startsWith("deadlock: ") ? new Deadlock(message) : new SessionPaused(message, reason));
}

export function ending(status: string, reason: string): SessionError | undefined {
  if (status === "Completed") return undefined;
  if (status === "TimedOut") return new SessionTimedOut(`the session timed out: ${reason}`, reason);
  if (status === "Cancelled") return new SessionCancelled(`the session was cancelled: ${reason}`, reason);
  return new SessionFailed(`the session failed: ${reason}`, reason);
}

/**
 * Defines the rules in which journals from releases up to 0.8.0 (editions 1 and 2) differ from current ones, so that they still replay. No
 * other file of the SDK compares editions.
 */

import { AppError } from "./errors.js";

/** What a role does. The agent and the journal depend on these, so a released set never changes. */
export interface Rules {
  /** A stop lasts outside `ctx.cleanup`, and the next effect waits for the calls that have lost their callers. */
  readonly settlesCalls: boolean;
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
  return { settlesCalls: holds, failsWithChild: holds, signsWaits: holds, recordsArguments: holds, keepsPatchAnswers: holds };
}

export const CURRENT = all(true);
/** Of a journal without the memo `edition/3`. */
export const EARLIER = all(false);

/** The format of the journals that this process begins. The variable lets the project's tests produce old ones. */
export function journalEdition(): number {
  const named = process.env["_REKINDLE_JOURNAL_EDITION"];
  return named === "1" || named === "2" ? Number(named) : 3;
}

export function writesCurrentFormat(): boolean {
  return journalEdition() === 3;
}

/** The calls in a journal of edition 1 do not. */
export function pausesOnChangeByDefault(): boolean {
  return journalEdition() !== 1;
}

/** @throws AppError if an app asks for other rules than the current ones. */
export function checkEdition(app: string, edition: unknown): void {
  if (edition === undefined || edition === 3) return;
  throw new AppError(
    `app \`${app}\` asks for edition ${JSON.stringify(edition)}, but editions have ended, and every app follows the rules of edition 3\n` +
      'hint: read the section "From 0.8.0" of docs/guides/operating/upgrades.md, and then remove `edition`',
  );
}

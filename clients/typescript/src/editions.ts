/**
 * Defines the rules in which journals from releases up to 0.8.0 (editions 1 and 2) differ from current ones, so that they still replay. No
 * other file of the SDK compares editions.
 */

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

/** The rules that a role keeps from its start to its end, because its replays, and those of its receivers, must take the same course. */
export interface LifelongRules {
  /** The dates, sets and maps that the role sends keep their types. */
  readonly keepsTypes: boolean;
  /** `ctx.random` does not shift the values of `ctx.uuid`. */
  readonly countsRandomsApart: boolean;
  /** Before its compensations, the role settles the steps in doubt that the agent cannot reach. */
  readonly settlesClosures: boolean;
}

function lifelong(holds: boolean): LifelongRules {
  return { keepsTypes: holds, countsRandomsApart: holds, settlesClosures: holds };
}

export const LIFELONG = lifelong(true);
/** Of a role that release 0.9.0 or an earlier one has begun. */
export const EARLIER_LIFELONG = lifelong(false);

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

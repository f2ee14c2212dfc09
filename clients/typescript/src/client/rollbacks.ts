/** Declares the options of a client's rewinds, repairs and forks, and the `Rollback` that the cluster reports for them. */

export interface RewindOptions {
  /** The role that goes back; without `step`, to its checkpoint. Needed only if several roles have the step. */
  role?: string;
  /** A step's key, or its name for its last call. Default: the last step, if it failed. */
  step?: string;
  /** Continue on the app's current version. */
  upgrade?: boolean;
}

/** The options that `rewind` has, and `fork` lacks. */
export interface RepairOptions {
  /** The JSON value that `step` gets instead of running again. */
  result?: unknown;
  /** The effects past the line that stay and may happen twice, and "output" for outputs. */
  confirm?: string[];
  /** The steps past the line that you have undone. They are not listed, and get new idempotency keys. */
  undone?: string[];
}

/** The options of `rewind`, `repair` and `fork`, and of `resume` after the pause of a repair. */
export interface AnswerOptions {
  /** The later signals and external roles' messages that still count, by name or number, and "callback" for callbacks and links. */
  keep?: string[];
  /** Those that no longer count. A callback or a link gets a new URL. */
  askAgain?: string[];
}

/** The roles that go back to a recovery line, and what becomes of their steps. */
export interface Rollback {
  /** "failure", "divergence", "rewind", "repair" or "fork". */
  origin: string;
  cause: string;
  /** Positions are numbers of events since the role's start. */
  cuts: { role: string; fromPosition: number; toPosition: number; reason: string }[];
  unaffected: string[];
  /**
   * `fate` is "compensated", "kept", "repeated", or "uncompensated" if the effect stays and the step may run again.
   * In a rewind, an "unsettled" step is compensated if it still succeeds, and a "withdrawn" callback loses its value.
   * An "unreceived" call succeeded after its caller had stopped waiting, a "refused" step did not run after a stop, and a "failed" cleanup threw.
   * A "retried" step may have taken effect, and an equal call keeps its idempotency key. "supplied" and "undone" follow from
   * those options, and "emitted" stands for a role's outputs.
   * In a repair, an equal call keeps a "reversible" or "irreversible" effect; otherwise the first is compensated, and the second
   * pauses the session. An answer is "answered" with `keep`, "withdrawn" with `askAgain`, and else "undecided".
   * A dry run calls a step "unchanged" if its trial has kept it.
   */
  steps: { role: string; key: string; name: string; fate: string }[];
}

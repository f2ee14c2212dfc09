/** Declares the types in which a client gets the cluster's reports about sessions, such as `SessionInfo` and `StepInfo`. */

/** "waiting" means that the session waits for a timer or signal, and occupies no worker. */
export type Status =
  | "delayed"
  | "queued"
  | "running"
  | "waiting"
  | "paused"
  | "completed"
  | "failed"
  | "cancelled"
  | "timed_out"
  | "terminated";

/** The last message that an external role received, or a role's wait for a signal, until it is answered. */
export interface Question {
  readonly role: string;
  readonly number: number;
  readonly sender: string;
  readonly label: string;
  readonly payload: unknown;
  /** The labels that may answer it. */
  readonly answers: readonly string[];
}

/** The attempts of a step. */
export interface StepInfo {
  readonly role: string;
  readonly name: string;
  readonly attempts: number;
  readonly succeeded: boolean;
  readonly running: boolean;
  readonly errors: readonly string[];
  readonly time: Date;
}

/** A failure, and the roles that were restarted because of it. */
export interface Recovery {
  readonly time: Date;
  readonly cause: string;
  readonly restarted: readonly string[];
  readonly unaffected: readonly string[];
}

/** An effect that stays in the outside world, although the session's run does not account for it. */
export interface OrphanedStep {
  readonly role: string;
  readonly key: string;
  readonly name: string;
  /** With "changed", a request with other arguments got its outcome. An "unclear" step has failed, and may have taken effect. */
  readonly fate: string;
  /** The number of the role's unclear steps of this name for which it stands. */
  readonly count?: number;
  /** A preview of its arguments, or a description of the change. */
  readonly arguments?: string;
}

/** A session at one moment. `list` leaves the fields from `input` on empty. */
export interface SessionInfo {
  readonly id: string;
  readonly app: string;
  /** `undefined` for a session of the app's own protocol. */
  readonly workflow: string | undefined;
  readonly revision: number;
  readonly status: Status;
  /** Why it is queued, paused or stopping, or did not complete. */
  readonly reason: string;
  readonly started: Date;
  readonly finished: Date | undefined;
  readonly labels: Readonly<Record<string, string>>;
  readonly agent: string | undefined;
  readonly key?: string;
  readonly priority?: number;
  /** The session that has started it as a child. */
  readonly parent?: string;
  /** The oldest of its descendants that has a pause of its own. */
  readonly pausedDescendant?: string;
  /** Its version has no workers, and it cannot move to the current version. `reason` has the cause. */
  readonly stranded?: boolean;
  readonly input: unknown;
  readonly result: unknown;
  readonly steps: readonly StepInfo[];
  readonly recoveries: readonly Recovery[];
  readonly questions: readonly Question[];
  readonly orphanedSteps?: readonly OrphanedStep[];
}

/** A streamed value or, if `retracted`, the notice that the values of this role and scope from `index` on are void. */
export type StreamEvent<T = unknown> = {
  readonly role: string;
  /** The step attempt that emitted the value; empty outside steps. */
  readonly scope: string;
  readonly index: number;
  /** With `children`: the session to which the role belongs. */
  readonly session?: string;
} & ({ readonly retracted: false; readonly value: T } | { readonly retracted: true; readonly value?: undefined });

/** A line that a role or step wrote to the console. */
export interface LogLine {
  readonly time: Date;
  readonly role: string;
  readonly level: string;
  readonly text: string;
}

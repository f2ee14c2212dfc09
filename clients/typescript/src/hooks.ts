/** Declares the types of the hooks with which the user's tools, such as tracers, observe steps and roles. */

/** The session, role and step on whose behalf code runs. */
export interface Current {
  readonly app: string;
  /** `undefined` in a session of the app's own protocol. */
  readonly workflow: string | undefined;
  readonly session: string;
  readonly role: string;
  readonly step: string | undefined;
  /** Counted from 1, including the runs that a restart has caused. */
  readonly attempt: number | undefined;
  /** The role repeats code that has run before. For logs and metrics only. */
  readonly replaying: boolean;
}

/**
 * Calls `next` to run the step or role in the hook's async context, and may await it to see the error. It cannot change
 * the outcome: the code also runs if the hook omits `next`, and the hook's own errors become warnings.
 */
export type Hook = (current: Current, next: () => Promise<void>) => unknown;

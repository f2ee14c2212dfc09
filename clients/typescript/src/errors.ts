/**
 * Defines the error classes that the SDK and its client throw, and those that an app throws to steer a session. Each has a stable `code`.
 */

import type { SessionInfo } from "./client/models.js";

/** Base class of all errors of this package. */
export class RekindleError extends Error {
  readonly code: string = "ERROR";

  constructor(message?: string, options?: { cause?: unknown }) {
    super(message, options);
    Object.defineProperty(this, "name", { value: new.target.name, configurable: true, writable: true });
  }
}

/** An app is declared incorrectly or cannot be loaded. */
export class AppError extends RekindleError {
  override readonly code: string = "INVALID_APP";
}

/** A function was called where it cannot work, such as `ctx.send` inside a step, or with an invalid argument. */
export class UsageError extends RekindleError {
  override readonly code: string = "USAGE";
}

/** A replay cannot repeat what the first run did. The session pauses. */
export class ReplayDiffers extends RekindleError {
  override readonly code: string = "REPLAY_DIFFERS";
}

/** A value cannot be encoded, or its parser rejects it. */
export class PayloadError extends RekindleError {
  override readonly code: string = "PAYLOAD";
}

/** An encoded value exceeds a size limit. */
export class PayloadTooLarge extends PayloadError {
  override readonly code: string = "LIMIT";
}

/** Throw this in a role or step to fail the session without a retry. Compensations run. */
export class TerminalError extends RekindleError {
  override readonly code: string = "TERMINAL";
}

/** Rejects a role's pending calls when the session is cancelled, times out or fails. Steps inside `ctx.cleanup` still run. */
export class CancelledError extends RekindleError {
  override readonly code: string = "CANCELLED";
}

/** A `timeout` option has passed. The session continues. */
export class Timeout extends RekindleError {
  override readonly code: string = "TIMEOUT";
}

/**
 * Replaces an error of a step whose class is not built in, and has no ancestor in the app's `errors`.
 *
 * Until an `instanceof` check matches, an error whose class is not listed is of this class, or an instance of its
 * nearest listed ancestor. Each error keeps its `name`, `code`, causes, and up to 64 properties of 16 KiB, including
 * the status and headers of a `response`.
 */
export class StepError extends RekindleError {
  override readonly code: string = "STEP";
  /** The name of the original class. */
  declare readonly type?: string;
}

/** An attempt of a step exceeded its `timeout`. */
export class StepTimeout extends StepError {
  override readonly code: string = "STEP_TIMEOUT";
}

/** Throw this in a step's `unknown` lookup if the effect did not happen. The step then runs. In the step itself, it says that this attempt has had no effect, whatever its cause. */
export class NotExecuted extends RekindleError {
  override readonly code: string = "NOT_EXECUTED";
}

/** A crash interrupted a step that is not `idempotent`, and no `unknown` lookup answered. Its effect may have happened. */
export class OutcomeUnknown extends StepError {
  override readonly code: string = "OUTCOME_UNKNOWN";
}

/** A session has no result. */
export class SessionError extends RekindleError {
  /**
   * @param reason The cause that the cluster recorded.
   * @param session The session's state, if a client asked for the result.
   */
  constructor(
    message: string,
    readonly reason = "",
    readonly session?: SessionInfo,
  ) {
    super(message);
  }
}

/** A role threw `TerminalError`, or the input was rejected. */
export class SessionFailed extends SessionError {
  override readonly code: string = "FAILED";
}

/** The session was cancelled. */
export class SessionCancelled extends SessionError {
  override readonly code: string = "CANCELLED";
}

/** The session was cancelled because its timeout passed. */
export class SessionTimedOut extends SessionError {
  override readonly code: string = "TIMED_OUT";
}

/** The session was terminated. */
export class SessionTerminated extends SessionError {
  override readonly code: string = "TERMINATED";
}

/** The session is paused and can be resumed. */
export class SessionPaused extends SessionError {
  override readonly code: string = "PAUSED";
}

/** The cluster rejected a call or could not be reached. */
export class ClientError extends RekindleError {
  static readonly code: string = "ERROR";
  override readonly code: string;

  /** @param retryAfterMs When the call may succeed, if the cluster gave a time. */
  constructor(
    message: string,
    code?: string,
    readonly retryAfterMs?: number,
  ) {
    super(message);
    this.code = code ?? new.target.code;
  }
}

/** No leader answered in time. The call may have taken effect. */
export class Unavailable extends ClientError {
  static override readonly code = "UNAVAILABLE";
}

/** No app of this name is deployed. */
export class UnknownApp extends ClientError {
  static override readonly code = "UNKNOWN_APP";
}

/** The app has no workflow of this name, or has several and none was named. The message lists them. */
export class UnknownWorkflow extends ClientError {
  static override readonly code = "UNKNOWN_WORKFLOW";
}

/** No session has this id. */
export class UnknownSession extends ClientError {
  static override readonly code = "UNKNOWN_SESSION";
}

/** The id belongs to a session of another app or workflow. */
export class SessionExists extends ClientError {
  static override readonly code = "SESSION_EXISTS";
}

/** The id belongs to a session with another input. */
export class InputMismatch extends ClientError {
  static override readonly code = "INPUT_MISMATCH";
}

/** The call needs a session that has not finished. */
export class SessionEnded extends ClientError {
  static override readonly code = "SESSION_ENDED";
}

/** The session has finished, and its values were erased. */
export class SessionErased extends ClientError {
  static override readonly code = "SESSION_ERASED";
}

/** The call needs a session that has finished or stopped running. */
export class SessionLives extends ClientError {
  static override readonly code = "SESSION_LIVES";
}

/** The call needs a paused session. */
export class NotPaused extends ClientError {
  static override readonly code = "NOT_PAUSED";
}

/** The question was already answered, or a recovery has undone it. */
export class StaleQuestion extends ClientError {
  static override readonly code = "STALE_QUESTION";
}

/** The app's queue is full; see `retryAfterMs`. */
export class QueueFull extends ClientError {
  static override readonly code = "QUEUE_FULL";
}

/** The disk budget for finished sessions is used up. */
export class HistoryFull extends ClientError {
  static override readonly code = "HISTORY_FULL";
}

/** An argument or a setting of the client is invalid. */
export class InvalidRequest extends ClientError {
  static override readonly code = "INVALID";
}

/** The session's protocol does not allow the call. */
export class ProtocolError extends ClientError {
  static override readonly code = "PROTOCOL";
}

/** The call exceeds a limit of the cluster. */
export class LimitExceeded extends ClientError {
  static override readonly code = "LIMIT";
}

/** The cluster requires a valid token or its secret. */
export class Unauthenticated extends ClientError {
  static override readonly code = "UNAUTHENTICATED";
}

/** The token lacks the permission. */
export class Forbidden extends ClientError {
  static override readonly code = "FORBIDDEN";
}

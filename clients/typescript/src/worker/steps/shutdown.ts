/** Recognises a step that failed because its subprocess got the signal which stops the worker. */

/** How much later than a subprocess the worker's host may react to a signal. */
export const SIGNAL_DELAY_MS = 1000;

const SIGNALS: unknown[] = ["SIGINT", "SIGTERM"];
/** A shell reports the death of its command as 128 plus the signal. */
const STATUSES: unknown[] = [130, 143];
const MAX_CAUSES = 16;

/** Whether the error or one of its causes is that of `exec`, `execFile` or their synchronous forms for such a subprocess. */
export function diedOfSignal(error: unknown): boolean {
  for (let depth = 0; depth < MAX_CAUSES && error instanceof Error; depth += 1, error = error.cause) {
    const { signal, status, code, killed } = error as Error & Record<string, unknown>;
    // Node itself sends SIGTERM after a `timeout`.
    if (signal === undefined || killed === true || typeof code === "string") continue;
    if (SIGNALS.includes(signal) || STATUSES.includes(status ?? code)) return true;
  }
  return false;
}

/** Exits a worker that owns its process if its event loop stays blocked, because it could never reconnect. Runs in the sockets' thread. */

import { writeSync } from "node:fs";
import { Session } from "node:inspector";

import { after } from "../durations.js";

const BLOCKED_MS = 5000;
const EXIT_TIMEOUT_MS = 1000;

/**
 * @param heartbeat When the main thread last ran its timers.
 * @param takeoverMs For how long its running steps may still be reclaimed.
 */
export function exitIfBlocked(heartbeat: BigInt64Array, takeoverMs: number): void {
  const last = Atomics.load(heartbeat, 0);
  after(Math.max(BLOCKED_MS, takeoverMs), () => Atomics.load(heartbeat, 0) === last && exit());
}

function exit(): void {
  writeSync(2, "error: exiting, because the event loop stays blocked; move blocking calls to a thread\n");
  // The inspector cannot interrupt native code, and the first process of a container ignores its own SIGKILL.
  const session = new Session() as Session & { connectToMainThread(): void };
  session.connectToMainThread();
  session.post("Runtime.evaluate", { expression: "process.exit(1)" });
  setTimeout(() => process.kill(process.pid, "SIGKILL"), EXIT_TIMEOUT_MS);
}

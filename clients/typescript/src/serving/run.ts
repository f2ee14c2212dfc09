/** Tells the cluster that a call of `App.run` is still alive, and the user what its session waits for. */

import { setTimeout } from "node:timers/promises";

import type { Router } from "../client/router.js";

const INTERVAL_MS = 500;
const CALL_TIMEOUT_MS = 2000;

/** Continues the session in this call until `wait` has settled. */
export async function attending<T>(router: Router, registration: string, id: string, wait: () => Promise<T>): Promise<T> {
  if (registration === "") return wait();
  // The wait reports an unreachable cluster, which in turn notices a call that has left silently.
  const attend = (leaving = false): Promise<{ waiting: string; warning: string }> =>
    router
      .unary("AttendRun", { id, registration, leaving }, { signal: AbortSignal.timeout(CALL_TIMEOUT_MS) })
      .catch(() => ({ waiting: "", warning: "" }));
  const { warning } = await attend();
  if (warning !== "") process.emitWarning(warning, "RekindleWarning");
  const ended = new AbortController();
  const following = follow(attend, ended.signal);
  try {
    return await wait();
  } finally {
    ended.abort();
    await following;
    await attend(true);
  }
}

async function follow(attend: () => Promise<{ waiting: string }>, signal: AbortSignal): Promise<void> {
  let previous = "";
  let reported = "";
  let rounds = 0;
  let threshold = 2;
  while (await setTimeout(INTERVAL_MS, true, { signal }).catch(() => false)) {
    const { waiting } = await attend();
    rounds = waiting === previous ? rounds + 1 : 0;
    previous = waiting;
    if (rounds >= threshold && waiting !== "" && waiting !== reported) {
      process.emitWarning(waiting, "RekindleWarning");
      reported = waiting;
      // A queue of children would otherwise get a line each.
      threshold *= 2;
    }
  }
}

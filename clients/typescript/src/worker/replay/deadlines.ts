/** Implements `AbortSignal.timeout` for a role's code. Its signals expire by the role's clock, so an eviction does not renew them. */

import { originals, unixMs } from "../../real-time.js";
import type { Clock } from "./clock.js";

declare const DOMException: new (message: string, name: string) => Error;

/** How often the timer of the process checks whether a replay has ended. */
const POLL_INTERVAL_MS = 100;
const MAX_DELAY_MS = 2 ** 31 - 1;

/** By signal. One of `AbortSignal.any` has the earliest of its sources. */
export const deadlines = new WeakMap<AbortSignal, Deadline>();

export class Deadline {
  readonly reason = new DOMException("The operation was aborted due to timeout", "TimeoutError");
  readonly at: Date;
  readonly #controller = new AbortController();
  #hasExpired = false;

  /** @param isReplaying The listeners of the signal wait until it returns false. */
  constructor(
    readonly clock: Clock,
    ms: number,
    isReplaying: () => boolean,
  ) {
    this.at = new Date(clock.unixMs() + ms);
    const dueMs = unixMs() + ms - (isReplaying() ? clock.lagMs : 0);
    const check = (delayMs: number): void => {
      const onTimer = (): void => {
        const leftMs = isReplaying() ? POLL_INTERVAL_MS : dueMs - unixMs();
        if (leftMs > 0) check(leftMs);
        else this.#controller.abort(this.reason);
      };
      (originals.get(setTimeout) as typeof setTimeout)(onTimer, Math.min(delayMs, MAX_DELAY_MS)).unref();
    };
    check(Math.max(0, dueMs - unixMs()));
  }

  get signal(): AbortSignal {
    return this.#controller.signal;
  }

  /** Reads the role's clock, so a replay gets the same answer. */
  hasPassed(): boolean {
    if (!this.#hasExpired && this.clock.unixMs() >= this.at.getTime()) this.expire();
    return this.#hasExpired;
  }

  expire(): void {
    this.#hasExpired = true;
    this.#controller.abort(this.reason);
  }
}

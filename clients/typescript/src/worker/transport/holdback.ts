/**
 * Delays a role's requests until it is known that no rejected promise is about to crash the role.
 *
 * A task that throws skips its next calls, so a sibling's call may get the key of one of them. A replay in which the error
 * does not recur would give the sibling's outcome to the wrong call.
 */

import type { Payload } from "../../codecs/envelope.js";
import type { FromWorker } from "./frames.js";

export class Holdback {
  /** The delayed requests, and the frames behind them. */
  #frames: [FromWorker, Payload | undefined][] = [];

  constructor(private readonly send: (header: FromWorker, payload?: Payload) => void) {}

  write(header: FromWorker, payload: Payload | undefined): void {
    if (this.#frames.length === 0) {
      if (!isDelayed(header)) return this.send(header, payload);
      // Node reports unhandled rejections only after all ticks.
      setImmediate(() => this.flush());
    }
    this.#frames.push([header, payload]);
  }

  /** Drops the delayed requests, and returns the numbers of those for steps. */
  withdraw(): number[] {
    const steps = this.#frames.flatMap(([header]) => (header.type === "step" ? [header.request] : []));
    this.#frames = this.#frames.filter(([header]) => !isDelayed(header));
    return steps;
  }

  flush(): void {
    for (const [header, payload] of this.#frames.splice(0)) this.send(header, payload);
  }
}

function isDelayed(header: FromWorker): boolean {
  // Below feature level 10, a replay that does not repeat the crash cannot tell a recorded withdrawal from a timeout.
  if (header.type === "withdraw") return true;
  return header.type === "step" || header.type === "call" || (header.type === "sleep" && header.ms > 0);
}

import { after } from "../../durations.js";
import { steadyMs } from "../../real-time.js";

const INTERVAL_MS = 100;

/** The heartbeats of an attempt. It sends at most one per interval. */
export class Pulse {
  lastBeat = steadyMs();
  #clearTimer: (() => void) | undefined;

  constructor(
    public progress: string | undefined,
    private readonly send: (json: string) => void,
  ) {}

  /** Without `progress`, the last one stays. */
  beat(progress: string | undefined): void {
    this.lastBeat = steadyMs();
    if (progress === undefined || progress === this.progress) return;
    this.progress = progress;
    this.#clearTimer ??= after(INTERVAL_MS, () => this.flush());
  }

  /** Sends what waits for the end of the interval. */
  flush(): void {
    if (this.#clearTimer === undefined || this.progress === undefined) return;
    this.#clearTimer();
    this.#clearTimer = undefined;
    this.send(this.progress);
  }
}

/** The heartbeats of an attempt. */

import { JSON_TYPE } from "../../codecs/envelope.js";
import { encode } from "../../codecs/plain.js";
import { after } from "../../durations.js";
import { PayloadError, PayloadTooLarge } from "../../errors.js";

const MAX_BYTES = 16 << 10;
const INTERVAL_MS = 100;

export function encodeProgress(progress: unknown): string {
  const { contentType, body } = encode(progress);
  if (contentType !== JSON_TYPE) throw new PayloadError("the progress of a step must be JSON, without binary data");
  if (body.length > MAX_BYTES) throw new PayloadTooLarge(`the progress of a step has ${body.length} bytes, but the limit is ${MAX_BYTES}`);
  return body.toString();
}

/** Sends the first report at once, and then the latest one per interval. */
export class Pulse {
  #lastBeat = performance.now();
  #sent: string | undefined;
  #sentAt = -Infinity;
  #clearTimer: (() => void) | undefined;

  constructor(
    public progress: string | undefined,
    private readonly send: (json: string) => void,
  ) {
    this.#sent = progress;
  }

  get silenceMs(): number {
    return performance.now() - this.#lastBeat;
  }

  /** Without `progress`, the last one stays. */
  beat(progress: string | undefined): void {
    this.#lastBeat = performance.now();
    if (progress === undefined) return;
    this.progress = progress;
    const waitMs = this.#sentAt + INTERVAL_MS - this.#lastBeat;
    if (waitMs <= 0) this.flush();
    else this.#clearTimer ??= after(waitMs, () => this.flush());
  }

  /** Sends what waits for the end of the interval. */
  flush(): void {
    this.#clearTimer?.();
    this.#clearTimer = undefined;
    if (this.progress === undefined || this.progress === this.#sent) return;
    this.#sent = this.progress;
    this.#sentAt = performance.now();
    this.send(this.progress);
  }
}

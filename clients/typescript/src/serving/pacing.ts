/**
 * Limits the data that an attached worker has in transit to its agent, so that lease renewals do not queue behind it in the socket's
 * buffers or in those of a proxy.
 */

import { steadyMs } from "../real-time.js";
import { PREFIX_BYTES, frameHead } from "../worker/transport/connection.js";

const PART_BYTES = 64 << 10;
const PART = frameHead(0n, { type: "part" }, PART_BYTES);
const MIN_WINDOW_BYTES = 2 * PART_BYTES;
const WINDOW_MS = 500;

/** Limits the bytes in transit to those that the agent has lately confirmed. The answer to a renewal confirms all before it. */
export class Pacer {
  /** Each entry has whole frames. */
  readonly #queue: Buffer[][] = [];
  readonly #confirmations: { atMs: number; position: number }[] = [];
  #confirmedEarlier = 0;
  #sent = 0;
  #marked = 0;
  #limit = MIN_WINDOW_BYTES;

  constructor(
    private readonly write: (bytes: Buffer) => void,
    private readonly renew: () => void,
  ) {}

  /** Takes whole frames, and sends large bodies in parts. */
  send(frames: Buffer): void {
    while (frames.length > PART_BYTES) {
      const bodyStart = PREFIX_BYTES + frames.readUInt32BE(8);
      let body = frames.subarray(bodyStart, bodyStart + frames.readUInt32BE(12));
      const head = frames.subarray(0, bodyStart);
      frames = frames.subarray(bodyStart + body.length);
      for (; body.length > PART_BYTES && head.readBigUInt64BE(0) !== 0n; body = body.subarray(PART_BYTES)) {
        this.#queue.push([PART, body.subarray(0, PART_BYTES)]);
      }
      head.writeUInt32BE(body.length, 12);
      this.#queue.push([head, body]);
    }
    if (frames.length > 0) this.#queue.push([frames]);
    this.#flush();
  }

  /** Returns the position that a renewal which is sent now confirms. */
  mark(): number {
    return (this.#marked = this.#sent);
  }

  /** Applies the answer to a renewal. */
  confirm(position: number): void {
    const atMs = steadyMs();
    this.#confirmations.push({ atMs, position });
    const outdated = this.#confirmations.findIndex((it) => it.atMs >= atMs - WINDOW_MS);
    this.#confirmedEarlier = this.#confirmations.splice(0, outdated).pop()?.position ?? this.#confirmedEarlier;
    this.#limit = position + Math.max(MIN_WINDOW_BYTES, position - this.#confirmedEarlier);
    this.#flush();
  }

  #flush(): void {
    while (this.#queue.length > 0 && this.#sent < this.#limit) {
      const bytes = Buffer.concat(this.#queue.shift() ?? []);
      this.#sent += bytes.length;
      this.write(bytes);
      if (this.#sent - this.#marked >= PART_BYTES) this.renew();
    }
  }
}

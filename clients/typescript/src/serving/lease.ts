/** Tracks an attached worker's lease: the time until which a connection's steps may start. The main and the socket thread share it. */

import { steadyNs } from "../real-time.js";

/** The rest is for steps to end, and for clocks that run at different rates. */
const USABLE_SHARE = 0.8;

/** A clock that all threads share. */
export function monotonicMs(): number {
  return Number(steadyNs() / 1_000_000n);
}

export class Lease {
  /** The deadline, and the time from which `silenceMs` counts. */
  readonly #deadline: BigInt64Array;

  /** Without `memory`, creates a lease that has no deadline yet. */
  constructor(memory?: SharedArrayBuffer) {
    this.#deadline = new BigInt64Array(memory ?? new SharedArrayBuffer(16));
    if (memory === undefined) this.#deadline[0] = BigInt(Number.MAX_SAFE_INTEGER);
  }

  get memory(): SharedArrayBuffer {
    return this.#deadline.buffer as SharedArrayBuffer;
  }

  /** Stays true once it has been, because frames may have been dropped since. */
  get isOver(): boolean {
    if (monotonicMs() < Atomics.load(this.#deadline, 0)) return false;
    this.end();
    return true;
  }

  /** The time since the last answered request was sent, plus the share of the lease that is for steps to end. */
  get silenceMs(): number {
    return monotonicMs() - Number(Atomics.load(this.#deadline, 1));
  }

  /** @param sentMs When the worker asked. */
  extend(sentMs: number, leaseMs: number): void {
    Atomics.store(this.#deadline, 1, BigInt(Math.floor(sentMs - leaseMs * (1 - USABLE_SHARE))));
    const known = Atomics.load(this.#deadline, 0);
    if (!this.isOver) Atomics.compareExchange(this.#deadline, 0, known, BigInt(Math.floor(sentMs + leaseMs * USABLE_SHARE)));
  }

  end(): void {
    Atomics.store(this.#deadline, 0, 0n);
  }
}

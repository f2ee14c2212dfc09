/**
 * The counters behind step keys, `ctx.random` and `ctx.uuid`.
 *
 * A role that resumes from a checkpoint must produce the same keys and values as one that ran through it. It usually
 * repeats the `ctx.checkpoint` call that saved, at the head of its loop; that call does not count a second time.
 *
 * A role that resumes inside `ctx.dispatch` produces the items again. So that checkpoint does not save the current
 * draws, but those at the role's own last checkpoint and those on entry to `ctx.dispatch`.
 */

import { createHash } from "node:crypto";

import type { Start } from "./frames.js";
import type { Dispatching } from "./pools.js";

const MAX_NAME_BYTES = 800;

/** What a checkpoint keeps of the counters. */
export interface Position {
  checkpointCalls: number;
  /** The role did not call the agent before its first `ctx.checkpoint`. */
  loopComesFirst: boolean;
  draws: number;
  /** The branches that the runtime has taken for the role. The rounds that they ended are hidden from it. */
  taken: number;
  /** Set in a checkpoint that `ctx.dispatch` has saved, and until it has resumed from that. */
  dispatching?: Dispatching;
}

export class Progress {
  position: Position = { checkpointCalls: 0, loopComesFirst: false, draws: 0, taken: 0 };
  /** This incarnation's calls that the agent records. */
  calls = 0;
  readonly #occurrences = new Map<string, number>();
  /** The draws at the role's own last `ctx.checkpoint`. */
  #loopDraws = 0;
  /** Set from a restore until the role has caught up with the checkpoint. */
  #savedDraws: number | undefined;

  constructor(private readonly start: Start) {}

  restore(saved: Position): void {
    this.#savedDraws = this.#loopDraws = saved.draws;
    // If the loop comes first, the code before it runs again and must draw the values that it drew the first time.
    this.position = { ...saved, draws: saved.loopComesFirst ? 0 : saved.draws };
  }

  /** Returns the next key for a step or timer. */
  key(name: string): string {
    const occurrence = (this.#occurrences.get(name) ?? 0) + 1;
    this.#occurrences.set(name, occurrence);
    const short = Buffer.byteLength(name) > MAX_NAME_BYTES ? this.#digest(name).toString("hex") : name;
    // A hidden round has used the keys that the next one would have.
    const { checkpointCalls, taken } = this.position;
    return `${checkpointCalls}${taken === 0 ? "" : `.${taken}`}/${short}/${occurrence}`;
  }

  /** Returns what a checkpoint keeps. */
  save(dispatching: Dispatching | undefined): Position {
    return { ...this.position, draws: this.#loopDraws, dispatching };
  }

  /** Returns the position of the `ctx.dispatch` that saved the restored checkpoint, once. */
  resumeDispatch(): Dispatching | undefined {
    const { dispatching } = this.position;
    this.position.dispatching = undefined;
    if (dispatching === undefined) return undefined;
    this.position.draws = dispatching.draws ?? this.#loopDraws;
    this.#savedDraws = undefined;
    return dispatching;
  }

  /** Notes a call that the agent records. */
  noteCall(): void {
    if (this.#savedDraws !== undefined && this.position.loopComesFirst) this.position.draws = this.#savedDraws;
    this.#savedDraws = undefined;
    this.calls += 1;
  }

  /** Counts a call of `ctx.checkpoint`. Returns false if it repeats the call that saved the restored checkpoint. */
  passCheckpoint(isInDispatch: boolean): boolean {
    if (this.#savedDraws !== undefined) {
      this.position.draws = this.#savedDraws;
      this.#savedDraws = undefined;
      return false;
    }
    if (this.position.checkpointCalls === 0) this.position.loopComesFirst = this.calls === 0;
    if (!isInDispatch) this.#loopDraws = this.position.draws;
    this.position.checkpointCalls += 1;
    this.#occurrences.clear();
    return true;
  }

  random(): number {
    return Number(this.#digest(this.#draw()).readBigUInt64BE() >> 11n) / 2 ** 53;
  }

  uuid(): string {
    return this.deriveUuid(this.#draw());
  }

  /** Returns a version 4 UUID that depends only on the session, the role and `purpose`. */
  deriveUuid(purpose: string): string {
    const bytes = this.#digest(purpose);
    bytes.writeUInt8((bytes.readUInt8(6) & 0x0f) | 0x40, 6);
    bytes.writeUInt8((bytes.readUInt8(8) & 0x3f) | 0x80, 8);
    return bytes.toString("hex", 0, 16).replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  }

  #draw(): string {
    this.position.draws += 1;
    return `draw/${this.position.draws}`;
  }

  #digest(purpose: string): Buffer {
    const { seed, role } = this.start;
    return createHash("sha256").update([seed, role, purpose].join("\0")).digest();
  }
}

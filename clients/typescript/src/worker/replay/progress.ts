/**
 * Keeps the counters from which a role's step keys, `ctx.now`, `ctx.random` and `ctx.uuid` derive, and which its checkpoints save.
 *
 * A role that resumes from a checkpoint must produce the same keys and values as one that ran through it. It repeats the
 * `ctx.checkpoint` call that saved if that is at the head of its loop, and not if it is at the end. With `stable_keys`, keys
 * do not depend on which: a checkpoint begins a new round only if the role has used a key since the last one.
 *
 * A role that resumes inside `ctx.dispatch` produces the items again. So that checkpoint does not save the current
 * draws, but those at the role's own last checkpoint and those on entry to `ctx.dispatch`.
 */

import { createHash } from "node:crypto";

import type { Backlog } from "../matching/backlog.js";
import type { Start } from "../transport/frames.js";
import { Draws, type Prologue } from "./draws.js";
import type { Uuids } from "./uuids.js";

const MAX_NAME_BYTES = 800;
const JOINED_CHARACTERS = 16;

/** What a checkpoint inside `dispatch` saves. One from an earlier release lacks the optional keys. */
export interface Dispatching {
  free: string[];
  /** The number of members that are not retired. */
  active: number;
  /** The members that have been told to stop, have ended or have crashed. */
  retired?: Set<string>;
  sent: number;
  /** The number of the item that each busy member has. */
  holding: Map<string, number>;
  /** The items of crashed members that wait for another member. */
  waiting?: number[];
  /** The items that have been handed out a second time. */
  reassigned?: Set<number>;
  size: number;
  /** The draws on entry to `dispatch`. */
  draws?: number;
  /** Likewise for `Position.randoms`. */
  randoms?: number;
  /** The digest of the items that were sent. */
  digest?: string;
  /** The item label of the pool. */
  label?: string;
}

/** The text from which draws derive, and the counts of those so far. */
export interface Stream {
  place: string;
  renewal: string;
  numbers: number;
  uuids: number;
}

/** The state of the role's clocks and of its draws from the standard library. */
interface SourceState {
  clock?: { at: number; counts: Record<string, number>; last: Record<string, number>; records: number };
  stream?: Stream;
  /** The batches of those draws. The agent numbers them together with the UUIDs. */
  batches?: number;
}

/** What a checkpoint keeps of the counters. */
export interface Position {
  /** The number of the round. */
  checkpointCalls: number;
  /** All calls of `ctx.checkpoint`. A checkpoint from an earlier release lacks this and `prologue`. */
  passes?: number;
  prologue?: Prologue;
  /** The role did not call the agent before its first `ctx.checkpoint`. */
  loopComesFirst: boolean;
  draws: number;
  /** The draws of `ctx.random`, if they are counted apart. */
  randoms?: number;
  randomPrologue?: Prologue;
  /** The highest number of a UUID. */
  lastUuid?: number;
  /** The branches that the runtime has taken for the role. The rounds that they ended are hidden from it. */
  taken: number;
  /** The pool members that have taken a `crash` branch, with the size of their family at the time. */
  crashed?: Map<string, number>;
  /** Set in a checkpoint that `ctx.dispatch` has saved, and until it has resumed from that. */
  dispatching?: Dispatching;
  sources?: SourceState;
}

type Owner = Pick<Start, "seed" | "role">;

export class Progress {
  /** The calls of this round that have a key. */
  keyedCalls = 0;
  position: Position = { checkpointCalls: 0, loopComesFirst: false, draws: 0, taken: 0 };
  /** This incarnation's calls that the agent records. */
  calls = 0;
  /** The calls of `ctx.checkpoint`. */
  passes = 0;
  readonly draws = new Draws();
  /** Those of `ctx.random`, except in a role that counts them among `draws`. */
  readonly randoms = new Draws(this.draws.landmarks);
  sources: SourceState = {};
  readonly #occurrences = new Map<string, number>();
  /** The draws at the role's own last `ctx.checkpoint`. */
  #loopDraws = 0;
  #loopRandoms = 0;
  /** Set from a restore until the role has caught up with the checkpoint. */
  #isCatchingUp = false;
  /** The role is restored, and has passed its checkpoint or made a call since. */
  hasResumed = false;
  #nowMs: number;

  constructor(
    private readonly start: Start,
    private readonly backlog: Backlog,
    private readonly uuids: Uuids,
  ) {
    this.#nowMs = start.now;
  }

  get nowMs(): number {
    return this.#nowMs;
  }

  /** Whether the role has repeated all that is recorded, or has had a new answer. */
  get isLive(): boolean {
    return !this.backlog.isReplayed || !this.backlog.isOutstanding(this.position.checkpointCalls);
  }

  /** Whether a restored role may repeat some values. */
  get hasPrologue(): boolean {
    return this.draws.hasPrologue || this.randoms.hasPrologue;
  }

  /** Counts the changes of `prologues` after the first round. */
  get exclusions(): number {
    return this.draws.exclusions + this.randoms.exclusions;
  }

  get prologues(): Pick<Position, "prologue" | "randomPrologue"> {
    const { prologue } = this.randoms;
    return { prologue: this.draws.prologue, ...(prologue?.draws && { randomPrologue: { draws: prologue.draws, sites: prologue.sites } }) };
  }

  advanceClock(nowMs: number): void {
    this.#nowMs = Math.max(this.#nowMs, nowMs);
  }

  restore(saved: Position, nowMs = Infinity): void {
    const { draws, passes, loopComesFirst } = saved;
    const prologue = passes === undefined ? { draws, sites: new Map() } : saved.prologue;
    this.position = saved;
    this.#restoreSources();
    this.#nowMs = Math.min(this.#nowMs, nowMs);
    this.passes = passes ?? saved.checkpointCalls;
    this.#loopDraws = draws;
    this.uuids.last = saved.lastUuid ?? saved.dispatching?.draws ?? draws;
    this.#isCatchingUp = true;
    this.#loopRandoms = saved.randoms ?? 0;
    // The other prologue has the landmarks of both.
    this.randoms.restore(this.#loopRandoms, saved.randomPrologue ?? (prologue && { draws: 0, sites: new Map() }), loopComesFirst);
    this.draws.restore(draws, prologue, loopComesFirst);
  }

  /** Returns the next key for a step or timer. A marker is no call of the role. */
  key(name: string, isMarker = false): string {
    const key = this.peekKey(name);
    this.#occurrences.set(name, (this.#occurrences.get(name) ?? 0) + 1);
    if (!isMarker) this.keyedCalls += 1;
    this.backlog.noteKey(key);
    return key;
  }

  /** Returns that key without using it. */
  peekKey(name: string): string {
    const occurrence = (this.#occurrences.get(name) ?? 0) + 1;
    const short = Buffer.byteLength(name) > MAX_NAME_BYTES ? this.#digest(name).toString("hex") : name;
    // A hidden round has used the keys that the next one would have.
    const { checkpointCalls, taken } = this.position;
    return `${checkpointCalls}${taken === 0 ? "" : `.${taken}`}/${short}/${occurrence}`;
  }

  /** Returns what a checkpoint keeps. */
  save(dispatching: Dispatching | undefined): Position {
    const draws = { draws: this.#loopDraws, lastUuid: this.uuids.last, ...this.prologues, ...(this.#loopRandoms > 0 && { randoms: this.#loopRandoms }) };
    const sources = Object.keys(this.sources).length > 0 ? { sources: this.sources } : {};
    return { ...this.position, passes: this.passes, ...draws, dispatching, ...sources };
  }

  /** Returns the position of the `ctx.dispatch` that saved the restored checkpoint, once. */
  resumeDispatch(): Dispatching | undefined {
    const { dispatching } = this.position;
    this.position.dispatching = undefined;
    if (dispatching === undefined) return undefined;
    this.draws.last = dispatching.draws ?? this.#loopDraws;
    this.randoms.last = dispatching.randoms ?? this.#loopRandoms;
    this.#restoreSources();
    this.#catchUp();
    return dispatching;
  }

  /** Notes the count of the runtime's branches. The steps of a hidden round stay done, and may have used UUIDs. */
  noteTaken(taken: number): void {
    this.position.taken = taken;
    if (this.start.stable_keys !== true) return;
    this.randoms.last = Math.max(this.randoms.last, taken * 2 ** 32);
    if (this.draws.last >= taken * 2 ** 32) return;
    this.draws.last = taken * 2 ** 32;
    delete this.sources.batches;
  }

  /** Notes a call that the agent records. */
  noteCall(): void {
    this.#catchUp();
    this.calls += 1;
  }

  /**
   * Counts a call of `ctx.checkpoint`, and returns whether it may save. Returns undefined if the role has done nothing
   * since it was restored.
   */
  passCheckpoint(isInDispatch: boolean): boolean | undefined {
    this.uuids.passCheckpoint(this.calls);
    if (this.#isCatchingUp) {
      this.#restoreSources();
      return this.#catchUp();
    }
    const isFirst = this.position.checkpointCalls === 0;
    if (isFirst) this.position.loopComesFirst = this.calls === 0;
    this.passes += 1;
    if (isFirst || this.#occurrences.size > 0 || this.start.stable_keys !== true) {
      this.position.checkpointCalls += 1;
      this.#occurrences.clear();
      this.keyedCalls = 0;
    }
    if (isInDispatch) return true;
    this.#loopDraws = this.draws.last;
    this.#loopRandoms = this.randoms.last;
    return [this.draws.endRound(), this.randoms.endRound()].every(Boolean);
  }

  /** @param isCountedApart Otherwise it shifts the later UUIDs. */
  random(isCountedApart: boolean): number {
    return this.deriveFraction(isCountedApart ? `random/${this.randoms.next("random")}` : `draw/${this.draws.next("random")}`);
  }

  /** Reports a batch of draws from the standard library, and returns the suffix that renews them. */
  numberDraws(): string {
    this.sources.batches = (this.sources.batches ?? 0) + 1;
    return this.uuids.draw(this.draws.last + this.sources.batches, this.calls);
  }

  /** Returns a number from 0 up to 1 that depends only on the session, the role and `purpose`. */
  deriveFraction(purpose: string): number {
    return Number(this.#digest(purpose).readBigUInt64BE() >> 11n) / 2 ** 53;
  }

  uuid(): string {
    const number = this.draws.next("uuid");
    return this.deriveUuid(`draw/${number}${this.uuids.draw(this.draws.reportedNumber(number, this.sources.batches ?? 0), this.calls)}`);
  }

  /** Returns a step's idempotency key. `@ROLE@JOINED@KEY` is the key of another member of the role's pool. */
  stepUuid(key: string, execution: string | undefined): string {
    const [prefix = "", role, joined = ""] = /^@(.+?)@(.*?)@/.exec(key) ?? [];
    const seed = (this.start.joined ? this.start.seed.slice(0, -JOINED_CHARACTERS) : this.start.seed) + joined;
    const purpose = `step/${key.slice(prefix.length)}${execution ? `@${execution}` : ""}`;
    return this.deriveUuid(purpose, role === undefined ? this.start : { seed, role });
  }

  /** Returns a version 4 UUID that depends only on the session, the role and `purpose`. */
  deriveUuid(purpose: string, owner?: Owner): string {
    const bytes = this.#digest(purpose, owner);
    bytes.writeUInt8((bytes.readUInt8(6) & 0x0f) | 0x40, 6);
    bytes.writeUInt8((bytes.readUInt8(8) & 0x3f) | 0x80, 8);
    return bytes.toString("hex", 0, 16).replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  }

  /** Draws that a restored role has already made keep their counts, so that no value is drawn twice. */
  #restoreSources(): void {
    const { stream } = this.sources;
    this.sources = { ...structuredClone(this.position.sources), ...(stream && { stream }) };
  }

  #catchUp(): undefined {
    this.hasResumed ||= this.#isCatchingUp;
    this.#isCatchingUp = false;
    this.randoms.catchUp();
    return void this.draws.catchUp();
  }

  #digest(purpose: string, { seed, role }: Owner = this.start): Buffer {
    return createHash("sha256").update([seed, role, purpose].join("\0")).digest();
  }
}

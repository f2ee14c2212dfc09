/**
 * Implements a role's wall clock and its monotonic clocks, so that a replay reads the same times as the first run.
 *
 * The first run gets the real time, and records it in a memo. A reading is identified by the role's logical time and a count. One
 * without a record is *predicted*: it is the later of the logical time and the previous reading.
 *
 * Memos are limited. After many readings, the first run takes the prediction too, unless that is off by more than a tolerance, which
 * grows with each record.
 */

import { steadyMs, unixMs } from "../../real-time.js";
import type { Memos } from "../matching/memos.js";
import { CLOCK_MEMO } from "../transport/frames.js";
import type { Progress } from "./progress.js";

/** In milliseconds. A number holds such times exactly, so their differences do not depend on a clock's zero. */
const TICK = 1 / 1024;
/** Shows that a first run has left a reading without a record. The count of records cannot, because instances renew it at different checkpoints. */
const PREDICTS_MEMO = "clock-predicts";
const EXACT_RECORDS = 256;
const RECORDS_PER_DOUBLING = 32;
/** By then the agent has deleted the records before the previous checkpoint. */
const RENEWAL_MS = 5000;
const SETTLING_MS = 1000;
const POLLS = 8;

type Kind = "wall" | "steady";

/** The clocks of one instance. Times are milliseconds since the Unix epoch. */
export class Clock {
  /** How far the latest reading was behind the real time. */
  lagMs = 0;
  #records: number;
  #mayLackRecords: boolean;
  #replayEnd: { moment: string; since: number } | undefined;
  #polling: { at: number; count: number; start: number; since: number } | undefined;
  #renewed = steadyMs();
  #floor = 0;
  /** Added to `performance.now()`, it gives the Unix time. */
  readonly #origin = originOfProcess();
  /** A restored role counts its readings again once it is back at its checkpoint. */
  readonly #earlyRecords = new Map<string, string>();

  /** @param isLogical All readings are predicted, as the test kit and the copies of a voting role need. */
  constructor(
    private readonly progress: Progress,
    private readonly memos: Memos,
    private readonly isLogical: boolean,
  ) {
    this.#records = memos.count(CLOCK_MEMO) + (progress.sources.clock?.records ?? 0);
    this.#mayLackRecords = memos.get(PREDICTS_MEMO) !== undefined;
  }

  /** Stands in for `Date.now()`. */
  unixMs(): number {
    return Math.floor(this.#read("wall", unixMs()));
  }

  /** Stands in for the steady clock `name`, which shows `realMs`. It keeps the zero that it had in the role's first process. */
  steadyMs(name: string, realMs: number): number {
    const [key, real] = [`clock-zero/${name}`, toTicks(steadyMs()) + this.#origin];
    if (!zeros.has(name)) zeros.set(name, real - toTicks(realMs));
    if (!this.isLogical) this.memos.putLasting(key, String(zeros.get(name)));
    return this.#read("steady", real) - Number(this.memos.get(key) ?? zeros.get(name));
  }

  /** Notes that a timer has ended early, whose deadline was `ms` after the latest reading. */
  skip(ms: number): void {
    const { wall = 0, steady = 0 } = this.progress.sources.clock?.last ?? {};
    this.#floor = toTicks(Math.max(wall, steady) + ms);
  }

  /** Precedes a checkpoint that lets the agent delete the records. */
  noteCheckpoint(): void {
    const { clock } = this.progress.sources;
    if (clock === undefined || this.isLogical || steadyMs() < this.#renewed + RENEWAL_MS) return;
    this.#renewed = steadyMs();
    this.#records = clock.records = 0;
  }

  #read(kind: Kind, real: number): number {
    const { prelude } = this.progress.draws;
    const site = prelude.siteOf(kind);
    const repeated = prelude.repeat(site) as number | undefined;
    const ms = repeated ?? this.#next(kind, real);
    if (repeated === undefined) prelude.note(site, ms);
    this.lagMs = real - ms;
    return ms;
  }

  #next(kind: Kind, real: number): number {
    const { nowMs, sources } = this.progress;
    const state = (sources.clock ??= { at: nowMs, counts: {}, last: {}, records: 0 });
    if (state.at !== nowMs) Object.assign(state, { at: nowMs, counts: {} });
    const key = `${CLOCK_MEMO}${nowMs}/${kind.charAt(0)}${(state.counts[kind] = (state.counts[kind] ?? 0) + 1)}`;
    const earliest = (state.last[kind] ?? 0) + (kind === "steady" ? TICK : 0);
    const record = this.memos.get(key) ?? this.#earlyRecords.get(key);
    let ms = Math.max(earliest, nowMs, this.#floor);
    if (record !== undefined) {
      ms = Math.max(earliest, nowMs + Number(record));
    } else if (this.isLogical || !this.#isNew()) {
      ms = Math.max(ms, this.#polledTime(ms));
    } else if (Math.abs(Math.max(earliest, real) - ms) >= this.#tolerance()) {
      ms = Math.max(earliest, real);
      this.memos.put(key, String(ms - nowMs));
      state.records = this.#records += 1;
      if (this.progress.draws.prelude.isRepeating) this.#earlyRecords.set(key, String(ms - nowMs));
    } else {
      this.memos.putLasting(PREDICTS_MEMO, "");
    }
    return (state.last[kind] = ms);
  }

  /** Lets time pass for a loop that waits for the clock, and has no records. Returns 0 for any other reading. */
  #polledTime(predicted: number): number {
    if (this.#records >= EXACT_RECORDS) return 0;
    const [at, now] = [this.progress.nowMs, steadyMs()];
    const polling = this.#polling?.at === at ? this.#polling : (this.#polling = { at, count: 0, start: predicted, since: now });
    return polling.count++ >= POLLS && now > polling.since + SETTLING_MS ? polling.start + toTicks(now - polling.since) : 0;
  }

  #tolerance(): number {
    const excess = this.#records - EXACT_RECORDS;
    return excess < 0 ? 0 : 2 ** Math.floor(excess / RECORDS_PER_DOUBLING);
  }

  /** Whether no earlier instance has made this reading. One may have predicted those that follow its last event. */
  #isNew(): boolean {
    if (!this.progress.isLive) return false;
    if (this.#mayLackRecords) {
      const moment = `${this.progress.nowMs}/${this.progress.calls}`;
      this.#replayEnd ??= { moment, since: steadyMs() };
      this.#mayLackRecords = moment === this.#replayEnd.moment && steadyMs() < this.#replayEnd.since + SETTLING_MS;
    }
    return !this.#mayLackRecords;
  }
}

/** The Unix times at which the steady clocks of this process showed 0. */
const zeros = new Map<string, number>();
let origin = toTicks(performance.timeOrigin);

/** A steady clock stops while the machine is suspended. */
function originOfProcess(): number {
  const estimate = toTicks(unixMs() - steadyMs());
  if (Math.abs(estimate - origin) > SETTLING_MS) {
    origin = estimate;
    zeros.clear();
  }
  return origin;
}

function toTicks(ms: number): number {
  return Math.floor(ms / TICK) * TICK;
}

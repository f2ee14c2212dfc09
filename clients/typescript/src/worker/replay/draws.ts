/**
 * Numbers the values of `ctx.random` and `ctx.uuid`, and remembers those of `ctx.now`, so that a role which resumes from a checkpoint gets
 * the same values as in its first run.
 *
 * A restored role runs the code before its loop again, which must get the values that it got the first time, and then
 * continues with new ones. The loop's first round also precedes the first checkpoint if that is at the end of the loop.
 * So the draws before the first checkpoint are remembered by call site, and a site that draws again later is in the loop.
 */

import { overlaps } from "../../source/sites.js";
import { type Landmark, Landmarks } from "../matching/landmarks.js";
import { Prelude, type SiteValues } from "./prelude.js";

const REMEMBERED_DRAWS = 1024;
/** Finding a call site takes microseconds, so only so many draws of each round are looked at. */
const EXAMINED_DRAWS = 64;
const REMEMBERED_SITES = 256;

/** What a checkpoint keeps of the draws before the first checkpoint. */
export interface Prologue {
  draws: number;
  /** The numbers that each call site drew. Those of a site in the loop are removed. */
  sites: Map<string, number[]>;
  /** The last time that each call site read. That of a site in the loop is removed. */
  times?: Map<string, number>;
  values?: SiteValues;
  /** For the number of a UUID, the batches of draws from the standard library before it. */
  batches?: Map<number, number>;
  /** Describes the sites. A checkpoint of release 0.4 or earlier knows them only by position. */
  landmarks?: Map<string, Landmark>;
}

export class Draws {
  /** The number of the last value. */
  last = 0;
  /** Counts the changes of the prologue after the first round. */
  exclusions = 0;
  readonly prelude: Prelude;
  #readings = 0;
  #prologue: Prologue = { draws: 0, sites: new Map() };
  #isFirstRound = true;
  #examined = 0;
  /** Set from a restore until the role has caught up with the checkpoint. */
  #repeating: { last: number; limit: number; used: Map<string, number> } | undefined;

  constructor(readonly landmarks = new Landmarks()) {
    this.prelude = new Prelude(landmarks, () => (this.exclusions += 1));
  }

  /** Undefined before the role's own first checkpoint. */
  get prologue(): Prologue | undefined {
    const { values } = this.prelude;
    return this.#isFirstRound ? undefined : { ...this.#prologue, values: values.size > 0 ? values : undefined, landmarks: this.landmarks.known };
  }

  /** Whether a restored role may repeat some values. */
  get hasPrologue(): boolean {
    const { prologue } = this;
    return prologue !== undefined && (prologue.draws > 0 || Boolean(prologue.times?.size) || prologue.values !== undefined);
  }

  /** @param loopComesFirst Unknown call sites, as after an upgrade, then repeat the prologue's numbers in order. */
  restore(last: number, prologue: Prologue | undefined, loopComesFirst: boolean): void {
    this.last = last;
    if (prologue === undefined) return;
    this.#prologue = prologue;
    this.prelude.restore(prologue.values);
    this.landmarks.known = prologue.landmarks ?? new Map();
    this.#isFirstRound = false;
    this.#repeating = { last: 0, limit: loopComesFirst ? prologue.draws : 0, used: new Map() };
  }

  /** The role has made a call or reached a checkpoint, so it has left the code that it repeats. */
  catchUp(): void {
    this.#repeating = undefined;
    this.prelude.catchUp();
  }

  /** Notes the role's own checkpoint. Returns false if it is too early to tell the prologue from the loop. */
  endRound(): boolean {
    const isUndecided = this.#isFirstRound && this.last > 0;
    if (this.#isFirstRound) this.#prologue.draws = this.last;
    this.#isFirstRound = false;
    this.prelude.endRound();
    this.landmarks.isEarly = false;
    this.#examined = this.#readings = 0;
    return !isUndecided;
  }

  /** Returns the number of the next value. */
  next(kind: string): number {
    const repeated = this.#repeat(kind);
    if (repeated !== undefined) return repeated;
    const { sites } = this.#prologue;
    this.last += 1;
    if (this.#isFirstRound) {
      if (this.last > REMEMBERED_DRAWS) return this.last;
      const site = this.landmarks.here(kind);
      sites.set(site, [...(sites.get(site) ?? []), this.last]);
    } else if (this.#prologue.draws > 0 && this.#examined++ < EXAMINED_DRAWS) {
      const here = this.landmarks.here(kind);
      for (const site of [...matches(sites, here), ...(sites.size < REMEMBERED_SITES ? [here] : [])]) {
        if (sites.get(site)?.length !== 0) this.exclusions += 1;
        sites.set(site, []);
      }
    }
    return this.last;
  }

  /** The number under which the agent knows a UUID. It also counts the batches of draws from the standard library. */
  reportedNumber(number: number, batches: number): number {
    if (this.#repeating !== undefined && number <= this.#prologue.draws) return number + (this.#prologue.batches?.get(number) ?? 0);
    if (this.#isFirstRound && batches > 0 && number <= REMEMBERED_DRAWS) (this.#prologue.batches ??= new Map()).set(number, batches);
    return number + batches;
  }

  /** Returns `nowMs`, or the earlier time if a restored role repeats a line before its loop. */
  readClock(nowMs: number): number {
    if (this.#isFirstRound) {
      if (this.#readings++ < REMEMBERED_SITES) (this.#prologue.times ??= new Map()).set(this.landmarks.here("now"), nowMs);
      return nowMs;
    }
    const { times } = this.#prologue;
    if (!times?.size) return nowMs;
    if (this.#repeating !== undefined) {
      const here = this.landmarks.here("now");
      return times.get(here) ?? times.get(matches(times, here)[0] ?? here) ?? nowMs;
    }
    if (this.#readings++ < EXAMINED_DRAWS) {
      for (const site of matches(times, this.landmarks.here("now"))) this.exclusions += Number(times.delete(site));
    }
    return nowMs;
  }

  #repeat(kind: string): number | undefined {
    const repeating = this.#repeating;
    if (repeating === undefined || this.#prologue.draws === 0) return undefined;
    const here = this.landmarks.here(kind);
    const site = this.#prologue.sites.has(here) ? here : (matches(this.#prologue.sites, here)[0] ?? here);
    const numbers = this.#prologue.sites.get(site);
    if (numbers?.length === 0) return undefined;
    const used = repeating.used.get(site) ?? 0;
    repeating.used.set(site, used + 1);
    const number = numbers?.[used] ?? (repeating.last < repeating.limit ? repeating.last + 1 : undefined);
    repeating.last = number ?? repeating.last;
    return number;
  }
}

function matches(known: ReadonlyMap<string, unknown>, site: string): string[] {
  return [...known.keys()].filter((other) => overlaps(site, other));
}

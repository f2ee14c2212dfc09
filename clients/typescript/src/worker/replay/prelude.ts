/**
 * Gives a role that resumes from a checkpoint the times and random values that it got from the standard library before
 * its loop.
 */

import { overlaps } from "../../source/sites.js";
import type { Landmarks } from "../matching/landmarks.js";

const REMEMBERED_SITES = 64;
const REMEMBERED_VALUES = 32;
/** Finding a call site takes microseconds, so only so many calls of the first round, and of each other one, are looked at. */
const EXAMINED_FIRST_CALLS = 1024;
const EXAMINED_CALLS = 64;

/** The values of each call site before the first checkpoint. A site that is used again later is in the loop, and is removed. */
export type SiteValues = Map<string, unknown[]>;

export class Prelude {
  values: SiteValues = new Map();
  /** Set from a restore until the role has caught up with the checkpoint. */
  #repeats: Map<string, number> | undefined;
  #isFirstRound = true;
  #examined = 0;
  /** The role has made no call since its checkpoint. A role that is restored there passes the same sites, so none may be missed. */
  #followsCheckpoint = false;

  constructor(
    private readonly landmarks: Landmarks,
    private readonly onExclusion: () => void,
  ) {}

  get isRepeating(): boolean {
    return this.#repeats !== undefined;
  }

  restore(values: SiteValues = new Map()): void {
    this.values = values;
    this.#repeats = new Map();
    this.#isFirstRound = false;
  }

  catchUp(): void {
    this.#repeats = undefined;
    this.#followsCheckpoint = false;
  }

  endRound(): void {
    this.#isFirstRound = false;
    this.#examined = 0;
    this.#followsCheckpoint = true;
  }

  /** The site of the running call, if it can matter. */
  siteOf(kind: string): string | undefined {
    if (!this.#isFirstRound && this.values.size === 0) return undefined;
    const limit = this.#isFirstRound ? EXAMINED_FIRST_CALLS : EXAMINED_CALLS;
    if (!this.isRepeating && !this.#followsCheckpoint && this.#examined++ >= limit) return undefined;
    const here = `${kind} ${this.landmarks.here(kind)}`;
    return this.#isFirstRound || this.values.has(here) ? here : [...this.values.keys()].find((other) => overlaps(here, other));
  }

  isRepeated(site: string | undefined): site is string {
    return this.isRepeating && site !== undefined;
  }

  /** The next earlier value of a site that a restored role repeats. */
  repeat(site: string | undefined): unknown {
    if (!this.isRepeated(site)) return undefined;
    const count = this.#repeats?.get(site) ?? 0;
    this.#repeats?.set(site, count + 1);
    return this.values.get(site)?.[count];
  }

  /** Notes a new value. A site keeps its first ones. */
  note(site: string | undefined, value: unknown, limit = REMEMBERED_VALUES): void {
    if (site === undefined || this.isRepeating) return;
    if (!this.#isFirstRound) {
      // A restored role would take the values of any site that overlaps this one.
      for (const other of this.values.keys()) if (overlaps(site, other)) this.values.delete(other);
      this.onExclusion();
    } else if (this.values.has(site) || this.values.size < REMEMBERED_SITES) {
      this.values.set(site, [...(this.values.get(site) ?? []), value].slice(0, limit));
    }
  }
}

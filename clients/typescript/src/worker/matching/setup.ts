/**
 * Stops a role that resumes from a checkpoint if it repeats a call from before its loop.
 *
 * A checkpoint holds the sites of the calls before the first checkpoint, and the call that followed it. A restored role may make
 * that call from one of those sites, as with a priming read, provided that it then continues behind it.
 */

import { lineOf, overlaps } from "../../source/sites.js";
import type { Link } from "../transport/link.js";
import { type Landmark, Landmarks } from "./landmarks.js";
import type { Memos } from "./memos.js";

/** Finding a call site takes microseconds, so only so many calls before and after the first checkpoint are looked at. */
const EXAMINED_CALLS = 16;

interface Call {
  readonly site: string;
  readonly what: string;
  readonly durationMs: number | undefined;
}

export interface SavedSetup {
  landmarks: Map<string, Landmark>;
  sites: string[];
  next: Call | undefined;
}

export class Setup {
  readonly #landmarks = new Landmarks();
  /** A site that is used again after a checkpoint is in the loop, and is removed. */
  #sites: string[] = [];
  #isFirstRound = true;
  #examined = 0;
  #next: Call | undefined;
  #awaitsNext = false;
  /** Set from a restore until the role has caught up. `line` is that of a call that has stood in for `next`. */
  #restored: { next: Call; line?: string } | undefined;

  constructor(
    private readonly memos: Memos,
    private readonly link: Link,
    private readonly isEnabled: boolean,
  ) {
    this.#landmarks.isEarly = false;
  }

  get isEmpty(): boolean {
    return this.#sites.length === 0;
  }

  save(): SavedSetup | undefined {
    return this.isEmpty ? undefined : { landmarks: this.#landmarks.known, sites: this.#sites, next: this.#next };
  }

  restore(saved: SavedSetup | undefined): void {
    this.#isFirstRound = false;
    if (saved === undefined || !this.isEnabled) return;
    this.#landmarks.known = saved.landmarks;
    this.#sites = saved.sites;
    this.#restored = saved.next && { next: saved.next };
  }

  /** A checkpoint is about to be sent, with the role's next call. */
  awaitNext(): void {
    this.#next = undefined;
    this.#awaitsNext = true;
  }

  noteCall(what: string, durationMs?: number): void {
    if (!this.isEnabled || (this.isEmpty && !this.#isFirstRound)) return;
    if (this.#examined++ >= EXAMINED_CALLS && !this.#awaitsNext && this.#restored === undefined) return;
    const call = { site: this.#landmarks.here(what), what, durationMs };
    if (this.#awaitsNext) this.#next = call;
    this.#awaitsNext = false;
    if (this.#restored !== undefined) this.#check(call, this.#restored);
    else if (!this.#isFirstRound) this.#sites = this.#sites.filter((site) => call.site === "" || !overlaps(site, call.site));
    else if (call.site !== "") this.#sites.push(call.site);
  }

  /** @param isUnchanged Whether the state is that from which the role was restored. */
  passCheckpoint(isUnchanged: () => boolean): void {
    const { next, line } = this.#restored ?? {};
    this.#restored = undefined;
    if (this.#isFirstRound) this.#examined = 0;
    this.#isFirstRound = false;
    if (next === undefined || line === undefined || !isUnchanged()) return;
    // Any call but a sleep has a result, which the loop may have used.
    if (next.durationMs === undefined) this.link.warnOnce(describe(next.what, line));
    else this.#stop(next.what, line);
  }

  #check(call: Call, { next, line }: { next: Call; line?: string }): void {
    this.#restored = undefined;
    const isAlike = call.what === next.what && call.durationMs === next.durationMs;
    if (call.site === next.site) {
      if (line !== undefined) this.#stop(next.what, line);
    } else if (this.#sites.includes(call.site)) {
      if (isAlike) this.#restored = { next, line: line ?? lineOf(new Error()) };
      else if (line === undefined) this.#stop(call.what, lineOf(new Error()));
    }
  }

  #stop(what: string, line: string): void {
    this.memos.dispute(`setup/${what}`, describe(what, line));
  }
}

function describe(what: string, line: string): string {
  return (
    `the role was restored from a checkpoint, but repeats ${what} at ${line}, which comes before its loop; ` +
    "guard that call with `if (ctx.restored === undefined)`"
  );
}

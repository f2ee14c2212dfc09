import type { Memos } from "./memos.js";

/** What a checkpoint keeps. */
export interface SavedPatches {
  round: number;
  names?: string[];
}

/** Answers `ctx.patched`. A memo holds the place at which a patch was first true. */
export class Patches {
  #names = new Set<string>();
  /** Counts only the checkpoints that follow a call, so it does not matter whether a restored role repeats its checkpoint. */
  #round = 0;
  #calls = 0;
  readonly #occurrences = new Map<string, number>();

  constructor(private readonly memos: Memos) {}

  /** @param isBehind A recorded request has yet to be repeated. */
  isPatched(name: string, isBehind: boolean): boolean {
    if (this.#names.has(name)) return true;
    const occurrence = (this.#occurrences.get(name) ?? 0) + 1;
    this.#occurrences.set(name, occurrence);
    const key = `patch/${name}`;
    if (!isBehind) this.memos.putLasting(key, `${this.#round}/${occurrence}`);
    const [round = Infinity, first = 0] = this.memos.get(key)?.split("/").map(Number) ?? [];
    if (this.#round > round || (this.#round === round && occurrence >= first)) this.#names.add(name);
    return this.#names.has(name);
  }

  /** @param calls The number of calls that the instance has made. */
  passCheckpoint(calls: number): void {
    if (calls > this.#calls) this.#round += 1;
    this.#calls = calls;
    this.#occurrences.clear();
  }

  save(): SavedPatches {
    return { round: this.#round, ...(this.#names.size > 0 && { names: [...this.#names] }) };
  }

  restore(saved: SavedPatches | undefined): void {
    this.#round = saved?.round ?? 0;
    this.#names = new Set(saved?.names);
  }
}

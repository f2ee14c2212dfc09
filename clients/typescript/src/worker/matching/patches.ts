import type { Memos } from "./memos.js";

const REFUSED = "unpatched/";
/** The role has been restored from a checkpoint of other code, which may have passed the place of any patch. */
const INHERITED = "unpatched";

/** What a checkpoint keeps. */
export interface SavedPatches {
  round: number;
  names?: string[];
  code?: string;
}

/** Answers `ctx.patched`. A memo holds the place at which a patch was first true. */
export class Patches {
  #names = new Set<string>();
  /** Counts only the checkpoints that follow a call, so it does not matter whether a restored role repeats its checkpoint. */
  #round = 0;
  #calls = 0;
  readonly #occurrences = new Map<string, number>();

  /** @param code Identifies the app's code. The checkpoints of an old journal lack it. */
  constructor(
    private readonly memos: Memos,
    private readonly code: string | undefined,
  ) {}

  /**
   * @param isBehind A recorded request has yet to be repeated.
   * @param isFinal An answer of false holds too.
   */
  isPatched(name: string, isBehind: boolean, isFinal: boolean): boolean {
    if (this.#names.has(name)) return true;
    const occurrence = (this.#occurrences.get(name) ?? 0) + 1;
    this.#occurrences.set(name, occurrence);
    const key = `patch/${name}`;
    const isRefused = isFinal && (this.memos.get(REFUSED + name) ?? this.memos.get(INHERITED)) !== undefined;
    if (!isBehind && !isRefused) this.memos.putLasting(key, `${this.#round}/${occurrence}`);
    if (isFinal && this.memos.get(key) === undefined) this.memos.putLasting(REFUSED + name, "");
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
    return { round: this.#round, ...(this.#names.size > 0 && { names: [...this.#names] }), ...(this.code !== undefined && { code: this.code }) };
  }

  restore(saved: SavedPatches | undefined): void {
    this.#round = saved?.round ?? 0;
    this.#names = new Set(saved?.names);
    if (this.code !== undefined && saved?.code !== this.code) this.memos.putLasting(INHERITED, "");
  }
}

/**
 * Generates a role's values of `Math.random` and `randomUUID`, so that a replay gets the same ones.
 *
 * They derive from the session's seed, the role's place among its steps and waits, and a count, and so need no record. A rollback or
 * a fork renews them together with those of `ctx.uuid`, whose values they leave as they are.
 */

import type { Memos } from "../matching/memos.js";
import type { Lineage } from "./lineage.js";
import type { Progress, Stream } from "./progress.js";

/** The key of the place from which on the agent is told of these draws. An older SDK may have written the journal before that. */
const SINCE = "draws/since";

export class Chance {
  #moment = "";
  /** The stream of the lines that a restored role repeats. */
  #repeated: Stream | undefined;

  constructor(
    private readonly progress: Progress,
    private readonly memos: Memos,
    private readonly lineage: Lineage,
  ) {}

  random(): number {
    return this.progress.deriveFraction(this.#next("numbers"));
  }

  uuid(): string {
    return this.progress.deriveUuid(this.#next("uuids"));
  }

  #next(kind: "numbers" | "uuids"): string {
    const stream = this.#stream();
    return `${kind}/${stream.place}${stream.renewal}/${(stream[kind] += 1)}`;
  }

  #stream(): Stream {
    const { progress, memos } = this;
    const { prelude } = progress.draws;
    const site = prelude.siteOf("stream");
    if (prelude.isRepeated(site)) {
      const first = prelude.repeat(site) as Stream | undefined;
      if (first !== undefined) this.#repeated = { ...first };
      if (this.#repeated !== undefined) return this.#repeated;
    }
    const counts = [progress.position.checkpointCalls, progress.position.taken, progress.keyedCalls];
    const place = counts.join(".");
    if (progress.sources.stream?.place !== place) progress.sources.stream = { place, renewal: "", numbers: 0, uuids: 0 };
    const { stream } = progress.sources;
    const moment = [place, progress.calls, this.lineage.answers, progress.passes, prelude.isRepeating].join();
    if (moment !== this.#moment) {
      this.#moment = moment;
      if (progress.isLive) memos.putLasting(SINCE, place);
      const differences = memos.get(SINCE)?.split(".").map((since, at) => (counts[at] ?? 0) - Number(since));
      if (differences !== undefined && (differences.find(Boolean) ?? 0) >= 0) stream.renewal = progress.numberDraws();
    }
    prelude.note(site, { ...stream }, 1);
    return stream;
  }
}

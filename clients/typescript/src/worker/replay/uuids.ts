/** Tells the agent where a role generates UUIDs, so that those after a rollback's or a fork's line get new values. */

import type { Start } from "../transport/frames.js";
import type { Link } from "../transport/link.js";
import type { Lineage } from "./lineage.js";

/** Reports the first new draw after each call, answer or checkpoint. */
export class Uuids {
  /** The highest number so far. A restored role repeats some lower ones. */
  last = 0;
  /** Newest first. */
  readonly #renewals: [first: number, execution: string][];
  #borrowed: number;
  #moment: { calls: number; answers: number } | undefined;

  constructor(
    private readonly ledger: Start["ledger"],
    private readonly link: Link,
    private readonly lineage: Lineage,
  ) {
    this.#renewals = [...(ledger.uuids?.renewals ?? [])].reverse();
    this.#borrowed = ledger.uuids?.borrowed ?? Infinity;
  }

  /** Returns the suffix of the text from which the UUID derives. `calls` counts the role's calls. */
  draw(number: number, calls: number): string {
    const { answers, isBorrowing } = this.lineage;
    const isNewMoment = this.#moment?.calls !== calls || this.#moment.answers !== answers;
    if (number > this.last && isNewMoment) {
      this.#moment = { calls, answers };
      const fork = number > this.#borrowed && !isBorrowing ? this.ledger.fork : undefined;
      if (fork !== undefined) {
        this.#borrowed = Infinity;
        this.#renewals.unshift([number, fork.execution]);
      }
      this.link.write({ type: "drawn", number, forked: fork !== undefined });
    }
    this.last = Math.max(this.last, number);
    const renewal = this.#renewals.find(([first]) => first <= number);
    return renewal === undefined ? "" : `@${renewal[1]}`;
  }

  /** The draws just before a checkpoint precede a line at that checkpoint. */
  passCheckpoint(calls: number): void {
    if (this.#moment?.calls === calls) this.link.write({ type: "drawn", number: this.last, saved: true });
    this.#moment = undefined;
  }
}

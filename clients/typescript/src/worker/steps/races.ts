/** Keeps a retry around `Promise.race` from repeating the effect of the step that has lost against the timer. */

import { isDeepStrictEqual } from "node:util";

import { lineOf } from "../../source/sites.js";
import type { Recorder } from "../replay/recorder.js";
import type { Call, Leftover } from "./losses.js";
import type { StepPlan } from "./plan.js";

interface Race {
  readonly losers: readonly Leftover[];
  /** The call was itself a member, and the only step among them. Otherwise it was only made together with them. */
  readonly isCertain: boolean;
}

/** The steps that were running when a timer, a signal or I/O decided a race, until the role's next checkpoint. */
export class Races {
  readonly #overtaken = new Map<Call, Race>();

  constructor(private readonly recorder: Recorder) {}

  note(calls: readonly Call[], race: Race): void {
    for (const call of calls) this.#overtaken.set(call, race);
  }

  clear(): void {
    this.#overtaken.clear();
  }

  /** Returns the call that this one retries. Stops the role if that cannot be told. */
  claim(plan: StepPlan): Call | undefined {
    const { memos, backlog } = this.recorder;
    for (const [call, { losers, isCertain }] of this.#overtaken) {
      const left = losers.filter(({ isTaken }) => !isTaken);
      if (left.length === 0 || (call.step.answer.done && call.success === undefined)) {
        this.#overtaken.delete(call);
        continue;
      }
      // A loser that has received the result and still runs may make an equal call itself.
      if (!isCertain && call.success !== undefined && left.every(({ successes }) => successes === undefined)) continue;
      const isEqual = call.step.mayServe(plan);
      if (!isEqual && !mayBeEqual(call.plan, plan)) continue;
      // Releases up to 0.8.0 have made such a call a step of its own, which a replay has to repeat.
      const memo = `retry/${plan.key}`;
      if (memos.get(memo) === undefined && backlog.mayHaveRecorded(plan.key)) return undefined;
      memos.put(memo, "");
      this.#overtaken.delete(call);
      if (isCertain && isEqual) {
        for (const loser of left) loser.isTaken = true;
        return call;
      }
      memos.dispute(
        memo,
        `step \`${plan.name}\` at ${lineOf(plan.origin ?? new Error())} would repeat the effect of a call that may have lost a race; ` +
          "give the step a `timeout` in place of the race, or race that one step itself and give a closure its `args`",
      );
    }
    return undefined;
  }
}

/** Whether two calls agree as far as they can be compared, and that is not far enough. */
function mayBeEqual({ name, signature: own }: StepPlan, { name: other, signature: its }: StepPlan): boolean {
  return name === other && own?.opaque === true && own.code === its?.code && isDeepStrictEqual(own.arguments, its?.arguments);
}

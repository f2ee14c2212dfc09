/** Tells the agent of the steps and children that nothing awaits any more, after a cancellation or the role's end. */

import type { CancelledError } from "../errors.js";
import type { Caller } from "./calls/caller.js";
import type { RunningChild } from "./replay/offspring.js";
import type { StepPlan } from "./steps/plan.js";
import type { Step } from "./steps/step.js";

export class Abandonment {
  /** The steps that a stop has abandoned, oldest first. An equal call in a cleanup takes one over. */
  readonly #leftovers = new Set<Step>();
  /** The latest request at the time of the latest outcome. */
  #requestedBeforeOutcome = 0;
  /** Two calls that were open together have ended, and some call has been open ever since. */
  #hasFinishedBranches = false;

  /** @param steps Those that wait for a frame. */
  constructor(
    private readonly instance: Caller,
    private readonly steps: ReadonlyMap<number, Step>,
  ) {}

  /** Without it, as in an old journal, the agent only lists a success. */
  get #graceMs(): number | undefined {
    return this.instance.edition.rules.settlesCalls ? this.instance.app.cancelGraceMs : undefined;
  }

  /** Precedes the outcome of a step or child. */
  noteOutcome(request: number): void {
    const othersAreOpen = this.steps.size + this.instance.waits.children.openRequests > 1;
    this.#hasFinishedBranches = othersAreOpen && (this.#hasFinishedBranches || request <= this.#requestedBeforeOutcome);
    this.#requestedBeforeOutcome = this.instance.requests.last;
  }

  /** Rejects the pending calls outside cleanups. */
  stop(error: CancelledError): void {
    const { waits, outbox, cleanups } = this.instance;
    const steps = [...this.steps.values()].filter(({ answer }) => !answer.isProtected);
    const calls = [...waits.answers(), ...outbox.withdrawSends(), ...steps.map(({ answer }) => answer)];
    const affected = calls.filter((answer) => !answer.done && !answer.isProtected);
    cleanups.allowFor(affected.length);
    for (const answer of affected) answer.reject(error);
    waits.mailbox.clear();
    waits.children.abandon(({ end }) => !end.isProtected, this.#graceMs);
    for (const step of steps) {
      step.loseCaller(this.#graceMs);
      step.noteStopping();
      this.#leftovers.add(step);
    }
  }

  /** Returns the abandoned step that has an equal call, with a new answer. */
  claim(plan: StepPlan): Step | undefined {
    for (const step of this.#leftovers) {
      if (!step.mayServe(plan)) continue;
      this.#leftovers.delete(step);
      step.rejoin();
      return step;
    }
    return undefined;
  }

  /**
   * Gives up the steps and children that outlive the role's function, such as the losers of a race.
   *
   * @param isStopping The role has failed or was stopped.
   * @param sparesCleanups Some cleanups still run.
   */
  end(isStopping: boolean, sparesCleanups: boolean): void {
    const { waits, gate, losses } = this.instance;
    const graceMs = this.#graceMs;
    // The journal does not show the role's own exception, so the agent would take the last success for the winner of a race.
    // Calls that ended one after another had no finished branch beside them, so the role has received their results.
    const interrupted = (isStopping && gate.cancellation === undefined && this.#hasFinishedBranches) || undefined;
    const isLeft = (child: RunningChild): boolean => !(child.start ?? child.end).done || (isStopping && graceMs !== undefined);
    const children = waits.children.abandon((child) => isLeft(child) && !(sparesCleanups && child.end.isProtected), graceMs, interrupted);
    const steps = [...this.steps.values()].filter(({ answer }) => !(sparesCleanups && answer.isProtected));
    const first = steps.reduce((least, { firstRequest }) => Math.min(least, firstRequest), children[0] ?? Infinity);
    if (gate.cancellation === undefined) losses.reportOverlapping(first);
    for (const step of steps) {
      step.loseCaller(graceMs, interrupted);
      if (isStopping) step.noteStopping();
    }
  }
}

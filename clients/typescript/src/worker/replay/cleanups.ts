/** Runs the calls of `ctx.cleanup`, and refuses a role's other calls once its session is stopping. */

import { summary } from "../../describe.js";
import type { CancelledError } from "../../errors.js";
import type { Edition } from "../matching/edition.js";
import type { Link } from "../transport/link.js";
import type { Gate } from "./gate.js";

/**
 * A stopped role is ended after so many refused calls. Only counts decide that, so a replay ends it at the same call.
 * A fan-out has all its remaining calls refused before it reaches its cleanup, and nothing but their number tells it from a loop.
 */
const MAX_REFUSALS = 100_000;
/** The same for refusals between which the role has waited, as for a cleanup or a timer of its process. */
const MAX_REFUSED_TURNS = 20;
const MAX_REPORTS = 64;

/** The steps that have thrown these errors. A failed cleanup is listed under that name. */
export const failedSteps = new WeakMap<object, string>();

export class Cleanups {
  #open = 0;
  #isExclusive = false;
  #refusalsLeft = MAX_REFUSALS;
  #turnsLeft = MAX_REFUSED_TURNS;
  #lastRefusedTurn = 0;
  readonly #reports = new Set<string>();

  /** @param endRole Ends the role as if its function had thrown, which waits for its cleanups. */
  constructor(
    private readonly link: Link,
    private readonly gate: Gate,
    private readonly edition: Edition,
    private readonly onEnd: () => void,
    private readonly endRole: (error: unknown) => void,
  ) {}

  get isRunning(): boolean {
    return this.#open > 0;
  }

  /** The role has ended except for its cleanups, so no other call settles. */
  get isExclusive(): boolean {
    return this.#isExclusive;
  }

  /** The error with which a stop refuses a call of the current code. */
  get refusal(): CancelledError | undefined {
    return this.edition.rules.settlesCalls && !this.gate.isProtected ? this.gate.cancellation : undefined;
  }

  makeExclusive(): void {
    this.#isExclusive = true;
  }

  /** Each branch that a stop has interrupted may ask once more. */
  allowFor(branches: number): void {
    this.#refusalsLeft += branches;
    this.#turnsLeft += branches;
  }

  /** Counts a cleanup as running. `Promise.all` may swallow its failure, so that is listed here. */
  async run<T>(work: () => T | PromiseLike<T>): Promise<T> {
    const isNested = this.gate.isProtected;
    this.#open += 1;
    try {
      return await work();
    } catch (error) {
      if (!isNested && (this.gate.cancellation !== undefined || this.#isExclusive)) this.reportFailure(error);
      throw error;
    } finally {
      this.#open -= 1;
      this.onEnd();
    }
  }

  /** @param effect The name of the step or child, which is then listed. */
  refuse(error: CancelledError, effect?: string): Promise<never> {
    if (effect !== undefined) this.#report(effect, undefined);
    if (this.gate.turns !== this.#lastRefusedTurn) this.#turnsLeft -= 1;
    this.#lastRefusedTurn = this.gate.turns;
    this.#refusalsLeft -= 1;
    if (this.#refusalsLeft >= 0 && this.#turnsLeft >= 0) return Promise.reject(error);
    const problem = "the role kept making calls after its stop, and was ended; rethrow `CancelledError`";
    this.link.warnOnce(problem);
    this.#report("cleanup", problem);
    this.makeExclusive();
    this.endRole(error);
    return new Promise(() => undefined);
  }

  reportFailure(error: unknown): void {
    this.#report(failedSteps.get(error as object) ?? "cleanup", summary(error));
  }

  #report(name: string, error: string | undefined): void {
    const report = JSON.stringify([name, error]);
    const isSurplus = error === undefined && this.#reports.size >= MAX_REPORTS;
    if (isSurplus || this.#reports.has(report)) return;
    this.#reports.add(report);
    this.link.write({ type: "omitted", name, error });
  }
}

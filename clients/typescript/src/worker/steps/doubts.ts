/**
 * Settles the steps in doubt that only their role can reach, such as closures, so that a failed or stopped session compensates them.
 *
 * The agent settles a top-level step from its recorded call. A closure exists only in a role that has run or replayed up to it. So that role
 * makes further attempts under the step's key before its compensations: they repeat an idempotent step, or ask the lookup. All decisions
 * follow from recorded outcomes and memos, so a replay makes the same attempts.
 */

import { RetryPolicy } from "../../retry.js";
import type { Recorder } from "../replay/recorder.js";
import type { Captures } from "./captures.js";
import type { StepPlan } from "./plan.js";

/** As many attempts, and as much time for each, as the agent gives a top-level step. */
const ATTEMPTS = 3;
const TIMEOUT_MS = 30_000;
const MAX_PASSED = 64;

/** The agent ends the content type of a failure with this if the step is in doubt. */
export const IN_DOUBT = ";doubt";

interface Doubt {
  readonly plan: StepPlan;
  /** The number of its last attempt. */
  readonly attempt: number;
  /** Each tells whether a variable of the step or of its lookup has changed since. */
  readonly watches: (() => boolean)[];
}

/** One that the role can no longer settle. */
interface Unreachable {
  readonly name: string;
  /** The memo that a late success of its last attempt leaves. */
  readonly lateMemo: string;
}

/** The doubts that a checkpoint has passed. */
export interface SavedDoubts {
  /** A fork leaves them to this session. */
  session: string;
  steps: [origin: string, step: Unreachable][];
}

export class Doubts {
  /** By origin, which is the key of the first among the equal calls that share an idempotency key. */
  readonly #open = new Map<string, Doubt>();
  /** Likewise those whose functions a restored role would not have, or whose variables have changed. */
  #passed = new Map<string, Unreachable>();
  /** The memos of this instance, which `Memos` shows only to later ones. */
  readonly #notes = new Map<string, string>();
  #isSettling = false;

  constructor(private readonly recorder: Recorder) {}

  get isEmpty(): boolean {
    return this.#open.size === 0 && this.#passed.size === 0;
  }

  /** Notes that the agent has given a call the idempotency key of an earlier one. */
  noteOrigin(key: string, origin: string | undefined): void {
    if (origin !== undefined && origin !== key) this.#note(`origin/${key}`, origin);
  }

  /** Notes whether the recorded outcome of an attempt leaves the step in doubt. One that never ran changes nothing, and has no finding. */
  noteOutcome(plan: StepPlan, attempt: number, finding: boolean | undefined): void {
    if (plan.capturesOf === undefined || this.recorder.lineage.isAnswerBorrowed) return;
    const origin = this.#originOf(plan.key);
    const earlier = this.#open.get(origin);
    const wasInDoubt = this.#passed.delete(origin) || earlier !== undefined;
    this.#open.delete(origin);
    if (!(finding ?? wasInDoubt) || this.#noted(lateMemoOf(plan.key, attempt)) !== undefined) return;
    const captures = [plan.captures, plan.unknown && plan.capturesOf(plan.unknown)];
    const watches = earlier?.plan.key === plan.key ? earlier.watches : captures.flatMap((it) => (it ? [watch(it)] : []));
    this.#open.set(origin, { plan, attempt, watches });
  }

  /** The attempt has succeeded after its timeout, and is compensated at once. */
  noteLateSuccess(key: string, attempt: number): void {
    if (this.#isSettling) return;
    this.#note(lateMemoOf(key, attempt), "");
    this.#dropCompensated();
  }

  /** Is called at each `ctx.checkpoint`, saved or not, so that a restored role decides like one that ran through. */
  passCheckpoint(): void {
    for (const [origin, doubt] of this.#open) if (this.#passed.size < MAX_PASSED) this.#giveUp(origin, doubt);
    this.#open.clear();
  }

  save(): SavedDoubts | undefined {
    return this.#passed.size === 0 ? undefined : { session: this.recorder.start.session, steps: [...this.#passed] };
  }

  restore(saved: SavedDoubts | undefined): void {
    if (saved?.session === this.recorder.start.session) this.#passed = new Map(saved.steps);
    this.#dropCompensated();
  }

  /** The attempts that settle the steps, newest first. One whose variables have changed is left to `checkUnreachable`. */
  *plans(): Generator<StepPlan> {
    this.#isSettling = true;
    for (const [origin, doubt] of [...this.#open].reverse()) {
      const { plan, attempt, watches } = doubt;
      if (watches.some((changed) => changed())) {
        this.#giveUp(origin, doubt);
      } else {
        const retry = new RetryPolicy({ attempts: attempt + ATTEMPTS, initial: 200, max: 2000 });
        yield { ...plan, settles: attempt + 1, retry, timeoutMs: plan.timeoutMs ?? TIMEOUT_MS, limit: undefined };
      }
      // If it is still in doubt, the session lists it.
      this.#open.delete(origin);
    }
  }

  /** Pauses the session for each step that could not be settled, because its function is gone or would use other values. */
  checkUnreachable(): void {
    for (const { name } of this.#passed.values()) {
      this.recorder.memos.dispute(
        `doubt/${name}`,
        `step \`${name}\` may have taken effect, and cannot be compensated, because a checkpoint has followed it or a variable that it captures ` +
          "has changed; declare such a step at the top level with `step`. Undo this one with your provider",
      );
    }
  }

  #giveUp(origin: string, { plan, attempt }: Doubt): void {
    this.#passed.set(origin, { name: plan.name, lateMemo: lateMemoOf(plan.key, attempt) });
  }

  #dropCompensated(): void {
    for (const [origin, { plan, attempt }] of this.#open) if (this.#noted(lateMemoOf(plan.key, attempt)) !== undefined) this.#open.delete(origin);
    for (const [origin, { lateMemo }] of this.#passed) if (this.#noted(lateMemo) !== undefined) this.#passed.delete(origin);
  }

  #originOf(key: string): string {
    return this.#noted(`origin/${key}`) ?? key;
  }

  #note(key: string, value: string): void {
    if (this.#notes.has(key)) return;
    this.#notes.set(key, value);
    this.recorder.memos.put(key, value);
  }

  #noted(key: string): string | undefined {
    return this.#notes.get(key) ?? this.recorder.memos.get(key);
  }
}

function lateMemoOf(key: string, attempt: number): string {
  return `late/${key}/${attempt}`;
}

function watch(captures: Captures): () => boolean {
  const changed = captures.snapshot();
  return () => [...captures.present()].some(([name, value]) => !Object.is(value, captures.variables.get(name))) || changed() !== undefined;
}

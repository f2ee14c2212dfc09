/**
 * Finds the steps with a compensation whose results no code has taken, and reports them to the agent: those beside the rejected member of a
 * `Promise.all`, the losers of a race, and those that the role never awaits.
 *
 * JavaScript does not say which promise a step has led to. But each answer of the agent begins a turn, so a member that is fulfilled in
 * that turn follows from the answer, and from the answers in whose turns it was requested.
 */

import type { Recorder } from "../replay/recorder.js";
import type { StepPlan } from "./plan.js";
import { Races } from "./races.js";
import { scope } from "./scope.js";
import type { Step } from "./step.js";

/** An answer, and those that have led to it. */
interface Trail {
  readonly turn: number;
  /** Set for the success of a reversible step. */
  success?: Success;
  earlier: Trail[];
}

interface Success {
  readonly key: string;
  readonly value: unknown;
}

/** The call of a step that is not read-only. */
export interface Call {
  readonly step: Step;
  readonly plan: StepPlan;
  success?: Success;
}

/** A promise that a combinator has settled without, or that nothing has awaited yet. */
export interface Leftover {
  /** Those that have led to its value, once it has one. */
  successes?: () => Success[];
  isTaken: boolean;
  /** It is a task that has returned nothing, so it may have stored its results. */
  mayBeStored?: boolean;
}

type Combinator = "all" | "race" | "any";

const observers = new WeakMap<object, Losses>();
const leftovers = new WeakMap<object, Leftover>();
/** By the promise of the step, and by those that only wrap it. */
const calls = new WeakMap<object, Call>();
let areWrapped = false;

/** `Promise.race` for the worker's own promises. */
export const unobservedRace = Promise.race.bind(Promise);

/** Follows the promise that the role's code gets for the promise of a step. */
export function follow(instance: object, promise: Promise<unknown>, ofStep = promise): void {
  observers.get(instance)?.follow(promise, calls.get(ofStep));
}

export class Losses {
  readonly races: Races;
  /** Without a reversible step, the role's promises are left alone. */
  #hasReversibleStep = false;
  #trail: Trail = { turn: 0, earlier: [] };
  /** By request. */
  readonly #origins = new Map<number, Trail>();
  #lastRequest = 0;
  #isOutcomeTurn = false;
  /** Those of one turn of the gate. */
  #recent = { turn: 0, calls: [] as Call[] };
  readonly #lost = new Set<Leftover>();
  /** The successes since the last checkpoint, each with the latest request before it. A `Promise.all` has failed since the first `#beforeFailure`. */
  #effects: [key: string, request: number][] = [];
  #beforeFailure = 0;

  /** @param instance As `scope` has it. */
  constructor(private readonly instance: Recorder) {
    this.races = new Races(instance);
    observers.set(instance, this);
    wrapCombinators();
  }

  /** Precedes the answer to a request. `lastRequest` is the number of the latest one. */
  beginTurn(request: number | undefined, lastRequest: number, isOutcome: boolean): void {
    this.#isOutcomeTurn = isOutcome;
    const ended = shorten(this.#trail);
    for (let its = this.#lastRequest + 1; ended !== undefined && its <= lastRequest; its++) this.#origins.set(its, ended);
    this.#lastRequest = lastRequest;
    const origin = request === undefined ? undefined : this.#origins.get(request);
    if (request !== undefined) this.#origins.delete(request);
    this.#trail = { turn: this.#trail.turn + 1, earlier: origin ? [origin] : [] };
  }

  noteCall(step: Step, plan: StepPlan): void {
    if (plan.ledger?.readonly) return;
    const call = { step, plan };
    const { turns } = this.instance.gate;
    calls.set(step.answer.promise, call);
    this.#hasReversibleStep ||= plan.compensate !== undefined;
    if (this.#recent.turn !== turns) this.#recent = { turn: turns, calls: [] };
    this.#recent.calls.push(call);
  }

  follow(promise: Promise<unknown>, call: Call | undefined): void {
    if (call === undefined) return;
    calls.set(promise, call);
    if (call.plan.compensate !== undefined) this.#leave(promise, { successes: () => undoable(call), isTaken: false });
  }

  /** Notes that this turn's answer is the result of a step. */
  noteSuccess(key: string, promise: Promise<unknown>, value: unknown): void {
    const call = calls.get(promise);
    if (call === undefined) return;
    call.success = { key, value };
    this.#trail.success = undoable(call)[0];
    this.#effects.push([key, this.#lastRequest]);
  }

  /** Has the agent record the results that no code has taken so far. */
  report(): void {
    const untaken = new Map<string, boolean>();
    for (const { isTaken, successes, mayBeStored } of this.#lost) {
      for (const { key } of isTaken ? [] : (successes?.() ?? [])) untaken.set(key, untaken.get(key) === true || !mayBeStored);
    }
    this.#lost.clear();
    this.races.clear();
    this.#effects = [];
    this.#beforeFailure = 0;
    for (const [key, isCertain] of untaken) this.instance.link.write({ type: "unreceived", key, ...(isCertain && { untaken: true }) });
  }

  /** Has the agent list the successes that a failed block may have held together with a request that is now abandoned. No event shows that failure. */
  reportOverlapping(abandoned: number): void {
    for (const [key, request] of this.#effects.slice(0, this.#beforeFailure)) {
      if (abandoned <= request) this.instance.link.write({ type: "unreceived", key });
    }
  }

  /** Follows the members of a combinator that the role has just called. */
  observe(combinator: Combinator, members: readonly Promise<unknown>[]): void {
    const since = this.#trail.turn;
    const found = members.map((): Leftover => ({ isTaken: false }));
    const trails: Trail[] = [];
    const recent = combinator !== "all" && this.#recent.turn === this.instance.gate.turns ? [...this.#recent.calls] : [];
    let [pending, isDecided] = [members.length, false];
    const decide = (winner?: Promise<unknown>): void => {
      if (isDecided) return;
      isDecided = true;
      if (combinator === "all") this.#beforeFailure = this.#effects.length;
      const losers = new Map(members.flatMap((member, at) => (member === winner ? [] : [[member, found[at] as Leftover] as const])));
      const hasOvertaken = combinator !== "all" && this.#noteOvertaken(losers, recent);
      if (hasOvertaken || this.#hasReversibleStep) for (const [member, leftover] of losers) this.#leave(member, leftover);
    };
    const end = (): void => {
      if (--pending > 0 || isDecided) return;
      const joined = trails.flatMap((trail) => (trail === this.#trail ? trail.earlier : (shorten(trail) ?? [])));
      this.#trail.earlier = [...new Set(joined)];
    };
    members.forEach((member, at) => {
      const onValue = (value: unknown): void => {
        trails.push(this.#trail);
        const own = calls.get(member);
        const [trail, leftover] = [this.#trail, found[at]];
        // The other members of a race often are tasks that store their own results, as in a pool.
        const counts = (success: Success): boolean => combinator === "all" || (value !== undefined && success.value === value);
        if (leftover) leftover.successes = () => (own ? undoable(own) : successesOf(trail, since).filter(counts));
        if (leftover) leftover.mayBeStored = own === undefined && value === undefined;
        if (combinator !== "all") decide(member);
        if (leftover && leftovers.get(member) === leftover) this.#note(leftover);
        end();
      };
      const onError = (): void => {
        if (combinator !== "any") decide(member);
        end();
      };
      member.then(onValue, onError);
    });
  }

  /** Returns whether a race has left steps running. One that a step or child wins is a pool, whose equal calls are no retries. */
  #noteOvertaken(losers: ReadonlyMap<Promise<unknown>, Leftover>, recent: readonly Call[]): boolean {
    const { gate } = this.instance;
    if (this.#isOutcomeTurn && gate.isInTurn && !gate.isRaced) return false;
    const steps = [...losers].filter(([member]) => calls.has(member));
    const running = (steps.length > 0 ? steps.flatMap(([member]) => calls.get(member) ?? []) : recent).filter(({ step }) => !step.answer.done);
    this.races.note(running, { losers: (steps.length > 0 ? steps : [...losers]).map(([, leftover]) => leftover), isCertain: steps.length === 1 });
    return running.length > 0;
  }

  #note(leftover: Leftover): void {
    if (!leftover.isTaken && leftover.successes !== undefined) this.#lost.add(leftover);
  }

  /** `await`, `then` and the combinators all read the `constructor` of a promise, which shows that the role has come back to it. */
  #leave(member: Promise<unknown>, leftover: Leftover): void {
    if (!Object.isExtensible(member)) return;
    const constructor = member.constructor;
    leftovers.set(member, leftover);
    this.#note(leftover);
    const take = (): unknown => {
      leftover.isTaken = true;
      this.#lost.delete(leftover);
      return constructor;
    };
    Object.defineProperty(member, "constructor", { configurable: true, get: take });
  }
}

function undoable({ plan, success }: Call): Success[] {
  return plan.compensate !== undefined && success !== undefined ? [success] : [];
}

/** Skips an answer that adds nothing, so that a trail grows only with the role's compensations. */
function shorten(trail: Trail): Trail | undefined {
  return trail.success !== undefined || trail.earlier.length > 1 ? trail : trail.earlier[0];
}

/** The successes on a trail after the turn `since`. */
function successesOf(last: Trail, since: number): Success[] {
  const trails = new Set(last.turn > since ? [last] : []);
  for (const trail of trails) for (const earlier of trail.earlier) if (earlier.turn > since) trails.add(earlier);
  return [...trails].flatMap(({ success }) => success ?? []);
}

/** Outside a role, the wrappers only call the originals. */
function wrapCombinators(): void {
  if (areWrapped) return;
  areWrapped = true;
  for (const name of ["all", "race", "any"] as const) {
    const apply = (original: (values: unknown) => unknown, receiver: unknown, [values]: unknown[]): unknown => {
      const current = scope.getStore();
      const losses = current && current.attempt === undefined ? observers.get(current.instance) : undefined;
      const members: unknown[] | undefined = losses && (Array.isArray(values) || values instanceof Set) ? [...values] : undefined;
      const result = Reflect.apply(original, receiver, [values]) as unknown;
      const promises = members?.filter((member): member is Promise<unknown> => member instanceof Promise) ?? [];
      if (promises.length > 1) losses?.observe(name, promises);
      return result;
    };
    Reflect.set(Promise, name, new Proxy(Reflect.get(Promise, name) as (values: unknown) => unknown, { apply }));
  }
}

/**
 * Finds the reversible steps whose results no code has taken: those beside the rejected member of a `Promise.all`, and the losers of a race.
 *
 * JavaScript does not say which promise a step has led to. But each answer of the agent begins a turn, so a member that is fulfilled in
 * that turn follows from the answer, and from the answers in whose turns it was requested.
 */

import type { Link } from "../transport/link.js";
import { scope } from "./scope.js";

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

/** A promise that a combinator has settled without. */
interface Leftover {
  /** Those that have led to its value, once it has one. */
  successes?: () => Success[];
  isTaken: boolean;
}

type Combinator = "all" | "race" | "any";

const observers = new WeakMap<object, Losses>();
const leftovers = new WeakMap<object, Leftover>();
let areWrapped = false;

/** `Promise.race` for the worker's own promises. */
export const unobservedRace = Promise.race.bind(Promise);

export class Losses {
  /** Without a reversible step, the role's promises are left alone. */
  hasReversibleStep = false;
  #trail: Trail = { turn: 0, earlier: [] };
  /** By request. */
  readonly #origins = new Map<number, Trail>();
  #lastRequest = 0;
  /** By the promise of the step. */
  readonly #successes = new WeakMap<object, Success>();
  readonly #lost = new Map<Leftover, Success[]>();

  /** @param instance As `scope` has it. */
  constructor(instance: object) {
    observers.set(instance, this);
    wrapCombinators();
  }

  /** Precedes the answer to a request. `lastRequest` is the number of the latest one. */
  beginTurn(request: number | undefined, lastRequest: number): void {
    const ended = shorten(this.#trail);
    for (let its = this.#lastRequest + 1; ended !== undefined && its <= lastRequest; its++) this.#origins.set(its, ended);
    this.#lastRequest = lastRequest;
    const origin = request === undefined ? undefined : this.#origins.get(request);
    if (request !== undefined) this.#origins.delete(request);
    this.#trail = { turn: this.#trail.turn + 1, earlier: origin ? [origin] : [] };
  }

  /** Notes that this turn's answer is the result of a reversible step. */
  noteSuccess(key: string, promise: Promise<unknown>, value: unknown): void {
    this.#successes.set(promise, (this.#trail.success = { key, value }));
  }

  /** Has the agent record the results that no code has taken so far. */
  report(link: Link): void {
    const keys = new Set([...this.#lost].flatMap(([{ isTaken }, successes]) => (isTaken ? [] : successes.map(({ key }) => key))));
    this.#lost.clear();
    for (const key of keys) link.write({ type: "unreceived", key, untaken: true });
  }

  /** Follows the members of a combinator that the role has just called. */
  observe(combinator: Combinator, members: readonly Promise<unknown>[]): void {
    const since = this.#trail.turn;
    const found = members.map((): Leftover => ({ isTaken: false }));
    const trails: Trail[] = [];
    let [pending, isDecided] = [members.length, false];
    const decide = (winner?: Promise<unknown>): void => {
      if (isDecided) return;
      isDecided = true;
      members.forEach((member, at) => member !== winner && this.#leave(member, found[at]));
    };
    const end = (): void => {
      if (--pending > 0 || isDecided) return;
      const joined = trails.flatMap((trail) => (trail === this.#trail ? trail.earlier : (shorten(trail) ?? [])));
      this.#trail.earlier = [...new Set(joined)];
    };
    members.forEach((member, at) => {
      const onValue = (value: unknown): void => {
        trails.push(this.#trail);
        const own = this.#successes.get(member);
        const [trail, leftover] = [this.#trail, found[at]];
        // The other members of a race often are tasks that store their own results, as in a pool.
        const counts = (success: Success): boolean => combinator === "all" || (value !== undefined && success.value === value);
        if (leftover) leftover.successes = () => (own ? [own] : successesOf(trail, since).filter(counts));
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

  #note(leftover: Leftover): void {
    const successes = leftover.isTaken ? [] : (leftover.successes?.() ?? []);
    if (successes.length > 0) this.#lost.set(leftover, successes);
  }

  /** `await`, `then` and the combinators all read the `constructor` of a promise, which shows that the role has come back to it. */
  #leave(member: Promise<unknown>, leftover: Leftover | undefined): void {
    if (leftover === undefined || !this.hasReversibleStep || !Object.isExtensible(member)) return;
    const constructor = member.constructor;
    leftovers.set(member, leftover);
    this.#note(leftover);
    const take = (): unknown => {
      leftover.isTaken = true;
      return constructor;
    };
    Object.defineProperty(member, "constructor", { configurable: true, get: take });
  }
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

/**
 * Notices how far a step advances the role's iterators, because a replay skips the step.
 *
 * A replay advances the iterator of a collection as far, and closes a generator that has ended. It cannot restore a generator that is
 * half read, so the role pauses if it uses that one again.
 */

import { types } from "node:util";

import { generatorState, scopesOf } from "./inspector.js";

/** Begins a record, which has an entry for each iterator: a number of items, or one of the next two. No variable's name begins with it. */
export const ADVANCED = "*";
const CLOSED = "c";
const HALF_READ = "h";
const BUILT_IN = new Set([[], "", new Map(), new Set()].map((it): unknown => Object.getPrototypeOf(it[Symbol.iterator]())));

export type Cursor = Iterator<unknown>;

interface Tap {
  /** The items that each attempt has taken. */
  readonly counts: WeakMap<object, number>;
  currentAttempt?: () => object | undefined;
  /** It is a generator that the role has not begun to read. */
  wasNew: boolean;
  /** Pauses the role. It is set once a step has left the generator half read. */
  refuse?: () => void;
}

const taps = new WeakMap<Cursor, Tap>();

export function isIterator(value: unknown): value is Cursor {
  return value instanceof Object && !types.isProxy(value) && (types.isGeneratorObject(value) || BUILT_IN.has(Object.getPrototypeOf(value)));
}

/** Adds the iterators among the variables of generators. */
export function withSources(iterators: Iterable<Cursor>): Cursor[] {
  const found = new Set(iterators);
  for (const iterator of found) {
    // The last scope is the module.
    const scopes = types.isGeneratorObject(iterator) ? scopesOf(iterator).slice(0, -1).reverse() : [];
    for (const source of scopes.flatMap(({ object }) => Object.values(object)).filter(isIterator)) found.add(source);
  }
  return [...found];
}

/** Returns a function that gives the entry for what the current attempt has done since, or undefined if no replay can repeat that. */
export function watchIterator(iterator: Cursor, currentAttempt: () => object | undefined): () => string | undefined {
  const tapped = Object.assign(tap(iterator), { currentAttempt });
  const attempt = currentAttempt() ?? {};
  const before = types.isGeneratorObject(iterator) ? generatorState(iterator) : undefined;
  return () => {
    const count = tapped.counts.get(attempt);
    if (before === undefined) return String(count ?? "");
    if (before !== "closed" && generatorState(iterator) === "closed") return CLOSED;
    if (count === undefined || before === "closed") return "";
    // A loop of the role that has begun holds the original `next`, so its further use would not show.
    return tapped.wasNew ? HALF_READ : undefined;
  };
}

/** Applies a record, if `isReplayed`. Returns the generators that are half read, or undefined if the iterators are not as the step found them. */
export function repeatAdvances(iterators: readonly Cursor[], record: string, isReplayed: boolean): Cursor[] | undefined {
  const entries = record.slice(ADVANCED.length).split(",");
  if (entries.length !== iterators.length) return undefined;
  for (const [at, iterator] of isReplayed ? iterators.entries() : []) {
    if (entries[at] === CLOSED) iterator.return?.();
    if (entries[at] === HALF_READ && generatorState(iterator) !== "new") return undefined;
    for (let count = Number(entries[at]); count > 0; count--) iterator.next();
  }
  return iterators.filter((_, at) => entries[at] === HALF_READ);
}

/** Has each further use of the generator call `refuse`. */
export function retire(generator: Cursor, refuse: () => void): void {
  tap(generator).refuse = refuse;
}

/** For the iterators that the role passes to a step. */
export function refuseRetired(iterators: readonly Cursor[]): void {
  for (const iterator of iterators) taps.get(iterator)?.refuse?.();
}

function tap(iterator: Cursor): Tap {
  const known = taps.get(iterator);
  if (known !== undefined) return known;
  const added: Tap = { counts: new WeakMap(), wasNew: types.isGeneratorObject(iterator) && generatorState(iterator) === "new" };
  const original = iterator.next.bind(iterator);
  const next = (...values: []): unknown => {
    added.refuse?.();
    const attempt = added.currentAttempt?.();
    if (attempt === undefined) added.wasNew = false;
    else added.counts.set(attempt, (added.counts.get(attempt) ?? 0) + 1);
    return original(...values);
  };
  Reflect.defineProperty(iterator, "next", { value: next, configurable: true, writable: true });
  taps.set(iterator, added);
  return added;
}

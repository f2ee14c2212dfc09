/**
 * Lets `instanceof` recognise a recorded error whose class the app does not list.
 *
 * Another process cannot find a class by its name, but `instanceof` hands it over, and subclasses inherit the check that
 * `Error` and each listed class get. The role's own code triggers it, so the first run and a replay behave alike.
 */

import { className, listedNames, originalClasses } from "../describe.js";
import { RekindleError, StepError, TerminalError } from "../errors.js";
import type { ErrorClass } from "../retry.js";
import { mayBeMinified } from "../source/text.js";

const ordinaryCheck = Function.prototype[Symbol.hasInstance];

/** For an error that another build has recorded: reports that its class cannot be identified. */
export const foreignErrors = new WeakMap<object, (name: string) => void>();

/** For a `StepError` whose class has no listed ancestor: gives it back its own name, message, type and code. */
const standIns = new WeakMap<object, () => void>();
let isGlobal = false;

export function standsIn(error: Error, restore: () => void): void {
  standIns.set(error, restore);
}

/** Is called only once such an error exists, because the check slows down `instanceof` for all errors of the process. */
export function recogniseAll(): void {
  if (isGlobal) return;
  isGlobal = true;
  // The process may have several copies of this package.
  const earlier = Error[Symbol.hasInstance];
  const value = function (this: ErrorClass, candidate: unknown): boolean {
    return earlier.call(this, candidate) || hasInstance.call(this, candidate);
  };
  Reflect.defineProperty(Error, Symbol.hasInstance, { value, configurable: true });
}

/** False for a class that is written as a plain function, or that belongs to another realm. */
export function inheritsCheck(type: object): boolean {
  return Object.prototype.isPrototypeOf.call(Error, type);
}

/** Leaves alone the classes of the language, and those that have a check of their own. */
export function recogniseSubclasses(type: ErrorClass): void {
  if (![ordinaryCheck, Error[Symbol.hasInstance]].includes(type[Symbol.hasInstance]) || Reflect.get(globalThis, type.name) === type) return;
  Reflect.defineProperty(type, Symbol.hasInstance, { value: hasInstance, configurable: true });
}

/** An object and its prototypes, up to but not including those of `Error`. */
export function prototypeChain(value: object | null): object[] {
  if (value === null || value === Error.prototype || value === Object.prototype) return [];
  return [value, ...prototypeChain(Object.getPrototypeOf(value) as object | null)];
}

/** The names of the classes in a prototype's chain, the most derived first. */
export function classNames(prototype: object): string[] {
  return prototypeChain(prototype).map(({ constructor }) => className(constructor));
}

function hasInstance(this: ErrorClass, value: unknown): boolean {
  if (ordinaryCheck.call(this, value)) return true;
  const original = originalClasses.get(value as object);
  if (original === undefined) return false;
  // Handlers may catch every unlisted class as `StepError`.
  if (this === StepError || this === RekindleError) return !ordinaryCheck.call(TerminalError, value);
  const prototype = this.prototype as object;
  const chain = prototypeChain(prototype);
  const restore = standIns.get(value as object);
  const depth = restore === undefined ? chain.indexOf(Object.getPrototypeOf(value) as object) : chain.length;
  if (depth < 0 || chain.length > original.length) return false;
  const isSame = ({ constructor }: object, at: number): boolean => {
    const recorded = original.at(at - chain.length) ?? "";
    const names = listedNames.get(constructor);
    if (names?.includes(recorded) && recorded !== constructor.name) return true;
    if (names === undefined && [recorded, constructor.name].some(mayBeMinified)) foreignErrors.get(value as object)?.(recorded);
    return recorded === constructor.name;
  };
  if (!chain.slice(0, depth).every(isSame)) return false;
  standIns.delete(value as object);
  restore?.();
  return Reflect.setPrototypeOf(value as object, prototype);
}

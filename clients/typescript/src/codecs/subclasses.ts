/**
 * Lets `instanceof` recognise a recorded error whose class the app does not list.
 *
 * Another process cannot find a class by its name, but `instanceof` hands it over, and subclasses inherit the check that a
 * listed class defines. The role's own code triggers it, so the first run and a replay behave alike.
 */

import { className, listedNames, originalClasses } from "../describe.js";
import { RekindleError, StepError, TerminalError } from "../errors.js";
import type { ErrorClass } from "../retry.js";
import { mayBeMinified } from "../source/text.js";

const ordinaryCheck = Function.prototype[Symbol.hasInstance];

/** For an error that another build has recorded: reports that its class cannot be identified. */
export const foreignErrors = new WeakMap<object, (name: string) => void>();

/** Leaves alone the classes of the language, and those that have a check of their own. */
export function recogniseSubclasses(type: ErrorClass): void {
  if (type[Symbol.hasInstance] !== ordinaryCheck || Reflect.get(globalThis, type.name) === type) return;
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
  const depth = chain.indexOf(Object.getPrototypeOf(value) as object);
  if (depth < 0 || chain.length > original.length) return false;
  const isSame = ({ constructor }: object, at: number): boolean => {
    const recorded = original.at(at - chain.length) ?? "";
    const names = listedNames.get(constructor);
    if (names?.includes(recorded) && recorded !== constructor.name) return true;
    if (names === undefined && [recorded, constructor.name].some(mayBeMinified)) foreignErrors.get(value as object)?.(recorded);
    return recorded === constructor.name;
  };
  return chain.slice(0, depth).every(isSame) && Reflect.setPrototypeOf(value as object, prototype);
}

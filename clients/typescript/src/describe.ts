/** Turns thrown values into text of bounded length. */

import { inspect } from "node:util";

const SUMMARY_CHARACTERS = 1000;
const STACK_CHARACTERS = 8000;

/** For a recorded error that has come back as an ancestor of its class: the names of its classes, the most derived first. */
export const originalClasses = new WeakMap<object, readonly string[]>();

/** The name of an error's class. A subclass that does not set `name` inherits "Error". */
export function errorType(error: Error): string {
  const type = originalClasses.get(error)?.[0] ?? error.constructor.name;
  return type === "" || type === "Error" || type === "DOMException" ? error.name : type;
}

/** The type and message as one line. */
export function summary(error: unknown): string {
  const text = error instanceof Error ? [errorType(error), error.message].filter(Boolean).join(": ") : inspect(error);
  return text.slice(0, SUMMARY_CHARACTERS).replace(/\s+/g, " ");
}

/** The stack, with causes and properties. */
export function traceback(error: unknown): string {
  return inspect(error).slice(0, STACK_CHARACTERS);
}

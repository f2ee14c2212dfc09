/** Turns thrown errors into text of bounded length: a class name, a one-line summary or a stack trace. */

import { inspect } from "node:util";

const SUMMARY_CHARACTERS = 1000;
const CAUSE_CHARACTERS = 300;
const STACK_CHARACTERS = 8000;

/** For a recorded error that has come back as an ancestor of its class: the names of its classes, the most derived first. */
export const originalClasses = new WeakMap<object, readonly string[]>();

/** The names under which apps list a class in `errors`. */
export const listedNames = new WeakMap<object, readonly string[]>();

export function className(type: { name: string }): string {
  return listedNames.get(type)?.[0] ?? type.name;
}

/** The name of an error's class. A subclass that does not set `name` inherits "Error". */
export function errorType(error: Error): string {
  const type = originalClasses.get(error)?.[0] ?? className(error.constructor);
  return type === "" || type === "Error" || type === "DOMException" ? error.name : type;
}

/** The type and message as one line. */
export function summary(error: unknown): string {
  const type = error instanceof Error ? errorType(error) : "";
  // The message of a stand-in already names the class.
  const isNamed = error instanceof Error && originalClasses.has(error) && `${error.message}: `.startsWith(`${type}: `);
  const text = error instanceof Error ? [!isNamed && type, error.message].filter(Boolean).join(": ") : inspect(error);
  return text.slice(0, SUMMARY_CHARACTERS).replace(/\s+/g, " ");
}

/** Like `summary`, followed by the root cause unless the message repeats that. */
export function diagnosis(error: unknown): string {
  const text = summary(error);
  const root = rootCause(error);
  if (root === error || (root instanceof Error && root.message !== "" && text.includes(root.message))) return text;
  return `${shorten(text, SUMMARY_CHARACTERS - CAUSE_CHARACTERS)} (caused by ${shorten(summary(root), CAUSE_CHARACTERS)})`;
}

/** The ellipsis lets a mask recognise a secret that was cut. */
function shorten(text: string, characters: number): string {
  return text.length > characters ? `${text.slice(0, characters)}…` : text;
}

/** Follows the errors in `cause`, and the last member of an `AggregateError`, as of a host with several addresses. */
function rootCause(error: unknown): unknown {
  const chain = new Set([error]);
  // The set grows meanwhile.
  for (const it of chain) {
    const inner: unknown = it instanceof Error && (it.cause ?? (it instanceof AggregateError && Array.isArray(it.errors) && it.errors.at(-1)));
    if (inner instanceof Error) chain.add(inner);
  }
  return [...chain].at(-1);
}

/** The stack, with causes and properties. */
export function traceback(error: unknown): string {
  const { REKINDLE_CODE_ROOT: copy, REKINDLE_DEV_ROOT: project } = process.env;
  const root = rootCause(error);
  const stack = inspect(error);
  // The inspection leaves out deep causes, and a long one is cut.
  const isShown = root === error || stack.slice(0, STACK_CHARACTERS).includes((root as Error).message);
  const text = isShown ? stack : `root cause: ${summary(root)}\n${stack}`;
  return (copy && project ? text.split(copy).join(project) : text).slice(0, STACK_CHARACTERS);
}

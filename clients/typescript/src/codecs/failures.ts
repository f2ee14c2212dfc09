/** Records the error of a step attempt, so that the first run and a replay throw the same. */

import { errorType, summary } from "../describe.js";
import * as errors from "../errors.js";
import { type ErrorClass, isErrorClass } from "../retry.js";
import type { Payload } from "./envelope.js";
import * as exact from "./exact.js";

const TEXT_CHARACTERS = 8000;
const PROPERTY_BYTES = 16 << 10;
const PROPERTIES = 64;
const CAUSES = 4;

/** The classes that come back as themselves, by name. */
export type ErrorClasses = ReadonlyMap<string, ErrorClass>;

export const BUILT_IN_ERRORS: readonly ErrorClass[] = [
  ...[Error, EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError],
  ...(Object.values(errors) as unknown[]).filter(isErrorClass),
];

interface Recorded {
  type: string;
  name: string;
  message: string;
  stack: string | undefined;
  properties: Record<string, unknown>;
  cause: Recorded | undefined;
}

/** The decision to `retry` is recorded too, because a substitute would not match the policy. */
export function encode(error: unknown, retry: boolean, classes: ErrorClasses): Payload {
  return exact.encode({ error: record(error, classes, CAUSES), retry });
}

export function decode(payload: Payload, classes: ErrorClasses): { error: Error; retry: boolean } {
  const { error, retry } = exact.decode(payload) as { error: Recorded; retry: boolean };
  return { error: revive(error, classes), retry };
}

function record(thrown: unknown, classes: ErrorClasses, causes: number): Recorded {
  const error = thrown instanceof Error ? thrown : new errors.StepError(summary(thrown));
  const type = error.constructor.name;
  const recorded: Recorded = {
    type,
    name: String(error.name),
    message: String(error.message).slice(0, TEXT_CHARACTERS),
    stack: error.stack?.slice(0, TEXT_CHARACTERS),
    properties: Object.fromEntries(
      Object.entries(error)
        .slice(0, PROPERTIES)
        .filter(([, value]) => isSmall(value)),
    ),
    cause: causes > 0 && error.cause instanceof Error ? record(error.cause, classes, causes - 1) : undefined,
  };
  if (classes.get(type) === error.constructor) return recorded;
  const substitute = error instanceof errors.TerminalError ? "TerminalError" : "StepError";
  const properties = { code: "STEP", ...recorded.properties, type: errorType(error) };
  return { ...recorded, type: substitute, name: substitute, message: summary(error), properties };
}

function isSmall(value: unknown): boolean {
  try {
    return exact.encode(value).body.length <= PROPERTY_BYTES;
  } catch {
    return false;
  }
}

/** The class's constructor does not run, because its parameters are unknown. */
function revive(recorded: Recorded, classes: ErrorClasses): Error {
  const error = new Error(recorded.message, recorded.cause && { cause: revive(recorded.cause, classes) });
  Object.setPrototypeOf(error, (classes.get(recorded.type) ?? errors.StepError).prototype as object);
  const define = (key: string, value: unknown, enumerable: boolean): unknown =>
    Object.defineProperty(error, key, { value, enumerable, configurable: true, writable: true });
  define("name", recorded.name, false);
  define("stack", recorded.stack, false);
  for (const [key, value] of Object.entries(recorded.properties)) define(key, value, true);
  return error;
}

/** Records the error of a step attempt, so that the first run and a replay throw the same. */

import { types } from "node:util";

import { errorType, originalClasses, summary } from "../describe.js";
import * as errors from "../errors.js";
import type { ErrorClasses } from "./classes.js";
import { type Payload, typeName } from "./envelope.js";
import * as exact from "./exact.js";
import { classNames, foreignErrors, inheritsCheck, prototypeChain, recogniseAll, standsIn } from "./subclasses.js";

const TEXT_CHARACTERS = 8000;
const PROPERTY_BYTES = 16 << 10;
const PROPERTIES = 64;
/** Once a record has this size, it takes no further nested errors or objects. */
const RECORD_BYTES = 256 << 10;
const PART_COST_BYTES = 256;
const MAX_DEPTH = 16;
const NOT_PROPERTIES = ["constructor", "message", "stack"];
/** HTTP libraries keep the request there, with its credentials. */
const REQUEST_KEYS = ["config", "options", "req", "request"];

/** Finds the classes of a record. */
interface Lookup {
  readonly classes: ErrorClasses;
  /** Is called with the recorded name of a class that cannot be identified. */
  readonly onUnknown: (name: string) => void;
}

/** A property's value, or as much of it as can be saved. */
type Part =
  | { value: unknown }
  | { error: Recorded }
  | { items: (Part | undefined)[] }
  | { entries: [string, Part][] }
  | { headers: [string, string][] };

interface Recorded {
  type: string;
  name: string;
  message: string;
  stack: string | undefined;
  properties: Record<string, unknown>;
  /** Only in the records of release 0.3 and earlier, which lack the keys below. */
  cause?: Recorded;
  /** These take precedence over `properties`. */
  parts?: [key: string, part: Part, enumerable: boolean][];
  /** The error's classes, if `type` stands in for them. */
  classes?: readonly string[];
  /** If `StepError` stands in for a class without a listed ancestor: its classes, and what the stand-in has replaced. */
  origin?: { classes: readonly string[]; name: string; message: string; type: Part | undefined; hasCode: boolean };
  /** The code that gave `classes` their names. */
  build?: number;
  /** See `ErrorClasses.scopeOf`. */
  scope?: string;
}

/** The error of a step that the cluster performs. */
const REFUSAL_TYPE = "application/vnd.rekindle.refusal+json";

/** What follows from an error. It is recorded too, because a substitute would not lead to the same. */
export interface Decision {
  /** The step is attempted again. */
  retry: boolean;
  /** The delay that the step has asked for. */
  delayMs?: number;
}

export function encode(thrown: unknown, retry: boolean, classes: ErrorClasses, delayMs?: number): Payload {
  return exact.encode({ error: new Recorder(classes).root(thrown), retry, ...(delayMs !== undefined && { delayMs }) });
}

export function decode(
  payload: Payload,
  classes: ErrorClasses,
  onUnknown: Lookup["onUnknown"] = () => undefined,
): { error: Error; retry: boolean } {
  if (payload.contentType === REFUSAL_TYPE) {
    const { code, message, retry } = JSON.parse(payload.body.toString()) as { code: string; message: string; retry: boolean };
    return { error: new ([errors.QueueFull, errors.UnknownSession].find((it) => it.code === code) ?? errors.InvalidRequest)(message), retry };
  }
  const { error, retry } = exact.decode(payload) as { error: Recorded; retry: boolean };
  return { error: revive(error, { classes, onUnknown }), retry };
}

export function decision(payload: Payload): Decision {
  const record: unknown = payload.contentType === REFUSAL_TYPE ? JSON.parse(payload.body.toString()) : exact.decode(payload);
  return record as Decision;
}

/** The name of the class for which `instanceof` fails on this recorded error, if there is one. */
export function lostClass(error: unknown): string | undefined {
  return error instanceof errors.StepError && error.constructor === errors.StepError && !originalClasses.has(error) ? error.type : undefined;
}

class Recorder {
  #bytes = 0;
  readonly #ancestors = new Set<object>();

  constructor(private readonly classes: ErrorClasses) {}

  root(thrown: unknown): Recorded {
    if (isError(thrown)) return this.#error(thrown, true);
    const recorded = this.#error(new errors.StepError(summary(thrown)), true);
    // Some libraries throw plain objects.
    if (isPlain(thrown)) recorded.parts?.push(...this.#properties(thrown));
    return recorded;
  }

  #error(error: Error, isRoot: boolean): Recorded {
    const name = String(error.name);
    const message = String(error.message).slice(0, TEXT_CHARACTERS);
    const stack = typeof error.stack === "string" ? error.stack.slice(0, TEXT_CHARACTERS) : undefined;
    this.#bytes += message.length + (stack?.length ?? 0);
    this.#ancestors.add(error);
    const parts = this.#properties(error);
    const recorded: Recorded = { type: error.constructor.name, name, message, stack, properties: {}, parts };
    const listed = this.classes.nameOf(error.constructor);
    if (listed !== undefined && !originalClasses.has(error)) return { ...recorded, ...this.#reference(listed) };

    const prototype = Object.getPrototypeOf(error) as object;
    const ancestor = prototypeChain(prototype)
      .map(({ constructor }) => this.classes.ancestorName(constructor))
      .find((type) => type !== undefined);
    const type = errorType(error);
    if (ancestor !== undefined) {
      const classes = originalClasses.get(error) ?? classNames(prototype);
      return { ...recorded, ...this.#reference(ancestor), properties: { type }, classes, build: this.classes.build() };
    }
    const classes = classNames(prototype);
    const replaced = { name, message, type: parts.find(([key]) => key === "type")?.[1], hasCode: parts.some(([key]) => key === "code") };
    const origin = inheritsCheck(error.constructor) ? { origin: { classes, ...replaced }, build: this.classes.build() } : {};
    if (!isRoot) return { ...recorded, ...origin, type: "StepError", properties: { type } };
    parts.push(["type", { value: type }, true]);
    const substitute = { name: name === "Error" ? "StepError" : name, message: summary(error) };
    return { ...recorded, ...origin, ...substitute, type: "StepError", properties: { code: "STEP" } };
  }

  #reference(type: string): Pick<Recorded, "type" | "scope"> {
    const scope = this.classes.scopeOf(type);
    return scope === undefined ? { type } : { type, scope };
  }

  /** Includes inherited values and the results of getters, which may depend on private fields. */
  #properties(owner: object): [string, Part, boolean][] {
    const keys = new Set(prototypeChain(owner).flatMap((it) => Object.getOwnPropertyNames(it)));
    if (isError(owner)) for (const key of NOT_PROPERTIES) keys.delete(key);
    return [...keys].slice(0, PROPERTIES).flatMap((key): [string, Part, boolean][] => {
      try {
        const part = this.#part(Reflect.get(owner, key), !REQUEST_KEYS.includes(key));
        return part === undefined ? [] : [[key, part, Object.prototype.propertyIsEnumerable.call(owner, key)]];
      } catch {
        // The getter would throw for a handler too.
        return [];
      }
    });
  }

  #part(value: unknown, maySplit: boolean): Part | undefined {
    const bytes = encodedBytes(value);
    if (bytes <= PROPERTY_BYTES) {
      this.#bytes += bytes;
      return { value };
    }
    if (!maySplit || typeof value !== "object" || value === null || this.#ancestors.has(value)) return undefined;
    if (this.#bytes > RECORD_BYTES || this.#ancestors.size >= MAX_DEPTH) return undefined;
    this.#bytes += PART_COST_BYTES;
    this.#ancestors.add(value);
    try {
      return this.#split(value);
    } finally {
      this.#ancestors.delete(value);
    }
  }

  #split(value: object): Part | undefined {
    if (isError(value)) return { error: this.#error(value, false) };
    if (Array.isArray(value)) return { items: value.slice(0, PROPERTIES).map((item) => this.#part(item, true)) };
    if (Reflect.get(value, Symbol.toStringTag) === "Headers") {
      return { headers: [...(value as Iterable<[string, string]>)].filter(([name]) => !/cookie|authorization/.test(name)) };
    }
    if (!isPlain(value) && !/(Response|Headers)$/.test(typeName(value))) return undefined;
    return { entries: this.#properties(value).map(([key, part]) => [key, part]) };
  }
}

/** Also true for the errors of another realm, as under Jest. */
function isError(value: unknown): value is Error {
  return value instanceof Error || types.isNativeError(value);
}

function isPlain(value: unknown): value is object {
  return typeof value === "object" && value !== null && typeName(value) === "Object";
}

function encodedBytes(value: unknown): number {
  try {
    return typeof value === "function" || isError(value) ? Infinity : exact.encode(value).body.length;
  } catch {
    return Infinity;
  }
}

/** The class's constructor does not run, because its parameters are unknown. */
function revive(recorded: Recorded, lookup: Lookup): Error {
  const type = lookup.classes.find(recorded.type, recorded.scope);
  if (type === undefined) lookup.onUnknown(recorded.type);
  const error = new Error(recorded.message, recorded.cause && { cause: revive(recorded.cause, lookup) });
  const define = (key: string, value: unknown, enumerable: boolean): unknown =>
    Object.defineProperty(error, key, { value, enumerable, configurable: true, writable: true });
  define("name", recorded.name, false);
  define("stack", recorded.stack, false);
  Object.setPrototypeOf(error, (type ?? errors.StepError).prototype as object);
  for (const [key, value] of Object.entries(recorded.properties)) define(key, value, true);
  for (const [key, part, enumerable] of recorded.parts ?? []) define(key, assemble(part, lookup), enumerable);
  if (recorded.classes !== undefined) originalClasses.set(error, recorded.classes);
  if ((recorded.classes ?? recorded.origin) !== undefined) recogniseAll();
  const { origin } = recorded;
  if (origin !== undefined) {
    originalClasses.set(error, origin.classes);
    standsIn(error, () => {
      define("name", origin.name, false);
      define("message", origin.message, false);
      if (origin.type === undefined) Reflect.deleteProperty(error, "type");
      else define("type", assemble(origin.type, lookup), true);
      if (!origin.hasCode) Reflect.deleteProperty(error, "code");
    });
  }
  if (recorded.build !== undefined && recorded.build !== lookup.classes.build()) foreignErrors.set(error, lookup.onUnknown);
  return error;
}

function assemble(part: Part, lookup: Lookup): unknown {
  if ("value" in part) return part.value;
  if ("error" in part) return revive(part.error, lookup);
  if ("items" in part) return part.items.map((item) => item && assemble(item, lookup));
  if ("headers" in part) return Reflect.construct(Reflect.get(globalThis, "Headers") as new () => object, [part.headers]);
  return Object.fromEntries(part.entries.map(([key, item]) => [key, assemble(item, lookup)]));
}

/** Keeps the registry of error classes by name, so that a recorded error is restored as an instance of its own class. */

import { listedNames } from "../describe.js";
import * as errors from "../errors.js";
import { type ErrorClass, RetryAfter, isErrorClass } from "../retry.js";
import { mayBeMinified } from "../source/text.js";
import { recogniseSubclasses } from "./subclasses.js";

const BUILT_IN: readonly ErrorClass[] = [Error, EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError];
/** These count as unlisted: an app may list a class of the same name. */
const PLATFORM = new Map(["AggregateError", "DOMException"].map((name) => [name, Reflect.get(globalThis, name) as ErrorClass]));
PLATFORM.set("RetryAfter", RetryAfter);

export type ErrorList = readonly ErrorClass[] | Readonly<Record<string, ErrorClass>>;

export class ErrorClasses {
  readonly #byName = new Map<string, ErrorClass>();
  /** The names that were taken from the classes, and not from keys. */
  readonly #inferred: string[] = [];

  /** @param build Identifies the app's code. */
  constructor(readonly build: () => number = () => 0) {
    for (const type of BUILT_IN) this.#add(type.name, type);
    for (const [name, type] of Object.entries<unknown>(errors)) if (isErrorClass(type)) this.#add(name, type);
  }

  list(classes: ErrorList): this {
    if (typeof classes !== "object" || classes === null) throw new errors.AppError("`errors` takes classes: write `errors: { Declined }`");
    if (Symbol.iterator in classes) {
      for (const type of classes as readonly ErrorClass[]) {
        this.#add(type?.name, type);
        this.#inferred.push(type.name);
      }
    } else {
      for (const [name, type] of Object.entries(classes)) this.#add(name, type);
    }
    return this;
  }

  /** The name under which a listed class is recorded. */
  nameOf(type: unknown): string | undefined {
    return [...this.#byName].find(([, listed]) => listed === type)?.[0];
  }

  /** Like `nameOf`, but also for the classes of the platform. */
  ancestorName(type: { name: string }): string | undefined {
    return this.nameOf(type) ?? (this.find(type.name) === type ? type.name : undefined);
  }

  /** If a minifier may have chosen this name: the list within which it is valid. */
  scopeOf(name: string): string | undefined {
    return mayBeMinified(name) && this.#inferred.includes(name) ? this.#inferred.join() : undefined;
  }

  find(name: string, scope?: string): ErrorClass | undefined {
    if (scope !== undefined && (this.scopeOf(name) ?? scope) !== scope) return undefined;
    return this.#byName.get(name) ?? PLATFORM.get(name);
  }

  #add(name: string, type: ErrorClass): void {
    if (!isErrorClass(type) || (this.#byName.get(name) ?? type) !== type) {
      throw new errors.AppError(`\`errors\` takes subclasses of Error with distinct names, but has ${String(name)}`);
    }
    this.#byName.set(name, type);
    listedNames.set(type, [...new Set([...(listedNames.get(type) ?? []), name])]);
    recogniseSubclasses(type);
  }
}

/**
 * Keeps a registry of the functions that `step` has wrapped while the app loads, so that another process can find one by its name, for
 * example to compensate it.
 */

import { AsyncLocalStorage } from "node:async_hooks";

import type { Attempt, StepFunction, StepOptions } from "../../context.js";
import { sourceDigest } from "./released.js";
import { scope } from "./scope.js";

/** Bounds the list in a process that is no worker, whose loading never ends. */
const MAX_DECLARATIONS = 4096;

export interface Declaration {
  readonly name: string;
  readonly run: (...values: unknown[]) => unknown;
  readonly lookup: ((...values: unknown[]) => unknown) | undefined;
  readonly options: StepOptions<unknown>;
}

export interface BoundCall {
  readonly declaration: Declaration;
  readonly values: unknown[];
}

export const attempts = new AsyncLocalStorage<Attempt>();

const declared: Declaration[] = [];
const boundCalls = new WeakMap<object, BoundCall>();
let isLoading = true;

export function declareStep(declaration: Declaration): void {
  if (isLoading && scope.getStore() === undefined && declared.length < MAX_DECLARATIONS) declared.push(declaration);
}

/** A function that is wrapped later may capture the values of a session. */
export function endDeclarations(): void {
  isLoading = false;
}

/** The name by which another process finds a declaration, if it can. */
export function idOf(declaration: Declaration): string | undefined {
  const namesakes = declared.filter(({ name }) => name === declaration.name);
  if (!namesakes.includes(declaration)) return undefined;
  if (namesakes.length === 1) return declaration.name;
  const source = sourceDigest(declaration.run);
  const twins = namesakes.filter(({ run }) => sourceDigest(run) === source);
  return `${declaration.name}#${source}#${twins.indexOf(declaration)}`;
}

export function isDeclared(name: string): boolean {
  return declared.some((declaration) => declaration.name === name);
}

export function findDeclaration(id: string): Declaration | undefined {
  return declared.find((declaration) => id.startsWith(declaration.name) && idOf(declaration) === id);
}

/** Returns the function that `ctx.step` runs for a call with these arguments. */
export function bind(declaration: Declaration, values: unknown[]): StepFunction<unknown> {
  const { run } = declaration;
  const bound: StepFunction<unknown> = () => run(...values);
  boundCalls.set(bound, { declaration, values });
  return bound;
}

/** Returns the option `unknown` for a call with these arguments. */
export function bindLookup({ lookup, options }: Declaration, values: unknown[]): StepFunction<unknown> | undefined {
  return lookup === undefined ? options.unknown : () => lookup(...values);
}

export function boundCall(fn: object): BoundCall | undefined {
  return boundCalls.get(fn);
}

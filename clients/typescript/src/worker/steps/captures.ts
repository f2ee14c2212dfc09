/**
 * Finds the role's variables that a step's function captures, to compare them in a replay and to notice if the step
 * changes them.
 *
 * Only the inspector can list the variables of a closure. It is slow, so it is asked as rarely as possible.
 */

import { createHash } from "node:crypto";
import { types } from "node:util";

import { isRecord } from "../../codecs/digests.js";
import { connectionFields } from "../../connections.js";
import { operandsOf, parametersOf, textOf, tokensOf } from "../../source/text.js";
import { contentsOf } from "./containers.js";
import { boundCall } from "./declarations.js";
import { type Scope, isOfApp, privateFieldsOf, scopesOf } from "./inspector.js";
import { ADVANCED, type Cursor, isIterator, watchIterator, withSources } from "./iterators.js";
import { preview } from "./previews.js";

const REMEMBERED_FUNCTIONS = 4096;
/** The watch for changes stops after so many parts of one value. */
const WATCHED_PARTS = 100_000;
/** A larger value is not compared in a replay, because a loop over it would digest it for each step. */
const COMPARED_PARTS = 512;
const MAX_COUNTER = 100;
/** A content type has at most 256 bytes. */
const MAX_MARK_CHARACTERS = 48;
/** Among the watched parts, the value of a key whose own parts follow. */
const NESTED = Symbol("nested");
const NAMES = /(?<![\w$]|[^.]\.)[A-Za-z_$][\w$]*/g;
/** Matches the variable at the root of an assignment, or of a call that changes a collection. */
const TARGETS =
  /(?:\+\+|--|\bdelete\s)\s*([\w$]+)|(?<![\w$.])([A-Za-z_$][\w$]*)(?:\.#?[\w$]+|\[[^\]]*\])*(?:\s*(?:\+\+|--|(?:[-+*/%|&^]|\*\*|\|\||&&|\?\?)?=(?![=>]))|\.(?:add|clear|delete|pop|push|set|shift|sort|splice|unshift)\()/g;
const DESTRUCTURING = /[\]}]\s*=(?![=>])/;

/** The scopes around a role's function, and the objects in them. They belong to the process. */
interface Surroundings {
  readonly scopes: ReadonlySet<string>;
  readonly objects: ReadonlySet<unknown>;
  readonly variables: ReadonlyMap<string, unknown>;
}

/** What an attempt has done to the role's variables. */
export interface Change {
  /** For the outcome's record: the name of a variable, or how far iterators have advanced. */
  readonly mark: string;
  /** Names the old and the new value. */
  readonly values?: string;
  /** Those for which the mark has entries. */
  readonly iterators?: readonly Cursor[];
}

/** The names and texts of the steps that capture nothing of their roles. */
const independent = new Set<string>();
/** By the names and texts of steps. */
const modules = new Map<string, Record<string, unknown>>();
const surroundings = new WeakMap<object, Surroundings>();
/** By prototype. */
const classTexts = new WeakMap<object, string | undefined>();

/** The arguments of a function of `step`, or the variables of a closure, from its request on. */
export class Captures {
  readonly #variables: Map<string, unknown>;
  /** The function's text, and that of the local functions which it names. */
  #code = "";

  /** @param resources `ctx.loaded` and its members. */
  constructor(
    private readonly step: string,
    private readonly fn: object,
    private readonly role: object,
    private readonly resources: ReadonlySet<unknown>,
  ) {
    this.#variables = this.#read();
  }

  /** The variables as they were at the request. */
  get variables(): ReadonlyMap<string, unknown> {
    return this.#variables;
  }

  /** The variables as they are now. */
  present(): ReadonlyMap<string, unknown> {
    return this.#variables.size === 0 ? this.#variables : this.#read();
  }

  /** The variables of a closure that hold small, plain data. */
  comparable(): [name: string, value: unknown][] {
    return [...this.#variables].filter(([, value]) => {
      const parts = partsOf(value, (part) => this.resources.has(part), COMPARED_PARTS + 1);
      return parts.length > 0 && parts.length <= COMPARED_PARTS;
    });
  }

  /** Those of them that are small integers, such as the number of a retry. */
  counters(): number[] {
    return [...this.#variables.values()].filter((it): it is number => Number.isInteger(it) && Math.abs(Number(it)) <= MAX_COUNTER);
  }

  /** The numbers in an arrow function without a block, and those in the variables of its module that it names. */
  constants(): { literals: number[]; named: number[] } {
    const operands = operandsOf(this.fn);
    const names = operands.filter((it): it is string => typeof it === "string" && !this.#variables.has(it));
    const { variables } = surroundingsOf(this.role);
    const named = names.map((name) => (variables.has(name) ? variables.get(name) : this.#module()[name]));
    return { literals: operands.filter(isNumber), named: named.filter(isNumber) };
  }

  /** The variables of the function's own module, which need not be that of the role. */
  #module(): Record<string, unknown> {
    const key = `${this.step} ${textOf(this.fn)}`;
    const variables = modules.get(key) ?? scopesOf(this.fn).at(-1)?.object ?? {};
    if (modules.size < REMEMBERED_FUNCTIONS) modules.set(key, variables);
    return variables;
  }

  /** The iterators in the variables, in the same order in a replay. */
  iterators(): Cursor[] {
    const found: Cursor[] = [];
    for (const value of this.#variables.values()) this.#contents(value, found);
    return withSources(found);
  }

  #contents(value: unknown, iterators: Cursor[] = [], limit = WATCHED_PARTS): unknown[] {
    const { objects } = surroundingsOf(this.role);
    return partsOf(value, (part) => this.resources.has(part) || objects.has(part), limit, iterators);
  }

  /** Returns a function that finds a change since. If the role has run meanwhile, only the step's own targets count. While the step still runs, only iterators do. */
  watch(currentAttempt: () => object | undefined): ((hasRoleRun: boolean, isRunning: boolean) => Change | undefined) | undefined {
    if (this.#variables.size === 0) return undefined;
    const targets = targetsOf(this.#code);
    const mayAssign = DESTRUCTURING.test(this.#code) || [...this.#variables.keys()].some((it) => targets.has(it));
    const read = (): Map<string, unknown> => (mayAssign ? this.#read() : this.#variables);
    const iterators: Cursor[] = [];
    let owner = "";
    const before = Array.from(read(), ([name, value]) => {
      const parts = this.#contents(value, iterators);
      if (iterators.length > 0) owner ||= name;
      return [name, parts] as const;
    });
    const watched = withSources(iterators);
    const advances = watched.map((iterator) => watchIterator(iterator, currentAttempt));
    return (hasRoleRun, isRunning) => {
      const after = read();
      for (const [name, parts] of isRunning ? [] : before) {
        if (hasRoleRun && !targets.has(name) && !this.#callsMutator(after.get(name))) continue;
        const values = difference(name, parts, this.#contents(after.get(name)));
        if (values !== undefined) return { mark: name.slice(0, MAX_MARK_CHARACTERS), values };
      }
      const entries = advances.map((entry) => entry());
      if (entries.every((entry) => entry === "")) return undefined;
      const record = ADVANCED + entries.join();
      const isLost = entries.includes(undefined) || record.length > MAX_MARK_CHARACTERS;
      return isLost ? { mark: owner.slice(0, MAX_MARK_CHARACTERS) } : { mark: record, iterators: watched };
    };
  }

  /** Returns a function that finds a change since, in the variables that hold small objects. */
  snapshot(): () => Change | undefined {
    const read = (value: unknown): unknown[] => this.#contents(value, [], COMPARED_PARTS);
    const before = Array.from(this.#variables, ([name, value]) => [name, value, read(value)] as const);
    return () => {
      for (const [name, value, parts] of before) {
        const values = difference(name, parts, read(value));
        if (values !== undefined) return { mark: name.slice(0, MAX_MARK_CHARACTERS), values };
      }
      return undefined;
    };
  }

  /** Whether the step names a method of this object that changes it, directly or through other methods. */
  #callsMutator(value: unknown): boolean {
    if (!(value instanceof Object) || classTextOf(value) === undefined) return false;
    const prototype = Object.getPrototypeOf(value) as object;
    const names = new Set(tokensOf(this.#code));
    for (const name of names) {
      const method = methodText(prototype, name);
      // The text of a private method cannot be read.
      if (targetsOf(method).has("this") || /this\.#[\w$]+\(/.test(method)) return true;
      for (const inner of tokensOf(method)) names.add(inner);
    }
    return false;
  }

  #read(): Map<string, unknown> {
    const bound = boundCall(this.fn);
    this.#code = textOf(bound?.declaration.run ?? this.fn);
    const found = new Map<string, unknown>();
    if (bound === undefined) return this.#readClosure(this.fn, found);
    const { objects } = surroundingsOf(this.role);
    for (const [at, value] of bound.values.entries()) {
      if (typeof value !== "object" || value === null || objects.has(value)) continue;
      found.set(parametersOf(bound.declaration.run)[at] || `args[${at}]`, value);
    }
    const isOwn = (value: object): boolean => !objects.has(value) && !this.resources.has(value);
    for (const callback of bound.values.flatMap((it) => (isRecord(it) && isOwn(it) ? fieldsOf(it, false).map(([, field]) => field) : [it]))) {
      if (typeof callback !== "function" || !isOwn(callback) || !isOfApp(callback)) continue;
      this.#code += `\n${textOf(callback)}`;
      this.#readClosure(callback, found);
    }
    return found;
  }

  #readClosure(fn: object, found: Map<string, unknown>): Map<string, unknown> {
    const text = textOf(fn);
    const key = `${this.step} ${text}`;
    if (independent.has(key)) return found;
    const outer = surroundingsOf(this.role);
    // The outermost scope is the module, unless no function uses its variables. The innermost declaration of a name counts.
    const scopes = scopesOf(fn).slice(0, outer.scopes.size > 0 ? -1 : undefined).filter((scope) => !outer.scopes.has(identify(scope)));
    const visible = new Map(scopes.reverse().flatMap(({ object }) => Object.entries(object)));
    const names = new Set(text.match(NAMES));
    for (const name of names) {
      const value = visible.get(name);
      if (typeof value === "function") {
        this.#code += `\n${textOf(value)}`;
        for (const inner of textOf(value).match(NAMES) ?? []) names.add(inner);
      } else if (visible.has(name) && !found.has(name) && !(value instanceof Object && outer.objects.has(value))) {
        found.set(name, value);
      }
    }
    if (![...names].some((name) => visible.has(name)) && independent.size < REMEMBERED_FUNCTIONS) independent.add(key);
    return found;
  }
}

/** Describes the first of the watched parts that differs. It shows no string, because a client's token is one. */
function difference(variable: string, before: readonly unknown[], after: readonly unknown[]): string | undefined {
  let at = 0;
  while (at < before.length && Object.is(before[at], after[at]) && Object.is(before[at + 1], after[at + 1])) at += 2;
  if (at >= before.length && at >= after.length) return undefined;
  const key = (after.length < before.length ? before : after)[at];
  const show = (parts: readonly unknown[]): string => {
    if (at >= parts.length || !Object.is(parts[at], key)) return "unset";
    const value = parts[at + 1];
    if (typeof value === "string") return `a string of ${value.length} characters`;
    return value === NESTED ? "an object" : preview([value]);
  };
  return `\`${at === 0 ? variable : typeof key === "string" ? key : preview([key])}\` was ${show(before)}, and is ${show(after)}`;
}

function targetsOf(code: string): Set<string | undefined> {
  return new Set(Array.from(code.matchAll(TARGETS), (match) => match[1] ?? match[2]));
}

function methodText(prototype: object | null, name: string): string {
  if (prototype === null || name === "constructor") return "";
  const method: unknown = Object.getOwnPropertyDescriptor(prototype, name)?.value;
  return typeof method === "function" ? textOf(method) : methodText(Object.getPrototypeOf(prototype) as object | null, name);
}

/** The text of an object's class and of its bases, if the app defines them all. */
function classTextOf(value: object): string | undefined {
  const prototype = Object.getPrototypeOf(value) as object | null;
  if (prototype === null || prototype === Object.prototype) return "";
  if (!classTexts.has(prototype)) {
    const type: unknown = prototype.constructor;
    const bases = classTextOf(prototype);
    classTexts.set(prototype, bases !== undefined && typeof type === "function" && isOfApp(type) ? textOf(type) + bases : undefined);
  }
  return classTexts.get(prototype);
}

/**
 * The keys and the primitive values in plain data. A client of a library or an object of the process may change freely, so it has none, like
 * `undefined`. The watch passes a list for the `iterators`. It also gets the instances of the app's classes, the containers of libraries, and a value for each key.
 */
function partsOf(root: unknown, isResource: (value: object) => boolean, limit: number, iterators?: Cursor[]): unknown[] {
  const parts: unknown[] = [];
  const seen = new Set<object>();
  const foreign = new Map<object, [unknown, unknown][]>();
  const add = (key: unknown, value: unknown): void => {
    if (value === undefined || value === null || typeof value === "function") return;
    if (typeof value !== "object") return void parts.push(key, value);
    if (isResource(value) || types.isProxy(value)) return;
    const isPlain = Object.getPrototypeOf(value) === Object.prototype || Array.isArray(value);
    if (!isPlain && types.isDate(value)) return void parts.push(key, value.getTime());
    if (!isPlain && isIterator(value)) return void iterators?.push(value);
    if (!isPlain && iterators && (value instanceof URL || value instanceof URLSearchParams)) return void parts.push(key, String(value));
    if (!isPlain && iterators && types.isNativeError(value) && classTextOf(value) === undefined) return void parts.push(key, value.message);
    if (ArrayBuffer.isView(value)) {
      return void parts.push(key, createHash("sha1").update(new Uint8Array(value.buffer, value.byteOffset, value.byteLength)).digest("hex"));
    }
    if (!(isPlain || isCollection(value) || isRecord(value) || (iterators && classTextOf(value) !== undefined))) {
      const contents = iterators && (foreign.get(value) ?? contentsOf(value, limit));
      if (contents === undefined) return;
      foreign.set(value, contents);
    }
    parts.push(key);
    if (iterators) parts.push(NESTED);
    seen.add(value);
  };
  add("", root);
  // The set grows meanwhile.
  for (const value of seen) {
    const isPlain = Object.getPrototypeOf(value) === Object.prototype;
    const entries = foreign.get(value) ?? (!isPlain && isCollection(value) ? (value as unknown[]).entries() : fieldsOf(value, !isPlain && iterators !== undefined));
    for (const [key, item] of entries) {
      if (parts.length >= limit) return parts;
      // An empty item still lengthens an array.
      if (iterators && Array.isArray(value) && (item ?? null) === null) parts.push(key, item);
      else add(key, item);
    }
  }
  return parts;
}

function isCollection(value: unknown): boolean {
  return Array.isArray(value) || types.isMap(value) || types.isSet(value);
}

function fieldsOf(value: object, isWatchedInstance: boolean): [string, unknown][] {
  const fields = Object.getOwnPropertyNames(value).map((key): [string, unknown] => [key, Object.getOwnPropertyDescriptor(value, key)?.value]);
  if (!isWatchedInstance) return fields;
  const exempt = connectionFields(value);
  return [...fields, ...(classTextOf(value)?.includes("#") ? privateFieldsOf(value) : [])].filter(([key]) => !exempt.includes(key));
}

function isNumber(value: unknown): value is number {
  return typeof value === "number";
}

function surroundingsOf(role: object): Surroundings {
  let known = surroundings.get(role);
  if (known === undefined) {
    const scopes = scopesOf(role);
    const variables = new Map(scopes.reverse().flatMap(({ object }) => Object.entries(object)));
    known = { scopes: new Set(scopes.map(identify)), objects: new Set(variables.values()), variables };
    surroundings.set(role, known);
  }
  return known;
}

/** The inspector returns a copy of a scope each time. */
function identify({ description, object }: Scope): string {
  return `${description} ${Object.keys(object).join()}`;
}

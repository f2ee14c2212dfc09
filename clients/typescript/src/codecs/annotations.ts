/**
 * Records what JSON loses of a value, so that a TypeScript reader can restore it: which parts are a `Date`, `URL`, `Set`, `Map` or
 * `undefined`, and which are the same object. Other readers ignore these *annotations*.
 *
 * The parts of the document are numbered in the order of its text. An annotation is one number, which combines its kind with the distance
 * from the previously annotated part. `SAME` is followed by the number of the first occurrence, whose contents are not numbered again, and
 * `ORDERED_MAP` by the place and type of each key.
 */

import { isDeepStrictEqual, types } from "node:util";

import { PayloadError } from "../errors.js";

const SAME = 0;
const DATE = 1;
const LINK = 2;
const UNDEFINED = 3;
const SET = 4;
const MAP = 5;
/** An object puts the keys that look like integers first, and has no numbers as keys. */
const ORDERED_MAP = 6;
const KINDS = 7;
/** The source of the parts that a `toJSON` method has produced. */
const CONVERTED = Symbol("converted");

type Members = Record<string, unknown>;

/**
 * @param document What `value` has become for JSON.
 * @param isPlaceholder Whether a part of the document stands for bytes, an array or a number of an envelope.
 */
export function annotate(value: unknown, document: unknown, isPlaceholder: (node: object) => boolean, keepsReferences: boolean): number[] {
  const annotations: number[] = [];
  const numbers = new Map<object, number>();
  let count = 0;
  let annotated = 0;
  const note = (kind: number): void => {
    annotations.push((count - annotated) * KINDS + kind);
    annotated = count;
  };
  const noteMap = (map: Map<unknown, unknown>, node: Members): void => {
    if (Object.keys(node).length < map.size) throw new PayloadError('cannot encode a Map that has the same key as a number and as a string, such as 1 and "1"');
    const written = Object.keys(node).filter((key) => node[key] !== undefined);
    const keys = [...map.keys()].filter((key) => node[String(key)] !== undefined);
    if (keys.every((key, at) => key === written[at])) return note(MAP);
    note(ORDERED_MAP);
    const places = new Map(written.map((key, at) => [key, at]));
    for (const key of keys) annotations.push(2 * (places.get(String(key)) ?? 0) + Number(typeof key === "number"));
  };
  const visit = (item: unknown, node: unknown): void => {
    count += 1;
    if (item === undefined) return note(UNDEFINED);
    let source: unknown = CONVERTED;
    if (typeof item === "object" && item !== null) {
      const kind = kindOf(item, node);
      if (kind !== CONVERTED) {
        const first = numbers.get(item);
        if (first !== undefined) return void (note(SAME), annotations.push(first));
        if (keepsReferences) numbers.set(item, count);
        source = kind === SET ? [...(item as Set<unknown>)] : kind === MAP ? Object.fromEntries(item as Map<string, unknown>) : item;
        if (kind === MAP) noteMap(item as Map<unknown, unknown>, node as Members);
        else if (kind !== undefined) note(kind);
      }
    }
    if (typeof node !== "object" || node === null || isPlaceholder(node)) return;
    const sourceOf = (key: string | number): unknown => (source === CONVERTED ? CONVERTED : (source as Members)[key]);
    if (Array.isArray(node)) {
      for (let at = 0; at < node.length; at++) visit(sourceOf(at), node[at]);
    } else {
      for (const [key, member] of Object.entries(node)) if (member !== undefined) visit(sourceOf(key), member);
    }
  };
  visit(value, document);
  return annotations;
}

/** Is undefined for an object that needs no annotation of its own. */
function kindOf(item: object, node: unknown): number | typeof CONVERTED | undefined {
  if (Array.isArray(item) || ArrayBuffer.isView(item)) return undefined;
  if (item instanceof Set) return SET;
  if (typeof (item as { toJSON?: unknown }).toJSON !== "function") return item instanceof Map ? MAP : undefined;
  // A program may have replaced the `toJSON` of these classes.
  if (types.isDate(item) && node === (Number.isNaN(item.getTime()) ? null : item.toISOString())) return DATE;
  return item instanceof URL && node === item.href ? LINK : CONVERTED;
}

/** Builds the annotated value from its parsed JSON, which it does not change. */
export function restore(parsed: unknown, annotations: readonly number[]): unknown {
  const objects = new Map<number, [node: unknown, value: unknown]>();
  let read = 0;
  let count = 0;
  let annotated = 0;
  const next = (): number => annotations[read++] ?? 0;
  const build = (node: unknown, kind: number | undefined): unknown => {
    if (kind === UNDEFINED) return undefined;
    if (kind === DATE) return new Date(typeof node === "string" ? node : NaN);
    // The agent may have masked a secret in it.
    if (kind === LINK) return isUrl(node) ? new URL(node) : node;
    if (Array.isArray(node)) return kind === SET ? new Set(node.map(visit)) : node.map(visit);
    if (typeof node !== "object" || node === null || Object.getPrototypeOf(node) !== Object.prototype) return node;
    const order = kind === ORDERED_MAP ? Object.keys(node).map(next) : undefined;
    const entries = Object.entries(node).map(([key, member]): [string, unknown] => [key, visit(member)]);
    if (order === undefined) return kind === MAP ? new Map(entries) : Object.fromEntries(entries);
    return new Map(
      order.map((code): [string | number, unknown] => {
        const [key, member] = entries[Math.floor(code / 2)] ?? mismatch();
        return [code % 2 === 1 ? Number(key) : key, member];
      }),
    );
  };
  const visit = (node: unknown): unknown => {
    const number = (count += 1);
    const isAnnotated = annotated + Math.floor((annotations[read] ?? Infinity) / KINDS) === number;
    if (isAnnotated) annotated = number;
    const kind = isAnnotated ? next() % KINDS : undefined;
    if (kind === SAME) {
      const [first, value] = objects.get(next()) ?? mismatch();
      // Otherwise a few annotations could describe a value that is far larger than its text.
      return isDeepStrictEqual(first, node) ? value : mismatch();
    }
    const value = build(node, kind);
    if (typeof value === "object" || kind === LINK) objects.set(number, [node, value]);
    return value;
  };
  const value = visit(parsed);
  return read === annotations.length ? value : mismatch();
}

function isUrl(node: unknown): node is string {
  try {
    return typeof node === "string" && Boolean(new URL(node));
  } catch {
    return false;
  }
}

function mismatch(): never {
  throw new TypeError("the annotations of its types do not fit the value");
}

/** The form for a parameter of the content type. */
export function toParameter(annotations: readonly number[]): string {
  return annotations.map((number) => number.toString(36)).join(".");
}

export function fromParameter(text: string): number[] {
  return text.split(".").map((digits) => parseInt(digits, 36));
}

/** The digits of the form that follows a document. JSON permits them there, and a line feed ends each number. */
const DIGITS = " \t\r";

/** The form for the end of a document, which has room for any number of annotations. */
export function toWhitespace(annotations: readonly number[]): string {
  return annotations.map((number) => `${number.toString(DIGITS.length).replace(/\d/g, (digit) => DIGITS.charAt(Number(digit)))}\n`).join("");
}

/** Reads the whitespace at the end of a document. */
export function fromWhitespace(text: string): number[] {
  const numbers = text.slice(text.trimEnd().length).split("\n").slice(0, -1);
  return numbers.map((digits) => [...digits].reduce((sum, digit) => sum * DIGITS.length + DIGITS.indexOf(digit), 0));
}

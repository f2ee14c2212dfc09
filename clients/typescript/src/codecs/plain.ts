/** Encodes and decodes the values that other programs read: as JSON, or in an envelope for bytes, arrays and unusual numbers. */

import { deflateRawSync, inflateRawSync } from "node:zlib";

import { summary } from "../describe.js";
import { PayloadError } from "../errors.js";
import type { Parser } from "../parser.js";
import * as annotations from "./annotations.js";
import { asNdArray } from "./arrays.js";
import { JSON_TYPE, NO_VALUE, type Payload, TAG, Writer, documentOf, encoding, read, typeName } from "./envelope.js";
import * as json from "./json.js";

const BYTES = "application/octet-stream";
const BINARY = "application/vnd.rekindle.binary";
/** Follows JSON's content type, and precedes the compressed marks of `json.ts`. Other programs ignore it. */
const MARKS = ";bigints=";
/** Likewise precedes the annotations, or `TRAILING` if they are too long and follow the document. */
const TYPES = ";types=";
const TRAILING = "-";
const CONTENT_TYPE_BYTES = 256;

export interface EncodeOptions {
  /** Is asked if the value has a `bigint` or a large integer. True gives the bytes that release 0.8.0 recorded for it. */
  readonly hasReleasedIntegers?: () => boolean;
  /** False leaves out the annotations of `annotations.ts`. */
  readonly keepsTypes?: boolean;
  /** Also annotates shared objects. Not for a value that a replay compares, because a restored role may share other objects than the first run. */
  readonly keepsReferences?: boolean;
}

/** For a place that keeps only the text of JSON, or whose content type must not vary. */
export const WITHOUT_TYPES: EncodeOptions = { keepsTypes: false };

/** Encodes like `JSON.stringify`, but throws `PayloadError` where that would lose data silently. */
export function encode(value: unknown, { hasReleasedIntegers, keepsTypes = true, keepsReferences = false }: EncodeOptions = {}): Payload {
  if (value === undefined) return NO_VALUE;
  if (value instanceof Uint8Array) return { contentType: BYTES, body: Buffer.from(value) };
  return encoding(() => {
    let hasIntegers = false;
    const [writer, document, mayLoseTypes] = build(value, (integer) => ((hasIntegers = true), integer));
    const keepsNumbers = hasIntegers && hasReleasedIntegers?.() === true;
    const isPlaceholder = (node: object): boolean => writer.tags > 0 && TAG in node;
    const notes = keepsReferences || (keepsTypes && mayLoseTypes) ? annotations.annotate(value, document, isPlaceholder, keepsReferences) : [];
    if (writer.tags === 0 && !keepsNumbers) {
      const payload = asJson(hasIntegers ? json.stringify(document) : { text: JSON.stringify(document), marks: "" }, notes);
      if (payload !== undefined) return payload;
    }
    const tagInteger = (integer: number | bigint, it: Writer): unknown => (keepsNumbers && typeof integer === "number" ? integer : it.number(integer));
    const [tagger, tagged] = hasIntegers ? build(value, tagInteger) : [writer, document];
    // Other programs compare the whole content type of an envelope.
    return tagger.tags === 0 ? (asJson({ text: JSON.stringify(tagged), marks: "" }, notes) as Payload) : tagger.finish(BINARY, tagged, annotations.toWhitespace(notes));
  });
}

/** Is undefined if the content type has no room for the marks. */
function asJson({ text, marks }: { text: string; marks: string }, notes: readonly number[]): Payload | undefined {
  // Release 0.9.0 reads the marks up to the end of the content type.
  const last = marks === "" ? "" : MARKS + deflateRawSync(marks).toString("base64url");
  let contentType = JSON_TYPE + (notes.length === 0 ? "" : TYPES + annotations.toParameter(notes.slice(0, CONTENT_TYPE_BYTES))) + last;
  const trails = notes.length > 0 && contentType.length > CONTENT_TYPE_BYTES;
  if (trails) contentType = JSON_TYPE + TYPES + TRAILING + last;
  if (contentType.length > CONTENT_TYPE_BYTES) return undefined;
  return { contentType, body: Buffer.from(trails ? text + annotations.toWhitespace(notes) : text) };
}

/**
 * Also returns whether the value may have a part whose type JSON loses.
 *
 * @param convert Gets each `bigint`, and each number that would be read as one.
 */
function build(value: unknown, convert: (integer: number | bigint, writer: Writer) => unknown): [Writer, unknown, boolean] {
  const writer = new Writer();
  let usesTag = false;
  let mayLoseTypes = false;
  const walk = (item: unknown): unknown => {
    if (typeof item === "bigint" || (typeof item === "number" && json.looksBig(item))) return convert(item, writer);
    if (typeof item === "number" && !Number.isFinite(item)) return writer.number(item);
    if (typeof item === "function" || typeof item === "symbol") throw unsupported(item);
    if (typeof item !== "object" || item === null) return item;
    mayLoseTypes ||= item instanceof Set || item instanceof Map;
    if (Array.isArray(item)) {
      mayLoseTypes ||= item.includes(undefined);
      return item.map(walk);
    }
    if (item instanceof Uint8Array) return writer.buffer("bytes", item);
    if (item instanceof ArrayBuffer) return writer.buffer("bytes", new Uint8Array(item));
    if (item instanceof Set) return Array.from(item, walk);
    const array = asNdArray(item);
    if (array !== undefined) return writer.array(array);
    const { toJSON } = item as { toJSON?: unknown };
    if (typeof toJSON === "function") {
      mayLoseTypes = true;
      return walk(toJSON.call(item));
    }
    return Object.fromEntries(
      entries(item).map(([key, member]) => {
        usesTag ||= key === TAG;
        return [key, walk(member)];
      }),
    );
  };
  const document = walk(value);
  if (usesTag && writer.tags > 0) throw new PayloadError(`the key "${TAG}" is reserved in values that contain bytes`);
  return [writer, document ?? null, mayLoseTypes];
}

function entries(value: object): [string | number, unknown][] {
  if (value instanceof Map) {
    if ([...value.keys()].every((key) => typeof key === "string" || typeof key === "number")) return [...value];
    throw new PayloadError("cannot encode a Map whose keys are not strings or numbers");
  }
  // Promises, errors, regular expressions and the like keep their content out of sight.
  if (Object.prototype.toString.call(value) !== "[object Object]") throw unsupported(value);
  return Object.entries(value);
}

function unsupported(value: unknown): PayloadError {
  const remedy = value instanceof Promise ? "await it first" : "use JSON values, bytes or typed arrays";
  return new PayloadError(`cannot encode a value of type \`${typeName(value)}\`: ${remedy}`);
}

/** Decodes a payload and applies a parser. A body of an unknown content type is returned as bytes. */
export function decode<T>(payload: Payload, parser?: Parser<T>): T {
  try {
    const [parsed, notes] = parse(payload);
    const restored = notes.length === 0 ? parsed : annotations.restore(parsed, notes);
    if (parser === undefined) return restored as T;
    const apply = (value: unknown): T => ("parse" in parser ? parser.parse(value) : parser(value));
    return notes.length === 0 ? apply(parsed) : applyToBoth(apply, parsed, restored);
  } catch (error) {
    throw new PayloadError(summary(error), { cause: error });
  }
}

/** Decodes a payload as a program in another language sees it. */
export function decodeUntyped(payload: Payload): unknown {
  return parse(payload)[0];
}

/**
 * A parser may expect JSON, as any sender writes it, or the types of a TypeScript sender. Its result for the JSON counts, unless it rejects
 * that, or its result for the restored value differs only in having those types.
 */
function applyToBoth<T>(apply: (value: unknown) => T, parsed: unknown, restored: unknown): T {
  const attempt = (value: unknown): { result: T } | { error: unknown } => {
    try {
      return { result: apply(value) };
    } catch (error) {
      return { error };
    }
  };
  const untyped = attempt(parsed);
  const typed = attempt(restored);
  if ("result" in untyped) return "result" in typed && haveSameJson(typed.result, untyped.result) ? typed.result : untyped.result;
  if ("result" in typed) return typed.result;
  throw untyped.error;
}

function haveSameJson(one: unknown, other: unknown): boolean {
  try {
    return encode(one, WITHOUT_TYPES).body.equals(encode(other, WITHOUT_TYPES).body);
  } catch {
    return false;
  }
}

function parse({ contentType, body }: Payload): [parsed: unknown, annotations: number[]] {
  if (contentType === "") return [undefined, []];
  if (contentType === BINARY) return [read(body, json.parse), annotations.fromWhitespace(documentOf(body))];
  const mediaType = contentType.replace(/;.*/, "").trim().toLowerCase();
  if (mediaType !== JSON_TYPE && !mediaType.endsWith("+json")) return [mediaType.startsWith("text/") ? body.toString() : body, []];
  const [head = "", marks] = contentType.split(MARKS);
  const [, types] = head.split(TYPES);
  const text = body.toString();
  const notes = types === undefined ? [] : types === TRAILING ? annotations.fromWhitespace(text) : annotations.fromParameter(types);
  return [json.parse(text, marks && inflateRawSync(Buffer.from(marks, "base64url")).toString()), notes];
}

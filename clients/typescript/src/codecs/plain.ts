/** Encodes and decodes the values that other programs read: as JSON, or in an envelope for bytes, arrays and unusual numbers. */

import { deflateRawSync, inflateRawSync } from "node:zlib";

import { summary } from "../describe.js";
import { PayloadError } from "../errors.js";
import type { Parser } from "../parser.js";
import { asNdArray } from "./arrays.js";
import { JSON_TYPE, NO_VALUE, type Payload, TAG, Writer, encoding, read, typeName } from "./envelope.js";
import * as json from "./json.js";

const BYTES = "application/octet-stream";
const BINARY = "application/vnd.rekindle.binary";
/** Follows JSON's content type, and precedes the compressed marks of `json.ts`. Other programs ignore it. */
const MARKS = ";bigints=";
const CONTENT_TYPE_BYTES = 256;

/**
 * Encodes like `JSON.stringify`, but throws `PayloadError` where that would lose data silently.
 *
 * @param isReleased Is asked if the value has a `bigint` or a large integer. True gives the bytes that release 0.8.0 recorded for it.
 */
export function encode(value: unknown, isReleased = (): boolean => false): Payload {
  if (value === undefined) return NO_VALUE;
  if (value instanceof Uint8Array) return { contentType: BYTES, body: Buffer.from(value) };
  return encoding(() => {
    let hasIntegers = false;
    const [writer, document] = build(value, (integer) => ((hasIntegers = true), integer));
    if (!hasIntegers) return writer.finish(BINARY, document);
    const keepsNumbers = isReleased();
    if (writer.tags === 0 && !keepsNumbers) {
      const { text, marks } = json.stringify(document);
      const contentType = marks === "" ? JSON_TYPE : JSON_TYPE + MARKS + deflateRawSync(marks).toString("base64url");
      if (contentType.length <= CONTENT_TYPE_BYTES) return { contentType, body: Buffer.from(text) };
    }
    const [tagger, tagged] = build(value, (integer, it) => (keepsNumbers && typeof integer === "number" ? integer : it.number(integer)));
    return tagger.finish(BINARY, tagged);
  });
}

/** @param convert Gets each `bigint`, and each number that would be read as one. */
function build(value: unknown, convert: (integer: number | bigint, writer: Writer) => unknown): [Writer, unknown] {
  const writer = new Writer();
  let usesTag = false;
  const walk = (item: unknown): unknown => {
    if (typeof item === "bigint" || (typeof item === "number" && json.looksBig(item))) return convert(item, writer);
    if (typeof item === "number" && !Number.isFinite(item)) return writer.number(item);
    if (typeof item === "function" || typeof item === "symbol") throw unsupported(item);
    if (typeof item !== "object" || item === null) return item;
    if (Array.isArray(item)) return item.map(walk);
    if (item instanceof Uint8Array) return writer.buffer("bytes", item);
    if (item instanceof ArrayBuffer) return writer.buffer("bytes", new Uint8Array(item));
    if (item instanceof Set) return Array.from(item, walk);
    const array = asNdArray(item);
    if (array !== undefined) return writer.array(array);
    const { toJSON } = item as { toJSON?: unknown };
    if (typeof toJSON === "function") return walk(toJSON.call(item));
    return Object.fromEntries(
      entries(item).map(([key, member]) => {
        usesTag ||= key === TAG;
        return [key, walk(member)];
      }),
    );
  };
  const document = walk(value);
  if (usesTag && writer.tags > 0) throw new PayloadError(`the key "${TAG}" is reserved in values that contain bytes`);
  return [writer, document ?? null];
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
    const value = parse(payload);
    if (parser === undefined) return value as T;
    return "parse" in parser ? parser.parse(value) : parser(value);
  } catch (error) {
    throw new PayloadError(summary(error), { cause: error });
  }
}

function parse({ contentType, body }: Payload): unknown {
  if (contentType === "") return undefined;
  if (contentType === BINARY) return read(body, json.parse);
  const mediaType = contentType.replace(/;.*/, "").trim().toLowerCase();
  if (mediaType !== JSON_TYPE && !mediaType.endsWith("+json")) return mediaType.startsWith("text/") ? body.toString() : body;
  const [, marks] = contentType.split(MARKS);
  return json.parse(body.toString(), marks && inflateRawSync(Buffer.from(marks, "base64url")).toString());
}

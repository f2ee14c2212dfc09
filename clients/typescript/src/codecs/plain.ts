/** The encoding of values that other programs read: JSON, or an envelope for bytes, arrays and unusual numbers. */

import { summary } from "../describe.js";
import { PayloadError } from "../errors.js";
import type { Parser } from "../parser.js";
import { asNdArray } from "./arrays.js";
import { JSON_TYPE, NO_VALUE, type Payload, TAG, Writer, encoding, read, typeName } from "./envelope.js";

const BYTES = "application/octet-stream";
const BINARY = "application/vnd.rekindle.binary";

/** Encodes like `JSON.stringify`, but throws `PayloadError` where that would lose data silently. */
export function encode(value: unknown): Payload {
  if (value === undefined) return NO_VALUE;
  if (value instanceof Uint8Array) return { contentType: BYTES, body: Buffer.from(value) };
  return encoding(() => {
    const writer = new Writer();
    let usesTag = false;
    const walk = (item: unknown): unknown => {
      if (typeof item === "bigint" || (typeof item === "number" && !Number.isFinite(item))) return writer.number(item);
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
    return writer.finish(BINARY, document ?? null);
  });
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
  if (contentType === BINARY) return read(body);
  const mediaType = contentType.replace(/;.*/, "").trim().toLowerCase();
  if (mediaType === JSON_TYPE || mediaType.endsWith("+json")) return JSON.parse(body.toString());
  return mediaType.startsWith("text/") ? body.toString() : body;
}

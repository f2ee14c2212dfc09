/** Encodes and decodes step results and checkpoints: a value comes back equal and of the same type, or is refused. */

import { PayloadError } from "../errors.js";
import { asNdArray } from "./arrays.js";
import { type Kinds, NO_VALUE, type Payload, TAG, Writer, encoding, read, typeName } from "./envelope.js";

const EXACT = "application/vnd.rekindle.exact+javascript";

const KINDS: Kinds = {
  undefined: () => undefined,
  date: (ms: number) => new Date(ms),
  url: (text: string) => new URL(text),
  map: (entries: [unknown, unknown][]) => new Map(entries),
  set: (items: unknown[]) => new Set(items),
  uint8: (bytes: Buffer) => new Uint8Array(bytes),
  object: (entries: [string, unknown][]) => Object.fromEntries(entries),
  dictionary: (entries: [string, unknown][]) => Object.setPrototypeOf(Object.fromEntries(entries), null) as unknown,
};

export function encode(value: unknown): Payload {
  if (value === undefined) return NO_VALUE;
  const writer = new Writer();
  return encoding(() => writer.finish(EXACT, walk(value, writer)));
}

export function decode({ contentType, body }: Payload): unknown {
  if (contentType === "") return undefined;
  // The copy keeps the record intact if the role changes the bytes that it gets.
  return contentType === EXACT ? read(Buffer.from(body), JSON.parse, KINDS) : JSON.parse(body.toString());
}

function walk(value: unknown, writer: Writer): unknown {
  if (value === null || typeof value === "string" || typeof value === "boolean") return value;
  if (value === undefined) return writer.tag("undefined");
  if (typeof value === "bigint") return writer.number(value);
  if (typeof value === "number") return Number.isFinite(value) && !Object.is(value, -0) ? value : writer.number(value);
  const each = (items: Iterable<unknown>): unknown[] => Array.from(items, (item) => walk(item, writer));
  if (typeof value === "object") {
    switch (Object.getPrototypeOf(value)) {
      case Object.prototype:
        if (TAG in value) return writer.tag("object", each(Object.entries(value)));
        return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, walk(item, writer)]));
      case null:
        return writer.tag("dictionary", each(Object.entries(value)));
      case Array.prototype:
        return each(value as unknown[]);
      case Map.prototype:
        return writer.tag("map", each(value as Map<unknown, unknown>));
      case Set.prototype:
        return writer.tag("set", each(value as Set<unknown>));
      case Date.prototype:
        return writer.tag("date", walk((value as Date).getTime(), writer));
      case URL.prototype:
        return writer.tag("url", (value as URL).href);
      case Buffer.prototype:
        return writer.buffer("bytes", value as Buffer);
      case Uint8Array.prototype:
        return writer.tag("uint8", writer.buffer("bytes", value as Uint8Array));
    }
    const array = asNdArray(value);
    if (array !== undefined) return writer.array(array);
  }
  throw new PayloadError(
    `a value of type \`${typeName(value)}\` would not come back the same: ` +
      "use primitives, plain objects, arrays, Map, Set, Date, URL, bytes or typed arrays",
  );
}

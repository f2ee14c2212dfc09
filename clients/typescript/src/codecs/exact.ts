/** Encodes and decodes step results and checkpoints: a value comes back equal and of the same type, or is refused. */

import { PayloadError } from "../errors.js";
import { numericSecrets } from "../masking.js";
import { asNdArray } from "./arrays.js";
import { type Kinds, NO_VALUE, type Payload, TAG, Writer, encoding, read, typeName } from "./envelope.js";

const EXACT = "application/vnd.rekindle.exact+javascript";

/** Returns what the document has for an object. */
type Visitor = (object: object, writer: Writer, visit: Visitor) => unknown;

const KINDS: Kinds = {
  undefined: () => undefined,
  date: (ms: number) => new Date(ms),
  digits: (text: string) => Number(text.replaceAll(" ", "")),
  url: (text: string) => new URL(text),
  map: (entries: [unknown, unknown][]) => new Map(entries),
  set: (items: unknown[]) => new Set(items),
  uint8: (bytes: Buffer) => new Uint8Array(bytes),
  object: (entries: [string, unknown][]) => Object.fromEntries(entries),
  dictionary: (entries: [string, unknown][]) => Object.setPrototypeOf(Object.fromEntries(entries), null) as unknown,
};

/** Writes an object once for each reference to it, so equal values have the same bytes. Recorded digests depend on these bytes. */
export function encode(value: unknown): Payload {
  if (value === undefined) return NO_VALUE;
  const writer = new Writer();
  return encoding(() => writer.finish(EXACT, walk(value, writer, convert)));
}

/** Like `encode`, but an object that the value holds in several places comes back as one object. */
export function encodeShared(value: unknown): Payload {
  if (value === undefined) return NO_VALUE;
  const seen = new Set<object>();
  const shared = new Set<object>();
  return encoding(() => {
    const find: Visitor = (object, writer) => (seen.size < seen.add(object).size ? convert(object, writer, find) : void shared.add(object));
    const first = new Writer();
    const document = walk(value, first, find);
    if (shared.size === 0) return finishUnmasked(first, document);
    // An object gets its number after its contents, so one that contains itself recurses until it is refused.
    const numbers = new Map<object, number>();
    const link: Visitor = (object, writer) => {
      if (numbers.has(object)) return writer.tag("same", numbers.get(object));
      const node = convert(object, writer, link);
      if (!shared.has(object)) return node;
      numbers.set(object, numbers.size);
      return writer.tag("shared", node);
    };
    const second = new Writer();
    return finishUnmasked(second, walk(value, second, link));
  });
}

/** Spells out the numbers of an envelope that contain a declared secret, because the agent's mask would make the document unparsable. */
function finishUnmasked(writer: Writer, document: unknown): Payload {
  const secrets = writer.tags === 0 ? [] : numericSecrets();
  const spell = (node: unknown): unknown => {
    if (typeof node === "number") return secrets.some((it) => String(node).includes(it)) ? writer.tag("digits", String(node).split("").join(" ")) : node;
    if (typeof node !== "object" || node === null) return node;
    return Array.isArray(node) ? node.map(spell) : Object.fromEntries(Object.entries(node).map(([key, item]) => [key, spell(item)]));
  };
  return writer.finish(EXACT, secrets.length === 0 ? document : spell(document));
}

export function decode({ contentType, body }: Payload): unknown {
  if (contentType === "") return undefined;
  if (contentType !== EXACT) return JSON.parse(body.toString());
  const objects: unknown[] = [];
  const references: Kinds = { shared: (object: unknown) => (objects.push(object), object), same: (number: number) => objects[number] };
  // The copy keeps the record intact if the role changes the bytes that it gets.
  return read(Buffer.from(body), JSON.parse, { ...KINDS, ...references });
}

function walk(value: unknown, writer: Writer, visit: Visitor): unknown {
  if (value === null || typeof value === "string" || typeof value === "boolean") return value;
  if (value === undefined) return writer.tag("undefined");
  if (typeof value === "bigint") return writer.number(value);
  if (typeof value === "number") return Number.isFinite(value) && !Object.is(value, -0) ? value : writer.number(value);
  if (typeof value === "object") return visit(value, writer, visit);
  throw unsupported(value);
}

function convert(value: object, writer: Writer, visit: Visitor): unknown {
  const each = (items: Iterable<unknown>): unknown[] => Array.from(items, (item) => walk(item, writer, visit));
  switch (Object.getPrototypeOf(value)) {
    case Object.prototype:
      if (TAG in value) return writer.tag("object", each(Object.entries(value)));
      return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, walk(item, writer, visit)]));
    case null:
      return writer.tag("dictionary", each(Object.entries(value)));
    case Array.prototype:
      return each(value as unknown[]);
    case Map.prototype:
      return writer.tag("map", each(value as Map<unknown, unknown>));
    case Set.prototype:
      return writer.tag("set", each(value as Set<unknown>));
    case Date.prototype:
      return writer.tag("date", walk((value as Date).getTime(), writer, visit));
    case URL.prototype:
      return writer.tag("url", (value as URL).href);
    case Buffer.prototype:
      return writer.buffer("bytes", value as Buffer);
    case Uint8Array.prototype:
      return writer.tag("uint8", writer.buffer("bytes", value as Uint8Array));
  }
  const array = asNdArray(value);
  if (array === undefined) throw unsupported(value);
  return writer.array(array);
}

function unsupported(value: unknown): PayloadError {
  return new PayloadError(
    `a value of type \`${typeName(value)}\` would not come back the same: ` +
      "use primitives, plain objects, arrays, Map, Set, Date, URL, bytes or typed arrays",
  );
}

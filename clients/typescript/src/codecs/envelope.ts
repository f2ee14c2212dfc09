/**
 * Writes and reads an *envelope*: a JSON document followed by raw buffers, for values that JSON cannot hold. All SDKs share the format.
 *
 * Layout: the document's length (4 bytes, big-endian), the document, and the buffers, each aligned to 16 bytes. In the
 * document, an object `{"$rk": [kind, ...]}` stands for a value of that kind.
 */

import { PayloadError, PayloadTooLarge } from "../errors.js";
import { type NdArray, fromBytes } from "./arrays.js";

/** A content type and a body that shares no memory with the encoded value. */
export interface Payload {
  readonly contentType: string;
  readonly body: Buffer;
}

export const NO_VALUE: Payload = { contentType: "", body: Buffer.alloc(0) };
export const JSON_TYPE = "application/json";
export const TAG = "$rk";
export const STREAM_BYTES = 4 << 20;

/** For every value that is not streamed. */
const VALUE_BYTES = 256 << 20;
const ALIGNMENT = 16;
const FLOATS = new Map([
  ["inf", Infinity],
  ["-inf", -Infinity],
  ["nan", NaN],
  ["-0.0", -0],
]);

/** Builds a value from the fields of a placeholder. */
export type Kinds = Readonly<Record<string, (...fields: never[]) => unknown>>;

/** Collects the buffers of one envelope. */
export class Writer {
  tags = 0;
  readonly #parts: Uint8Array[] = [];
  #length = 0;

  /** Returns the placeholder for a value. */
  tag(kind: string, ...fields: unknown[]): object {
    this.tags += 1;
    return { [TAG]: [kind, ...fields] };
  }

  buffer(kind: string, view: ArrayBufferView, ...fields: unknown[]): object {
    const offset = aligned(this.#length);
    this.#parts.push(
      Buffer.alloc(offset - this.#length),
      new Uint8Array(view.buffer, view.byteOffset, view.byteLength),
    );
    this.#length = offset + view.byteLength;
    return this.tag(kind, offset, view.byteLength, ...fields);
  }

  array({ dtype, shape, data }: NdArray): object {
    // The description is a Python literal: a string, or a list of fields.
    return this.buffer("ndarray", data, dtype.startsWith("[") ? dtype : `'${dtype}'`, shape);
  }

  /** The placeholder of a number that JSON cannot hold. */
  number(value: number | bigint): object {
    if (typeof value === "bigint") return this.tag("int", value.toString(16));
    return this.tag("float", [...FLOATS].find(([, special]) => Object.is(special, value))?.[0] ?? String(value));
  }

  /** Returns the envelope, or plain JSON if the document has no placeholders. `whitespace` follows the document. */
  finish(contentType: string, document: unknown, whitespace = ""): Payload {
    const json = Buffer.from(JSON.stringify(document) + whitespace);
    if (this.tags === 0) return { contentType: JSON_TYPE, body: json };
    const head = Buffer.alloc(aligned(4 + json.length));
    head.writeUInt32BE(json.length);
    json.copy(head, 4);
    return { contentType, body: Buffer.concat([head, ...this.#parts]) };
  }
}

/** Parses an envelope. `kinds` builds the values other than buffers and numbers. */
export function read(body: Buffer, parse: (text: string) => unknown, kinds: Kinds = {}): unknown {
  const buffers = body.subarray(aligned(4 + body.readUInt32BE(0)));
  const slice = (offset: number, length: number): Buffer => {
    if (offset + length > buffers.length) throw new RangeError("a buffer is truncated");
    return buffers.subarray(offset, offset + length);
  };
  const builders: Kinds = {
    int: (text: string) => (text.startsWith("-") ? -1n : 1n) * BigInt(text.replace(/^-?(0x)?/, "0x")),
    float: (text: string) => FLOATS.get(text) ?? Number(text),
    bytes: slice,
    ndarray: (offset: number, length: number, dtype: string, shape: number[]) =>
      fromBytes(slice(offset, length), dtype.replace(/^'(.*)'$/, "$1"), shape),
    ...kinds,
  };
  // A reviver of `JSON.parse` cannot yield `undefined`.
  const build = (node: unknown): unknown => {
    if (typeof node !== "object" || node === null) return node;
    if (Array.isArray(node)) return node.map(build);
    if (!(TAG in node)) return Object.fromEntries(Object.entries(node).map(([key, item]) => [key, build(item)]));
    const [kind, ...fields] = (node as { [TAG]: [string, ...unknown[]] })[TAG];
    const builder = Object.hasOwn(builders, kind) ? builders[kind] : undefined;
    if (builder === undefined) throw new TypeError(`unknown kind of value: ${kind}`);
    return builder(...(fields.map(build) as never[]));
  };
  return build(parse(documentOf(body)));
}

/** The text of an envelope's document. */
export function documentOf(body: Buffer): string {
  return body.toString("utf8", 4, 4 + body.readUInt32BE(0));
}

/** Runs an encoder, and turns its failures into `PayloadError`. */
export function encoding(encode: () => Payload): Payload {
  try {
    return encode();
  } catch (error) {
    if (error instanceof PayloadError) throw error;
    const tooDeep = error instanceof RangeError && error.message.includes("call stack");
    const problem = tooDeep ? " that contains itself or is nested too deeply" : `: ${String(error)}`;
    throw new PayloadError(`cannot encode a value${problem}`);
  }
}

/** Returns `payload`, or throws `PayloadTooLarge`. */
export function checkSize(payload: Payload, what: string, limitBytes = VALUE_BYTES): Payload {
  if (payload.body.length > limitBytes) {
    throw new PayloadTooLarge(
      `${what} has ${payload.body.length} bytes, but the limit is ${limitBytes >> 20} MiB (${limitBytes} bytes); ` +
        "store the data elsewhere and pass a reference",
    );
  }
  return payload;
}

/** The name of a value's class or primitive type, for messages. */
export function typeName(value: unknown): string {
  return typeof value === "object" && value !== null ? (value.constructor?.name ?? "Object") : typeof value;
}

function aligned(length: number): number {
  return Math.ceil(length / ALIGNMENT) * ALIGNMENT;
}

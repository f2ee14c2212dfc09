/** Encodes requests and decodes replies by the tables that are generated from `apps.proto`. */

import { MESSAGES, METHODS } from "./apps_pb.js";
import { type Fields, type Reply, encodeMessage } from "./protobuf.js";

type Messages = typeof MESSAGES;
type Scalars = { bool: boolean; bytes: Buffer; int32: number; string: string; uint32: number; uint64: bigint };
type Value<Type> = Type extends keyof Messages ? Decoded<Type> : Scalars[Type & keyof Scalars];
type Shapes<T> = { optional: T | undefined; repeated: T[]; map: Record<string, T> };
type Shaped<T, Shape> = Shape extends keyof Shapes<T> ? Shapes<T>[Shape] : T;
type FieldValue<Entry> = Entry extends Field ? Shaped<Value<Entry[1]>, Entry[2]> : never;

/** A received message. */
export type Decoded<Name extends keyof Messages> = { [Key in keyof Messages[Name]]: FieldValue<Messages[Name][Key]> };

/** A message to send. Any field may be absent, and a 64-bit integer may be a number. */
export type Init<T> = T extends bigint
  ? bigint | number
  : T extends Buffer
    ? Uint8Array
    : T extends object
      ? { readonly [Key in keyof T]?: Init<T[Key]> | undefined }
      : T;

export type Method = keyof typeof METHODS;
export type RequestOf<M extends Method> = Init<Decoded<(typeof METHODS)[M][0]>>;
export type ReplyOf<M extends Method> = Decoded<(typeof METHODS)[M][1]>;

type Field = readonly [number: number, type: string, shape?: "optional" | "repeated" | "map"];

const TABLES: Readonly<Record<string, Readonly<Record<string, Field>>>> = MESSAGES;

const SCALARS: Readonly<Record<string, (message: Reply, field: number) => unknown>> = {
  bool: (message, field) => message.bigint(field) !== 0n,
  bytes: (message, field) => message.bytes(field),
  int32: (message, field) => Number(BigInt.asIntN(32, message.bigint(field))),
  string: (message, field) => message.string(field),
  uint32: (message, field) => message.number(field),
  uint64: (message, field) => message.bigint(field),
};

export function encodeRequest<M extends Method>(method: M, request: RequestOf<M>): Buffer {
  return encodeMessage(toWire(METHODS[method][0], request) as Fields);
}

export function decodeReply<M extends Method>(method: M, reply: Reply): ReplyOf<M> {
  return fromWire(METHODS[method][1], reply) as ReplyOf<M>;
}

function toWire(type: string, value: unknown): unknown {
  const table = TABLES[type];
  if (table === undefined) return value;
  const fields = Object.entries(table).map(([name, [number, inner, shape]]) => {
    const own = (value as Record<string, unknown>)[name] ?? undefined;
    if (own === undefined) return [number, undefined];
    if (shape === "repeated") return [number, (own as unknown[]).map((item) => toWire(inner, item))];
    if (shape !== "map") return [number, toWire(inner, own)];
    return [number, Object.entries(own as object).map(([key, item]) => ({ 1: key, 2: toWire(inner, item) }))];
  });
  return Object.fromEntries(fields);
}

function fromWire(type: string, message: Reply): unknown {
  const fields = Object.entries(TABLES[type] ?? {}).map(([name, field]) => [name, readField(message, field)]);
  return Object.fromEntries(fields);
}

function readField(message: Reply, [number, type, shape]: Field): unknown {
  if (shape === "optional" && !message.has(number)) return undefined;
  if (shape === "map") {
    return Object.fromEntries(message.messages(number).map((entry) => [entry.string(1), readField(entry, [2, type])]));
  }
  if (shape !== "repeated") return SCALARS[type]?.(message, number) ?? fromWire(type, message.message(number));
  if (type === "string") return message.buffers(number).map(String);
  if (type in SCALARS) throw new TypeError(`cannot decode a repeated field of type ${type}`);
  return message.messages(number).map((item) => fromWire(type, item));
}

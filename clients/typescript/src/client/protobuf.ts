/** Encodes and decodes the part of the protobuf wire format that `apps.proto` uses: unsigned integers and length-delimited fields. */

type Value = number | bigint | boolean | string | Uint8Array | Fields | undefined;

/** A message by field number. An array is a repeated field, and `undefined` an absent one. */
export interface Fields {
  readonly [field: number]: Value | readonly Value[];
}

const [VARINT, FIXED64, DELIMITED, FIXED32] = [0, 1, 2, 5];

export function encodeMessage(fields: Fields): Buffer {
  const parts: Uint8Array[] = [];
  for (const [field, values] of Object.entries(fields)) {
    for (const value of (Array.isArray(values) ? values : [values]) as Value[]) {
      if (value === undefined) continue;
      if (typeof value !== "string" && typeof value !== "object") {
        parts.push(varint(Number(field) * 8 + VARINT), varint(value));
        continue;
      }
      const bytes =
        typeof value === "string" ? Buffer.from(value) : value instanceof Uint8Array ? value : encodeMessage(value);
      parts.push(varint(Number(field) * 8 + DELIMITED), varint(bytes.length), bytes);
    }
  }
  return Buffer.concat(parts);
}

function varint(value: number | bigint | boolean): Buffer {
  const bytes: number[] = [];
  let rest = BigInt.asUintN(64, BigInt(value));
  for (; rest >= 0x80n; rest >>= 7n) bytes.push(Number(rest & 0x7fn) | 0x80);
  return Buffer.from([...bytes, Number(rest)]);
}

/** A decoded message. An absent field has its default value. */
export class Reply {
  readonly #fields = new Map<number, (bigint | Buffer)[]>();

  constructor(data: Buffer) {
    let offset = 0;
    const readVarint = (): bigint => {
      let value = 0n;
      for (let shift = 0n; ; shift += 7n) {
        const byte = data.readUInt8(offset++);
        value |= BigInt(byte & 0x7f) << shift;
        if (byte < 0x80) return value;
      }
    };
    const readBytes = (length: number): Buffer => {
      if (offset + length > data.length) throw new RangeError("a protobuf field is truncated");
      return data.subarray(offset, (offset += length));
    };
    while (offset < data.length) {
      const tag = Number(readVarint());
      const type = tag & 7;
      const value =
        type === VARINT ? readVarint() : readBytes(type === FIXED64 ? 8 : type === FIXED32 ? 4 : Number(readVarint()));
      const values = this.#fields.get(tag >> 3) ?? [];
      values.push(value);
      this.#fields.set(tag >> 3, values);
    }
  }

  has(field: number): boolean {
    return this.#fields.has(field);
  }

  bigint(field: number): bigint {
    const value = this.#fields.get(field)?.at(-1);
    return typeof value === "bigint" ? value : 0n;
  }

  number(field: number): number {
    return Number(this.bigint(field));
  }

  bytes(field: number): Buffer {
    return this.buffers(field).at(-1) ?? Buffer.alloc(0);
  }

  string(field: number): string {
    return this.bytes(field).toString();
  }

  message(field: number): Reply {
    return new Reply(this.bytes(field));
  }

  messages(field: number): Reply[] {
    return this.buffers(field).map((bytes) => new Reply(bytes));
  }

  /** A `map<string, string>`. */
  map(field: number): Record<string, string> {
    return Object.fromEntries(this.messages(field).map((entry) => [entry.string(1), entry.string(2)]));
  }

  buffers(field: number): Buffer[] {
    return (this.#fields.get(field) ?? []).filter((value): value is Buffer => typeof value !== "bigint");
  }
}

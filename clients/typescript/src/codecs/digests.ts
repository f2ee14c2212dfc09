/**
 * Hashes a value field by field, so that a replay can tell which argument or field differs from the record. The order of keys and of a set,
 * and the names of classes, make no difference.
 */

import { createHash } from "node:crypto";
import { types } from "node:util";

import { shortDigest } from "../source/text.js";
import * as exact from "./exact.js";
import { standIns } from "./fingerprint.js";

const MAX_DEPTH = 200;
const MAX_PATH_CHARACTERS = 80;
const BUFFER_CHARACTERS = 64 << 10;
/** Other keys are data rather than the names of fields. */
const FIELD_NAME = /^[A-Za-z_$][\w$]*$/;
/** The address of the HTTP API may change while a session runs. */
const CALLBACK_ORIGIN = /https?:\/\/[^\s"'?]{1,256}?(?=\/api\/v1\/callbacks\/)/g;

export interface DigestOptions {
  /** Further fields count as part of their parent. */
  readonly maxFields: number;
  /** The value is known to be data, so its class instances are no clients or connections. */
  readonly isData?: boolean;
  /** Objects that belong to the process. */
  readonly resources?: ReadonlySet<unknown>;
  /** Whether a field needs its own digest even beyond `maxFields`. */
  isSeparate?(path: string): boolean;
  isDefault?(key: string, value: unknown): boolean;
}

/** The values at one path. The items of an array share their paths. */
export class Field {
  /** All its values are defaults. */
  isOptional = true;
  objects = 0;
  /** The paths of its keys, for those that have digests of their own. */
  readonly paths = new Map<string, string>();
  #text = "";

  get digest(): number {
    return shortDigest(this.#text);
  }

  write(text: string): void {
    this.#text += text;
    if (this.#text.length > BUFFER_CHARACTERS) this.#text = createHash("sha256").update(this.#text).digest("hex");
  }
}

export class Digests {
  /** By paths such as `.items.price`. That of the value itself is empty. */
  readonly fields = new Map<string, Field>();
  /** A part of the value cannot be compared. */
  isOpaque = false;
  readonly #ancestors: object[] = [];

  constructor(
    value: unknown,
    private readonly options: DigestOptions,
  ) {
    this.#add(value, this.#field(""), "", false);
  }

  #field(path: string): Field {
    let field = this.fields.get(path);
    if (field === undefined) this.fields.set(path, (field = new Field()));
    return field;
  }

  /** @param path Undefined if the parts of the value get no digests of their own. */
  #add(value: unknown, field: Field, path: string | undefined, isDefault: boolean): void {
    field.isOptional &&= isDefault;
    if (typeof value === "string") {
      const text = value.includes("/callbacks/") ? value.replace(CALLBACK_ORIGIN, "") : value;
      return field.write(`${text.length}"${text}`);
    }
    if (typeof value === "function" || typeof value === "symbol") return this.#omit(field);
    if (typeof value !== "object" || value === null) return field.write(`${String(value)},`);
    if (standIns.has(value) || this.options.resources?.has(value)) return field.write(`<${standIns.get(value) ?? ""}>`);
    if (this.#ancestors.includes(value) || this.#ancestors.length >= MAX_DEPTH) return this.#omit(field);
    this.#ancestors.push(value);
    try {
      this.#addObject(value, field, path, isDefault);
    } catch {
      this.#omit(field);
    }
    this.#ancestors.pop();
  }

  #addObject(value: object, field: Field, path: string | undefined, isDefault: boolean): void {
    if (!this.options.isData && types.isProxy(value)) return this.#omit(field);
    const { toJSON } = value as { toJSON?: unknown };
    if (Array.isArray(value)) {
      field.write(`${value.length}[`);
      for (const item of value) this.#add(item, field, path, isDefault);
    } else if (toJSON === undefined && Object.getPrototypeOf(value) === Object.prototype) {
      this.#addFields(value, field, path, isDefault);
    } else if (types.isMap(value) || types.isSet(value)) {
      field.write(`(${Array.from(value as Iterable<unknown>, (item) => this.#whole(item)).sort().join()})`);
    } else if (ArrayBuffer.isView(value)) {
      field.write(`<${shortDigest(Buffer.from(value.buffer, value.byteOffset, value.byteLength))}>`);
    } else if (typeof toJSON === "function") {
      this.#add(toJSON.call(value), field, path, isDefault);
    } else if (this.options.isData || isRecord(value)) {
      this.#addFields(value, field, path, isDefault);
    } else {
      field.write(`<${shortDigest(exact.encode(value).body)}>`);
    }
  }

  #addFields(value: object, parent: Field, path: string | undefined, isDefault: boolean): void {
    const number = (parent.objects += 1);
    parent.write("{");
    for (const key of Object.keys(value).sort()) {
      const item = (value as Record<string, unknown>)[key];
      const inner = path === undefined ? undefined : (parent.paths.get(key) ?? this.#pathOf(path, key));
      if (inner !== undefined) {
        parent.paths.set(key, inner);
        const field = this.#field(inner);
        if (item === undefined) continue;
        field.write(`${number}:`);
        this.#add(item, field, inner, isDefault || this.options.isDefault?.(key, item) === true);
      } else if (item !== undefined) {
        parent.write(`${key.length}.${key}`);
        this.#add(item, parent, undefined, isDefault);
      }
    }
    parent.write("}");
  }

  #pathOf(parent: string, key: string): string | undefined {
    const path = `${parent}.${key}`;
    if (this.fields.has(path)) return path;
    if (Buffer.byteLength(path) > MAX_PATH_CHARACTERS) return undefined;
    const fits = this.fields.size <= this.options.maxFields && FIELD_NAME.test(key);
    return fits || this.options.isSeparate?.(path) ? path : undefined;
  }

  #whole(value: unknown): number {
    const field = new Field();
    this.#add(value, field, undefined, false);
    return field.digest;
  }

  #omit(field: Field): void {
    this.isOpaque = true;
    field.write("?");
  }
}

/** One digest for all of a value that is data. */
export function digestOf(value: unknown): number {
  return new Digests(value, { maxFields: 0, isData: true }).fields.get("")?.digest ?? 0;
}

/** A plain object, or an instance of a class without methods. An object with methods may hide or change its state. */
export function isRecord(value: unknown): value is Record<string, unknown> {
  if (typeof value !== "object" || value === null) return false;
  let prototype = Object.getPrototypeOf(value) as object | null;
  while (prototype !== null && Object.getPrototypeOf(prototype) !== null) {
    if (Reflect.ownKeys(prototype).length > 1) return false;
    prototype = Object.getPrototypeOf(prototype) as object | null;
  }
  return true;
}

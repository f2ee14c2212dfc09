/** Applies parsers to recorded data, and stops a replay whose parser rejects or loses what an earlier one accepted. */

import { Digests, digestOf } from "../../codecs/digests.js";
import type { Payload } from "../../codecs/envelope.js";
import * as plain from "../../codecs/plain.js";
import { PayloadError } from "../../errors.js";
import type { Parser } from "../../parser.js";
import { shortDigest } from "../../source/text.js";
import type { Link } from "../transport/link.js";
import type { Backlog } from "./backlog.js";
import type { Memos } from "./memos.js";

/** So many fit into a memo. */
const MAX_FIELDS = 180;
const MAX_DEFAULTS = 256;
/** Each costs two more calls of the parser. */
const MAX_PROBED_FIELDS = 16;
const MAX_DEPTH = 8;
const REJECTED = "rejected";
const FIRST_CODE = "decoded/code";

/** The digest of each field's values, by its path. */
type Fields = Map<string, string>;

interface Datum<T> {
  readonly key: string;
  /** Names it in a message. */
  readonly what: string;
  readonly payload: Payload;
  readonly parser: Parser<T>;
  readonly isSignal?: boolean;
}

export class Decodings {
  /** The digests of the values that parsers have supplied for missing fields, by key. */
  readonly #defaults = new Map<string, Set<number>>();
  readonly #labels = new Set<string>();

  constructor(
    private readonly memos: Memos,
    private readonly backlog: Backlog,
    private readonly link: Link,
    /** Identifies the app's code. */
    private readonly code: string,
    private readonly isFirstRun: boolean,
  ) {}

  /** Whether the role has begun with other code, as far as `noteCode` has recorded that. */
  get isEdited(): boolean {
    return (this.memos.get(FIRST_CODE) ?? this.code) !== this.code;
  }

  /** Precedes a call whose meaning an edit could change unnoticed, such as a wait while a signal is on its way. */
  noteCode(): void {
    if (this.isFirstRun) this.memos.putLasting(FIRST_CODE, this.code);
  }

  isDefault(key: string, value: unknown): boolean {
    return this.#defaults.get(key)?.has(digestOf(value)) === true;
  }

  /** @param hasRun The journal shows that the role has got past its input. */
  input<T>(what: string, payload: Payload, parser: Parser<T> | undefined, hasRun: boolean): T {
    if (parser === undefined) return plain.decode(payload, parser);
    const key = `decoded/input/${shortDigest(payload.body)}`;
    const value = this.#decode({ key, what, payload, parser }, this.memos.get(key) ?? (hasRun ? "" : undefined));
    this.memos.putLasting(key, summarise(value));
    return value;
  }

  /**
   * Decodes a signal or the result of a child. A replay also repeats a rejection.
   *
   * @param unheard The number of the signal, if its sender would not learn of a rejection.
   */
  answer<T>(id: string, what: string, payload: Payload, parser: Parser<T> | undefined, isSignal = false, unheard?: number): T {
    const key = `decoded/${shortDigest(`${id} ${shortDigest(payload.body)}`)}`;
    const first = this.backlog.isReplayed ? this.memos.get(key) : undefined;
    if (first === REJECTED) {
      plain.decode(payload, parser);
      throw new PayloadError("an earlier version of the code has rejected it");
    }
    try {
      const value = parser === undefined ? plain.decode<T>(payload) : this.#decode({ key, what, payload, parser, isSignal }, first);
      this.memos.put(key, parser === undefined ? "" : summarise(value));
      return value;
    } catch (error) {
      if (!(error instanceof PayloadError)) throw error;
      if (unheard !== undefined) this.memos.holdSignal(unheard, `${what} has the wrong type: ${error.message}`);
      this.memos.put(key, REJECTED);
      throw error;
    }
  }

  /** Messages are not stored one by one, so only the first of each label gets a memo. */
  message<T>(label: string, payload: Payload, parser: Parser<T> | undefined): T {
    if (parser !== undefined && !this.#labels.has(label)) {
      this.#labels.add(label);
      return this.answer(`message/${label}`, `the message \`${label}\``, payload, parser);
    }
    const value = plain.decode(payload, parser);
    if (parser !== undefined && this.backlog.isMatching) this.#noteDefaults(plain.decodeUntyped(payload), value, 0);
    return value;
  }

  /** @param first The summary of the first decoding, if there was one. */
  #decode<T>(datum: Datum<T>, first: string | undefined): T {
    const { key, what, payload, parser } = datum;
    let value: T;
    try {
      value = plain.decode(payload, parser);
    } catch (error) {
      if (first === undefined) throw error;
      const remedy = "let the parser accept the recorded form, for example with a default for a new field";
      return this.memos.stop(`${what} is recorded, but no longer decodes: ${(error as Error).message}; ${remedy}`);
    }
    for (const [lost, fresh] of first ? renames(datum, value, first) : []) {
      const problem = `${what} loses its recorded field \`${lost}\`, while \`${fresh}\` takes a default`;
      this.memos.dispute(`${key}/${lost}`, `${problem}; if the field was renamed, let the parser read the old name too`);
    }
    const raw = plain.decodeUntyped(payload);
    if (first === undefined) this.#checkRename(datum, raw, value);
    this.#noteDefaults(raw, value, 0);
    return value;
  }

  /** The sender may know a field by another name. A parser does not list its fields, so any edit may have renamed one. */
  #checkRename<T>(datum: Datum<T>, raw: unknown, value: T): void {
    const verdicts = new Map<string, boolean>();
    for (const { dropped, added } of mismatches(raw, value, "", 0)) {
      for (const path of dropped) {
        if (!verdicts.has(path) && verdicts.size < MAX_PROBED_FIELDS) verdicts.set(path, isIgnored(datum, path, value));
      }
      const ignored = dropped.find((path) => verdicts.get(path) === true);
      // The parser may have computed a new field from each one that it has read and dropped.
      const defaulted = added[dropped.filter((path) => verdicts.get(path) === false).length];
      if (ignored === undefined || defaulted === undefined) continue;
      const problem = `its parser ignores \`${ignored}\` and gives \`${defaulted}\` its default`;
      const text = `${datum.what} has an unknown field: ${problem}, which is wrong if that is a rename`;
      if (datum.isSignal && !this.isFirstRun && this.memos.get(FIRST_CODE) !== this.code) {
        this.memos.dispute(`unknown/${datum.what}/${ignored}`, `${text}; let the parser read the old name too`);
      }
      this.link.warnOnce(text);
      return;
    }
  }

  #noteDefaults(raw: unknown, parsed: unknown, depth: number): void {
    if (!isObject(raw) || !isObject(parsed) || depth > MAX_DEPTH) return;
    for (const [key, value] of Object.entries(parsed)) {
      if (Object.hasOwn(raw, key)) {
        this.#noteDefaults(raw[key], value, depth + 1);
      } else if (this.#defaults.size < MAX_DEFAULTS) {
        const digests = this.#defaults.get(key) ?? new Set();
        if (digests.size < MAX_DEFAULTS) this.#defaults.set(key, digests.add(digestOf(value)));
      }
    }
  }
}

function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !ArrayBuffer.isView(value);
}

/** The objects from which a parser has dropped fields and to which it has added others. Paths skip the indices of arrays. */
function* mismatches(raw: unknown, parsed: unknown, prefix: string, depth: number): Generator<{ dropped: string[]; added: string[] }> {
  if (!isObject(raw) || !isObject(parsed) || Array.isArray(raw) !== Array.isArray(parsed) || depth > MAX_DEPTH) return;
  const onlyIn = (one: object, other: object): string[] => Object.keys(one).filter((key) => !(key in other)).map((key) => prefix + key);
  const dropped = onlyIn(raw, parsed);
  const added = onlyIn(parsed, raw);
  if (dropped.length > 0 && added.length > 0) yield { dropped, added };
  for (const [key, item] of Object.entries(parsed)) {
    if (isObject(item)) yield* mismatches(raw[key], item, Array.isArray(raw) ? prefix : `${prefix}${key}.`, depth + 1);
  }
}

function fieldsOf(value: unknown): Fields {
  const { fields } = new Digests(value, { maxFields: MAX_FIELDS, isData: true });
  return new Map([...fields].slice(1).map(([path, { digest }]) => [path.slice(1), digest.toString(36)]));
}

function idOf(path: string): string {
  return shortDigest(path).toString(36);
}

function summarise(value: unknown): string {
  return Array.from(fieldsOf(value), ([path, digest]) => `${idOf(path)}=${digest}`).join();
}

/** The recorded fields that the first decoding used and this one does not, each with a field that has a new default. */
function renames<T>(datum: Datum<T>, value: T, summary: string): [lost: string, fresh: string][] {
  const first: Fields = new Map(summary.split(",").map((entry) => entry.split("=") as [string, string]));
  const raw = fieldsOf(plain.decodeUntyped(datum.payload));
  const now = [...fieldsOf(value)];
  const current: Fields = new Map(now.map(([path, digest]) => [idOf(path), digest]));
  const fresh = now.filter(([path, digest]) => first.get(idOf(path)) !== digest && raw.get(path) !== digest);
  const gone: Fields = new Map([...first].filter(([id, digest]) => current.get(id) !== digest));
  const defaulted = fresh.find(([, digest]) => ![...gone.values()].includes(digest))?.[0];
  if (defaulted === undefined) return [];
  const isLost = ([path, digest]: [string, string]): boolean => {
    // The first parser may have given the field another name.
    const used = first.has(idOf(path)) ? gone.get(idOf(path)) : [...gone.values()].find((it) => it === digest);
    return used !== undefined && !fresh.some(([, it]) => it === used) && isIgnored(datum, path, value);
  };
  return [...raw].filter(isLost).map(([path]) => [path, defaulted]);
}

/** Whether the parser returns the same without a field. Defaults that vary, such as the time, are left out. */
function isIgnored<T>({ payload, parser }: Datum<T>, path: string, value: T): boolean {
  try {
    const raw = plain.decodeUntyped(payload);
    remove(raw, path.split("."));
    const without = fieldsOf(plain.decode(plain.encode(raw), parser));
    const again = fieldsOf(plain.decode(payload, parser));
    return [...fieldsOf(value)].every(([field, digest]) => again.get(field) !== digest || without.get(field) === digest);
  } catch {
    return false;
  }
}

function remove(value: unknown, path: readonly string[]): void {
  const [key = "", ...rest] = path;
  if (Array.isArray(value)) for (const item of value) remove(item, path);
  else if (isObject(value) && rest.length === 0) delete value[key];
  else if (isObject(value) && Object.hasOwn(value, key)) remove(value[key], rest);
}

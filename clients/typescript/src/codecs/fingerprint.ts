/** Hashes a step's call, so that the agent recognises it after a rollback. Equal values have the same digest in every process. */

import { createHash } from "node:crypto";

import { JSON_TYPE, typeName } from "./envelope.js";
import * as exact from "./exact.js";

const MAX_DEPTH = 200;
const BUFFER_CHARACTERS = 16 << 10;
/** The keys of a list's objects repeat. */
const REMEMBERED_TEXTS = 64;
/** ASCII that JSON does not escape. */
const PLAIN_TEXT = /^[ !#-[\]-~]*$/;
const CALLBACK_PATH = /(?:\/|%2F)callbacks(?:\/|%2F)[^/\s]{1,2048}?(?:\/|%2F)([0-9a-f]{32})/g;

/** The SDK's own objects, such as `ctx`, with the text that stands for each. */
export const standIns = new WeakMap<object, string>();

export interface Fingerprint {
  /** Does not depend on the order of an object's keys. */
  digest: string;
  /** The digest omits a part that cannot be encoded. */
  isOpaque: boolean;
  /** The tokens of the callback URLs in the value, and those of `ownTokens` that occur in any form. */
  tokens: Set<string>;
}

export function fingerprint(root: unknown, ownTokens: ReadonlySet<string>): Fingerprint {
  const hash = createHash("sha256");
  const tokens = new Set<string>();
  const ancestors: object[] = [];
  const literals = new Map<unknown, string>();
  let isOpaque = false;
  /** Each update of the hash costs more than its text. */
  let unhashed = "";

  /** The same bytes as in `addLeaf`, for a value that is its own JSON and has no token. */
  const literal = (value: unknown): string | undefined => {
    if (typeof value === "string" && ownTokens.size === 0 && PLAIN_TEXT.test(value) && !value.includes("callbacks")) {
      return `${JSON_TYPE} ${value.length + 2}:"${value}"`;
    }
    const isJson = typeof value === "string" || typeof value === "boolean" || value === null || (Number.isFinite(value) && !Object.is(value, -0));
    const json = isJson ? JSON.stringify(value) : undefined;
    if (json === undefined || json.includes("callbacks")) return undefined;
    for (const token of ownTokens) if (json.includes(token)) return undefined;
    return `${JSON_TYPE} ${Buffer.byteLength(json)}:${json}`;
  };
  const addLeaf = (value: unknown): void => {
    const text = literals.get(value) ?? literal(value);
    if (text !== undefined) {
      if (literals.size < REMEMBERED_TEXTS && typeof value === "string") literals.set(value, text);
      unhashed += text;
      if (unhashed.length < BUFFER_CHARACTERS) return;
      hash.update(unhashed);
      unhashed = "";
      return;
    }
    const { contentType, body } = exact.encode(value);
    hash.update(`${unhashed}${contentType} ${body.length}:`).update(body);
    unhashed = "";
    for (const token of ownTokens) if (body.includes(token)) tokens.add(token);
    if (!body.includes("callbacks")) return;
    for (const [, token = ""] of body.toString("latin1").matchAll(CALLBACK_PATH)) tokens.add(token);
  };
  const omit = (value: unknown): void => {
    isOpaque = true;
    unhashed += `<${typeName(value)}>`;
  };
  const add = (value: unknown): void => {
    try {
      if (typeof value !== "object" || value === null) return addLeaf(value);
      if (standIns.has(value)) return addLeaf(standIns.get(value));
      if (ancestors.includes(value) || ancestors.length >= MAX_DEPTH) return omit(value);
      const parts = partsOf(value);
      if (parts === undefined) return addLeaf(value);
      unhashed += `${typeName(value)} ${parts.length}:`;
      ancestors.push(value);
      for (const part of parts) add(part);
      ancestors.splice(ancestors.lastIndexOf(value), 1);
    } catch {
      omit(value);
    }
  };

  add(root);
  return { digest: hash.update(unhashed).digest("hex").slice(0, 24), isOpaque, tokens };
}

function partsOf(value: object): unknown[] | undefined {
  switch (Object.getPrototypeOf(value)) {
    case Object.prototype:
    case null: {
      const parts: unknown[] = [];
      for (const key of Object.keys(value).sort()) parts.push(key, (value as Record<string, unknown>)[key]);
      return parts;
    }
    case Array.prototype:
    case Map.prototype:
    case Set.prototype:
      return Array.from(value as Iterable<unknown>);
    default:
      return undefined;
  }
}

/** Compares values across processes. */

import { createHash } from "node:crypto";

import { typeName } from "./envelope.js";
import * as exact from "./exact.js";

const MAX_DEPTH = 200;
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
  const ancestors = new Set<object>();
  let isOpaque = false;

  const addLeaf = (value: unknown): void => {
    const { contentType, body } = exact.encode(value);
    hash.update(`${contentType} ${body.length}:`).update(body);
    for (const token of ownTokens) if (body.includes(token)) tokens.add(token);
    if (!body.includes("callbacks")) return;
    for (const [, token = ""] of body.toString("latin1").matchAll(CALLBACK_PATH)) tokens.add(token);
  };
  const omit = (value: unknown): void => {
    isOpaque = true;
    hash.update(`<${typeName(value)}>`);
  };
  const add = (value: unknown): void => {
    try {
      if (typeof value !== "object" || value === null) return addLeaf(value);
      if (standIns.has(value)) return addLeaf(standIns.get(value));
      if (ancestors.has(value) || ancestors.size >= MAX_DEPTH) return omit(value);
      const parts = partsOf(value);
      if (parts === undefined) return addLeaf(value);
      hash.update(`${typeName(value)} ${parts.length}:`);
      ancestors.add(value);
      for (const part of parts) add(part);
      ancestors.delete(value);
    } catch {
      omit(value);
    }
  };

  add(root);
  return { digest: hash.digest("hex").slice(0, 24), isOpaque, tokens };
}

function partsOf(value: object): unknown[] | undefined {
  switch (Object.getPrototypeOf(value)) {
    case Object.prototype:
    case null:
      return Object.entries(value)
        .sort(([one], [other]) => (one < other ? -1 : 1))
        .flat();
    case Array.prototype:
    case Map.prototype:
    case Set.prototype:
      return Array.from(value as Iterable<unknown>);
    default:
      return undefined;
  }
}

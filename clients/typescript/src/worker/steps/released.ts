/**
 * Computes the digests of a step's arguments and source code. They must not change, because the journals of release 0.4 and earlier hold
 * them, and a rollback compares them too.
 */

import { createHash } from "node:crypto";

import * as exact from "../../codecs/exact.js";
import { textOf } from "../../source/text.js";

/** Of the option `args`, unless a part of it cannot be encoded. It depends on the order of keys. */
export function argumentsDigest(args: unknown): string | undefined {
  try {
    return createHash("sha256").update(exact.encode(args).body).digest("hex").slice(0, 24);
  } catch {
    return undefined;
  }
}

/** Identifies a function's code, however it is indented. */
export function sourceDigest(fn: object): string {
  return createHash("sha256").update(textOf(fn).replace(/\n\s*/g, "\n")).digest("hex").slice(0, 16);
}

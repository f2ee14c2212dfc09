/** Formats short previews of a step's arguments and result for the session's timeline, and masks credentials in a JSON result. */

import { inspect } from "node:util";

import { maskPreview } from "../../masking.js";

const CHARACTERS = 600;
/** More than the agent shows of a result. */
const JSON_BYTES = 1100;
const OPTIONS = { depth: 3, maxArrayLength: 20, maxStringLength: 200, breakLength: Infinity, compact: true };

export function preview(values: readonly unknown[]): string {
  let text: string;
  try {
    text = values.map((value) => inspect(value, OPTIONS)).join(", ");
  } catch {
    // The value has an inspection function of its own.
    text = "<no preview>";
  }
  // The conversion replaces a lone surrogate, which the agent would reject.
  return Buffer.from(text.length > CHARACTERS ? `${text.slice(0, CHARACTERS - 1)}…` : text).toString();
}

/** The beginning of a JSON result, if that has a credential. Otherwise the agent describes the result. */
export function maskedJson(body: Buffer): string | undefined {
  const text = body.toString("utf8", 0, JSON_BYTES);
  const masked = maskPreview(text);
  return masked === text ? undefined : masked;
}

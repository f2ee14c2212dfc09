/** Short descriptions of a step's arguments and result, for the session's timeline. */

import { inspect } from "node:util";

const CHARACTERS = 600;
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

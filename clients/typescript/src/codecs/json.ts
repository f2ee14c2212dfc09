/**
 * Writes and parses JSON with exact integers. A `bigint` is written as an ordinary number, and an integer from 2^53 on is read as a
 * `bigint`.
 *
 * Where that would change a value's type, as for `5n` or `1e20`, the *marks* say which of the text's integers are `bigint`s.
 */

import { randomUUID } from "node:crypto";

/** Matches strings too, so that their contents are skipped. */
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
const INTEGER = /^-?\d+$/;
const LONG_INTEGER = /(?:^|[\s,:[-])\d{16,}(?![\d.eE])/;
/** From here on, JavaScript writes a number with an exponent. */
const EXPONENT_FROM = 1e21;
/** Starts a string that stands in for an integer while the built-in functions run. */
const STAND_IN = randomUUID();
const STAND_INS = new RegExp(`"${STAND_IN}(-?\\d+)"`, "g");

/** Whether a number is written as an integer that `parse` takes for a `bigint`. */
export function looksBig(value: number): boolean {
  return Math.abs(value) > Number.MAX_SAFE_INTEGER && Math.abs(value) < EXPONENT_FROM;
}

/** `marks` has "1" for each `bigint` and "0" for each other integer. It is empty if `parse` does not need it. */
export function stringify(value: unknown): { text: string; marks: string } {
  let marks = "";
  let needsMarks = false;
  const text = JSON.stringify(value, function (this: Record<string, unknown>, key, converted: unknown) {
    // Many programs define `BigInt.prototype.toJSON`, which has already run.
    const item = typeof this[key] === "bigint" ? this[key] : converted;
    const isBigint = typeof item === "bigint";
    if (!isBigint && !(typeof item === "number" && Number.isInteger(item) && Math.abs(item) < EXPONENT_FROM)) return item;
    const isSafe = Number.isSafeInteger(Number(item));
    marks += isBigint ? "1" : "0";
    needsMarks ||= isBigint === isSafe;
    return isSafe ? Number(item) : `${STAND_IN}${BigInt(item)}`;
  });
  return { text: text.replace(STAND_INS, "$1"), marks: needsMarks ? marks : "" };
}

export function parse(text: string, marks = ""): unknown {
  const rounded: unknown = JSON.parse(text);
  if (marks === "" && !LONG_INTEGER.test(text)) return rounded;
  let count = 0;
  const guarded = text.replace(STRING_OR_NUMBER, (token) => {
    if (!INTEGER.test(token)) return token;
    const isBigint = marks === "" ? !Number.isSafeInteger(Number(token)) : marks[count++] === "1";
    return isBigint ? `"${STAND_IN}${token}"` : token;
  });
  return JSON.parse(guarded, (_key, item: unknown) =>
    typeof item === "string" && item.startsWith(STAND_IN) ? BigInt(item.slice(STAND_IN.length)) : item,
  );
}

/**
 * Saves a step's arguments, so that its compensation gets the values that the step was called with.
 *
 * They follow the result in the step's outcome, so they reach every instance that compensates it, whatever its code.
 */

import type { Payload } from "../../codecs/envelope.js";
import * as exact from "../../codecs/exact.js";
import type { Compensate } from "../../context.js";
import { PayloadError } from "../../errors.js";

/** Follows the result's content type, and precedes the number of bytes that the arguments add to the body. */
const MARK = ";args=";
/** The result and the attempt. */
const LEADING_PARAMETERS = 2;

/** An argument that cannot be encoded, such as a client, becomes `undefined`, unless the compensation has a parameter for it. */
export function recordArguments(step: string, values: readonly unknown[], undo: Compensate<never>): Buffer {
  const keep = (value: unknown, at: number): unknown => {
    try {
      exact.encode(value);
      return value;
    } catch (error) {
      if (undo.length <= LEADING_PARAMETERS + at) return undefined;
      throw new PayloadError(`argument ${at} of step \`${step}\` cannot be saved for its compensation: ${(error as Error).message}`);
    }
  };
  let encoded: Payload;
  try {
    encoded = exact.encodeShared([...values]);
  } catch {
    encoded = exact.encodeShared(values.map(keep));
  }
  return Buffer.concat([Buffer.from(`${encoded.contentType}\n`), encoded.body]);
}

/** Leaves a result unchanged that already has arguments. */
export function withArguments(result: Payload, recorded: Buffer | undefined): Payload {
  if (recorded === undefined || result.contentType.includes(MARK)) return result;
  return { contentType: result.contentType + MARK + recorded.length, body: Buffer.concat([result.body, recorded]) };
}

export function decodeResult(outcome: Payload): unknown {
  return exact.decode(split(outcome)[0]);
}

export function argumentsOf(outcome: Payload): unknown[] {
  return decodeArguments(split(outcome)[1]);
}

export function decodeArguments(recorded: Buffer | undefined): unknown[] {
  if (recorded === undefined) return [];
  const end = recorded.indexOf("\n");
  return exact.decode({ contentType: recorded.toString("utf8", 0, end), body: recorded.subarray(end + 1) }) as unknown[];
}

function split(outcome: Payload): [Payload, Buffer | undefined] {
  const [contentType = "", length] = outcome.contentType.split(MARK);
  if (length === undefined) return [outcome, undefined];
  const end = outcome.body.length - Number(length);
  return [{ contentType, body: outcome.body.subarray(0, end) }, outcome.body.subarray(end)];
}

/** Undoes the steps of a session that is stopping, and carries that duty through checkpoints. */

import type { App } from "../app.js";
import type { Payload } from "../codecs/envelope.js";
import * as exact from "../codecs/exact.js";
import type { Compensate } from "../context.js";
import { AppError, PayloadError } from "../errors.js";
import type { AdoptFrame } from "./frames.js";
import type { StepPlan } from "./steps.js";

/** Ends the content type of an outcome, followed by the name of its compensation, and that of a checkpoint that has any. */
export const UNDO = ";undo=";
/** Follows the content type of an outcome whose function changed a variable of the role, and precedes its name. */
export const CHANGED = ";changed=";
/** A content type has at most 256 bytes. */
const MAX_NAME_BYTES = 128;

/** The outcome of a step that the role does not replay. */
export type Adopted = readonly [AdoptFrame, Payload];

/** The function that undoes a step, and that step's recorded result. */
export interface Compensation<Undo = Compensate<never>> {
  readonly key: string;
  readonly name: string;
  readonly order: number;
  readonly result: Payload;
  readonly undo: Undo;
}

/** The idempotent step that runs a compensation. */
export function undoingStep({ key, name, order, result, undo }: Compensation): StepPlan {
  return {
    key: `undo/${key}`,
    name: `compensate ${name}`,
    idempotent: true,
    compensates: order,
    run: async (attempt) => void (await undo(exact.decode(result) as never, attempt)),
  };
}

function nameOf(undo: Compensate<never>, app: App): string | undefined {
  return [...app.compensations].find(([, named]) => named === undo)?.[0];
}

/** Returns the end of the content type with which a later instance can adopt a compensation, if that has a name. */
export function describeUndo(undo: Compensate<never>, app: App): string | undefined {
  const name = nameOf(undo, app);
  return name === undefined || Buffer.byteLength(name) > MAX_NAME_BYTES ? undefined : UNDO + name;
}

/** Splits a content type into that of the value, and the name after `UNDO`. */
export function splitUndo(contentType: string): [string, string] {
  const at = contentType.indexOf(UNDO);
  return at < 0 ? [contentType, ""] : [contentType.slice(0, at), contentType.slice(at + UNDO.length)];
}

export function adoptCompensation([{ key, name, order }, outcome]: Adopted, app: App): Compensation {
  const [marked, undo] = splitUndo(outcome.contentType);
  const result = { contentType: marked.split(CHANGED)[0] ?? "", body: Buffer.from(outcome.body) };
  return loadCompensation({ key: key.slice(0, key.lastIndexOf("/")), name, order, result, undo }, app);
}

/** Replaces the function with its name. */
export function saveCompensation(compensation: Compensation, app: App): Compensation<string> {
  const undo = nameOf(compensation.undo, app);
  if (undo === undefined) {
    throw new PayloadError(
      `the compensation of step \`${compensation.name}\` cannot be saved in a checkpoint, because it has no name; ` +
        'declare it at the top level with `app.compensation("name", fn)`',
    );
  }
  return { ...compensation, undo };
}

export function loadCompensation(saved: Compensation<string>, app: App): Compensation {
  const undo = app.compensations.get(saved.undo);
  if (undo === undefined)
    throw new AppError(`the session needs the compensation \`${saved.undo}\`, which the app lacks`);
  return { ...saved, undo };
}

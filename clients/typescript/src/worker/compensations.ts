/** Undoes the steps of a session that is stopping, and carries that duty through checkpoints. */

import type { App } from "../app.js";
import type { Payload } from "../codecs/envelope.js";
import * as exact from "../codecs/exact.js";
import type { Compensate } from "../context.js";
import { AppError, PayloadError } from "../errors.js";
import type { StepPlan } from "./steps.js";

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

/** Replaces the function with its name. */
export function saveCompensation(compensation: Compensation, app: App): Compensation<string> {
  const undo = [...app.compensations].find(([, named]) => named === compensation.undo)?.[0];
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
    throw new AppError(`the checkpoint needs the compensation \`${saved.undo}\`, which the app lacks`);
  return { ...saved, undo };
}

/** Undoes the steps of a cancelled or failed session, and saves pending compensations in checkpoints. */

import { isDeepStrictEqual } from "node:util";

import { isRecord } from "../../codecs/digests.js";
import type { Payload } from "../../codecs/envelope.js";
import type { Compensate } from "../../context.js";
import { AppError, PayloadError } from "../../errors.js";
import { parametersOf, textOf } from "../../source/text.js";
import type { Memos } from "../matching/memos.js";
import type { Adopted } from "../transport/frames.js";
import { argumentsOf, decodeResult } from "./arguments.js";
import { findDeclaration } from "./declarations.js";
import type { StepPlan } from "./plan.js";

/** Ends the content type of an outcome, followed by the name of its compensation, and that of a checkpoint that has any. */
export const UNDO = ";undo=";
/** Follows the content type of an outcome whose function changed a variable of the role, and precedes the mark of that change. */
export const CHANGED = ";changed=";
/** Precedes the name of a top-level step in that of its compensation, unless `app.compensation` has given that one. */
const OF_STEP = "step:";
/** A content type has at most 256 bytes. */
const MAX_NAME_BYTES = 128;

/** The function that undoes a step, and that step's recorded result and arguments. */
export interface Compensation<Undo = Compensate<never>> {
  readonly key: string;
  readonly name: string;
  readonly order: number;
  readonly result: Payload;
  readonly undo: Undo;
}

/** The idempotent step that runs a compensation. */
function undoingStep({ key, name, order, result, undo }: Compensation): StepPlan {
  return {
    key: `undo/${key}`,
    name: `compensate ${name}`,
    idempotent: true,
    compensates: order,
    effect: { kind: "compensation", step: name, undo, values: () => [decodeResult(result)] },
    run: async (attempt) => void (await undo(decodeResult(result) as never, attempt, ...argumentsOf(result))),
  };
}

/** Splits a content type into that of the value, and the name after `UNDO`. */
export function splitUndo(contentType: string): [string, string] {
  const at = contentType.indexOf(UNDO);
  return at < 0 ? [contentType, ""] : [contentType.slice(0, at), contentType.slice(at + UNDO.length)];
}

/** The compensations of one instance's steps. */
export class Compensations {
  #registered: Compensation[] = [];
  /** The successful steps whose compensations capture variables of the role. */
  readonly #closures: StepPlan[] = [];

  /** @param named The functions of `app.compensation`. */
  constructor(private readonly named: ReadonlyMap<string, Compensate<never>>) {}

  get isEmpty(): boolean {
    return this.#registered.length === 0;
  }

  add(compensation: Compensation): void {
    this.#registered.push(compensation);
  }

  watch(plan: StepPlan): void {
    if (plan.undoCaptures?.variables.size) this.#closures.push(plan);
  }

  /**
   * Stops the role if a variable of a compensation has moved on to another call: it has a new value, and either the step has used the
   * old one, or it differed between the passes of a loop. Any other variable is meant to be read late, as in `refund(total - shipped)`.
   */
  checkVariables(memos: Memos): void {
    const previous = new Map<string, [then: unknown, now: unknown]>();
    for (const { name, captures, compensate, undoCaptures } of this.#closures) {
      const code = textOf(compensate as object);
      for (const [variable, now] of undoCaptures?.present() ?? []) {
        if (parametersOf(compensate as object).includes(variable)) continue;
        const place = `${variable} ${code}`;
        const then = undoCaptures?.variables.get(variable);
        const pass = previous.get(place);
        previous.set(place, [then, now]);
        const isReused = pass !== undefined && Object.is(pass[1], now) && !retains(then, pass[0]);
        if (!isReused && (!captures?.variables.has(variable) || retains(now, then, fieldsRead(code, variable)))) continue;
        const problem = `the compensation of step \`${name}\` captures the variable \`${variable}\`, which has had another value since`;
        memos.dispute(`rebound/${variable}`, `${problem}; let it use the step's result, or a \`const\` copy of the value that it needs`);
      }
    }
  }

  /** The steps that run the compensations, by the `order` of the step that each undoes. */
  plans(): Map<number, StepPlan> {
    return new Map(this.#registered.map((compensation) => [compensation.order, undoingStep(compensation)]));
  }

  /** Returns the end of the content type with which a later instance can adopt a compensation, if that has a name. */
  describe(undo: Compensate<never>, step: string): string | undefined {
    const name = this.#nameOf(undo, step);
    return name === undefined || Buffer.byteLength(name) > MAX_NAME_BYTES ? undefined : UNDO + name;
  }

  adopt(adopted: readonly Adopted[]): void {
    const known = new Set(this.#registered.map(({ order }) => order));
    for (const [{ key, name, order }, outcome] of adopted) {
      if (known.has(order)) continue;
      const [marked, undo] = splitUndo(outcome.contentType);
      const result = { contentType: marked.split(CHANGED)[0] ?? "", body: Buffer.from(outcome.body) };
      this.add(this.#load({ key: key.slice(0, key.lastIndexOf("/")), name, order, result, undo }));
    }
  }

  /** Replaces each function with its name. */
  save(): Compensation<string>[] {
    return this.#registered.map((compensation) => {
      const undo = this.#nameOf(compensation.undo, compensation.name);
      if (undo !== undefined) return { ...compensation, undo };
      throw new PayloadError(
        `the compensation of step \`${compensation.name}\` cannot be saved in a checkpoint, because it has no name; ` +
          'declare it at the top level with `app.compensation("name", fn)`',
      );
    });
  }

  restore(saved: readonly Compensation<string>[]): void {
    this.#registered = saved.map((compensation) => this.#load(compensation));
  }

  #load(saved: Compensation<string>): Compensation {
    const undo = this.named.get(saved.undo) ?? (saved.undo.startsWith(OF_STEP) ? compensationOf(saved.undo.slice(OF_STEP.length)) : undefined);
    if (undo !== undefined) return { ...saved, undo };
    throw new AppError(`the session needs the compensation \`${saved.undo}\`, which the app lacks`);
  }

  #nameOf(undo: Compensate<never>, step: string): string | undefined {
    return [...this.named].find(([, named]) => named === undo)?.[0] ?? (compensationOf(step) === undo ? OF_STEP + step : undefined);
  }
}

function compensationOf(step: string): Compensate<never> | undefined {
  return findDeclaration(step)?.options.compensate;
}

/** The fields of a variable that the code reads. Is undefined if it may use the whole value. */
function fieldsRead(code: string, variable: string): string[] | undefined {
  const uses = [...code.matchAll(/([\w$]+)(?=\??\.([\w$]+)|)/g)].filter(([, name]) => name === variable).map(([, , field]) => field);
  return uses.length > 0 && uses.every((field): field is string => field !== undefined) ? uses : undefined;
}

/** Whether a value equals an earlier one in these fields, by default in all that it had. */
function retains(value: unknown, earlier: unknown, fields?: string[]): boolean {
  if (!isRecord(value) || !isRecord(earlier)) return isDeepStrictEqual(value, earlier);
  const read = Object.entries(earlier).filter(([key]) => fields?.includes(key) ?? true);
  return read.every(([key, item]) => isDeepStrictEqual(Reflect.get(value, key), item));
}

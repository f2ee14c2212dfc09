/** Computes the digests of arguments by which the agent matches a role's steps with their records in a replay. */

import { Digests, digestOf, isRecord } from "../../codecs/digests.js";
import type { StepOptions } from "../../context.js";
import { UsageError } from "../../errors.js";
import { mayBeMinified, parametersOf, shapeOf } from "../../source/text.js";
import type { Argument } from "../matching/signatures.js";
import type { Recorder } from "../replay/recorder.js";
import { whenBlocked } from "../transport/answer.js";
import type { Signature } from "../transport/frames.js";
import type { Captures } from "./captures.js";
import { boundCall, idOf } from "./declarations.js";

const REMEMBERED_RACES = 256;
const CONSTANTS = "constants of the function";
const MODULE_CONSTANTS = "constants of its module";

export function checkVaries(step: string, varies: unknown): void {
  const isValid = (it: unknown): boolean => (typeof it === "string" && it !== "") || (Number.isInteger(it) && Number(it) >= 0);
  if (varies === undefined || (Array.isArray(varies) && varies.every(isValid))) return;
  throw new UsageError(`the \`varies\` of step \`${step}\` must list names or positions of arguments, such as ["body"] or [1]`);
}

/** The digests that a signature would have if a captured counter were one less or one more, as in the previous pass of a retry loop. */
export function adjacentDigests(captures: Captures | undefined): number[] | undefined {
  const neighbours = captures?.counters().flatMap((counter) => [counter - 1, counter + 1]) ?? [];
  const digests = neighbours.flatMap((number) => new Digests(number, { maxFields: 1 }).fields.get("")?.digest ?? []);
  return digests.length > 0 ? digests : undefined;
}

export class StepSigner {
  /** By name: how many opaque calls are pending, and the turn in which the last was made. */
  readonly #pending = new Map<string, { count: number; turn: number }>();
  /** The opaque calls that have followed a timer or I/O of the process. */
  readonly #raced = new Set<string>();

  constructor(private readonly recorder: Recorder) {}

  sign<T>(name: string, fn: object, { args, varies = [] }: StepOptions<T>, captures: Captures | undefined): Signature | undefined {
    const { signatures, link, decodings, backlog } = this.recorder;
    if (!signatures.isEnabled) return undefined;
    const bound = boundCall(fn);
    const list = bound ? positional(bound.values, parametersOf(bound.declaration.run)) : declared(args);
    if (bound && args !== undefined) list.push({ name: "(args)", value: args });
    if (!bound && args === undefined) list.push(...(captures?.comparable() ?? []).map(captured));
    const { literals = [], named = [] } = (!bound && args === undefined && captures?.constants()) || {};
    if (literals.length > 0) list.push({ name: CONSTANTS, value: literals, isOptional: true });
    if (named.length > 0) {
      list.push({ name: MODULE_CONSTANTS, value: named, isOptional: true });
      decodings.noteCode();
    }
    // Unless the code has changed, another number in a module's variable is the state of this process.
    const exempt = named.length > 0 && !decodings.isEdited && backlog.isOutstanding(0) ? [MODULE_CONSTANTS] : [];
    const { signature, unused } = signatures.sign(list, [...varies.map(String), ...exempt]);
    for (const entry of unused) {
      link.warnOnce(`step \`${name}\` has no argument or field \`${entry}\`, which \`varies\` lists; in minified code, list its position`);
    }
    const id = bound && idOf(bound.declaration);
    if (id !== name) signature.code = shapeOf(bound?.declaration.run ?? fn);
    if (id === undefined && args === undefined) signature.opaque = true;
    if (signature.opaque) signature.order = this.#order(name, signature);
    return signature;
  }

  /** Counts an opaque call as pending until it ends. */
  track(name: string, ending: Promise<unknown>): void {
    const pending = this.#pending.get(name) ?? { count: 0, turn: 0 };
    pending.count += 1;
    const { turns, isRaced } = this.recorder.gate;
    pending.turn = turns;
    // Timers that are due together share a turn, but another run may have them in another order.
    if (isRaced) whenBlocked(() => pending.turn === turns && (pending.turn = 0));
    this.#pending.set(name, pending);
    const end = (): unknown => --pending.count === 0 && this.#pending.delete(name);
    ending.then(end, end);
  }

  #order(name: string, signature: Signature): Signature["order"] {
    const { gate, link, start, backlog } = this.recorder;
    const pending = this.#pending.get(name);
    if (pending?.turn === gate.turns) return "batch";
    // A role that was evicted had requested all its calls, so one more among them is as suspect as in a batch.
    const isComplete = backlog.isReplayed && start.trace?.waited === true && start.recovery === undefined;
    if (!gate.isRaced) return pending && isComplete ? "batch" : undefined;
    const call = JSON.stringify([name, signature]);
    if (this.#raced.has(call)) {
      link.warnOnce(
        `calls of step \`${name}\` follow timers or I/O outside ctx, and cannot be told apart. If they are in concurrent tasks, ` +
          "a replay may swap their results; pass what the function captures as `args`",
      );
    }
    if (this.#raced.size < REMEMBERED_RACES) this.#raced.add(call);
    return pending && "raced";
  }
}

function positional(values: readonly unknown[], parameters: readonly string[]): Argument[] {
  const names = parameters.every(mayBeMinified) ? [] : parameters;
  return Array.from({ length: Math.max(values.length, parameters.filter(Boolean).length) }, (_, at) => ({
    name: names[at] || `args[${at}]`,
    value: values[at],
    aliases: [String(at), parameters[at] || String(at)],
  }));
}

/** An edit of the body may capture other variables, and releases up to 0.8 recorded none. A minifier may swap short names. */
function captured([name, value]: [string, unknown]): Argument {
  return { name: mayBeMinified(name) ? `captured ${digestOf(value).toString(36)}` : name, value, aliases: [name], isOptional: true };
}

/** The option `args` of a closure. */
function declared(args: unknown): Argument[] {
  if (!isRecord(args)) return positional(args === undefined ? [] : [args].flat(), []);
  return [{ name: "args", value: args, aliases: ["0"] }];
}

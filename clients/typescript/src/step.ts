import { JSON_TYPE } from "./codecs/envelope.js";
import { WITHOUT_TYPES, decode, encode } from "./codecs/plain.js";
import type { StepFunction, StepOptions } from "./context.js";
import { PayloadError, UsageError } from "./errors.js";
import { namedPermits } from "./flow.js";
import type { Current } from "./hooks.js";
import { type Labels, startLabels } from "./labels.js";
import type { Parser } from "./parser.js";
import { type Declaration, attempts, bind, bindLookup, declareStep } from "./worker/steps/declarations.js";
import { follow } from "./worker/steps/losses.js";
import { scope } from "./worker/steps/scope.js";
import { checkVaries } from "./worker/steps/signing.js";

/** @internal By the function that `step` has returned. */
export const declarationOf = new WeakMap<object, object>();

interface Lookup<Arguments extends unknown[], Result> {
  /** Like `unknown`, but takes the step's arguments. */
  lookup?: (...values: Arguments) => Result | PromiseLike<Result>;
}

/**
 * Makes each call of a function in a role a step. Outside a session, and inside another step, it is a plain call.
 * Inside a step that does not name all of its limits, it throws `UsageError`.
 *
 * Declare it at the top level. A rollback then compares its calls by their arguments, and can finish and compensate one that
 * was interrupted.
 *
 * ```ts
 * const charge = step("charge", (order: Order) => bank.charge(order, idempotencyKey()), { retry: 5 });
 * ```
 */
export function step<Arguments extends unknown[], Result>(
  name: string,
  run: (...values: Arguments) => Result | PromiseLike<Result>,
  { lookup, ...options }: StepOptions<Result> & Lookup<Arguments, Result> = {},
): (...values: Arguments) => Promise<Result> {
  if (lookup !== undefined && (typeof lookup !== "function" || options.unknown !== undefined)) {
    throw new UsageError(`the \`lookup\` of step \`${name}\` must be a function, and replaces \`unknown\``);
  }
  checkVaries(name, options.varies);
  const limits = namedPermits(name, options.limit, options.limitKey).map((permit) => permit.name);
  const declaration = { name, run, lookup, options } as Declaration;
  declareStep(declaration);
  const callPlainly = async (values: Arguments): Promise<Result> => {
    const current = scope.getStore();
    for (const limit of limits) current?.attempt?.checkNested(name, limit);
    const mock = current?.instance.environment.mock?.({ kind: "nested", step: name, declaration, values: () => values });
    return mock ? (mock() as Result) : run(...values);
  };
  const call = (...values: Arguments): Promise<Result> => {
    const current = scope.getStore();
    if (current?.instance.context === undefined || current.attempt !== undefined) return callPlainly(values);
    const unknown = bindLookup(declaration, values) as StepFunction<Result> | undefined;
    const ofStep = current.instance.context.step(name, bind(declaration, values) as StepFunction<Result>, { ...options, unknown });
    // The ticks of this wrapper decide the order of concurrent calls, which a replay has to repeat.
    const result = (async () => ofStep)();
    follow(current.instance, result, ofStep);
    return result;
  };
  declarationOf.set(call, declaration);
  return Object.defineProperty(call, "name", { value: name });
}

/** Inside a step: a UUID that is the same in every attempt and after every crash. Otherwise `undefined`. */
export function idempotencyKey(): string | undefined {
  return attempts.getStore()?.idempotencyKey;
}

/**
 * Whether the running step should end early, because its session is stopping, its role was stopped, or it has timed out.
 * The session's key and the step's permit are held until it ends. False outside a step.
 */
export function stepCancelled(): boolean {
  return scope.getStore()?.attempt?.isCancelled ?? false;
}

/**
 * The milliseconds until the running step, its session or an ancestor of that times out, whichever comes first. Pass them on
 * to the calls that the step makes. `undefined` without any timeout, and outside a step. Only its own timeout applies to a
 * step of a session that is stopping.
 */
export function remainingTime(): number | undefined {
  return scope.getStore()?.attempt?.remainingMs;
}

/**
 * Shows that the running step is alive, and reports its progress: JSON of at most 16 KiB, or nothing to keep the last. The cluster saves
 * the latest about once per second, and when the attempt fails. Outside a step, it does nothing.
 */
export function heartbeat(progress?: unknown): void {
  const { contentType, body } = encode(progress ?? undefined, WITHOUT_TYPES);
  if (!["", JSON_TYPE].includes(contentType) || body.length > 16 << 10) throw new PayloadError("the progress of a step must be JSON of at most 16 KiB");
  scope.getStore()?.attempt?.pulse.beat(contentType === "" ? undefined : body.toString());
}

/** The last progress of this attempt or an earlier one. A crash may lose the latest reports, so their work must be safe to repeat. */
export function lastHeartbeat<T = unknown>(parse?: Parser<T>): T | undefined {
  const json = scope.getStore()?.attempt?.pulse.progress;
  return json === undefined ? undefined : decode({ contentType: JSON_TYPE, body: Buffer.from(json) }, parse);
}

/** Like `ctx.labels`, for steps and for the attributes of log records. Empty outside a session. */
export function labels(): Labels {
  const ambient = scope.getStore();
  return ambient === undefined ? {} : startLabels(ambient.instance.start, "labels()");
}

/** The session, role and step on whose behalf the calling code runs, or `undefined` outside a session. */
export function current(): Current | undefined {
  const ambient = scope.getStore();
  return ambient?.instance.describe(ambient.attempt);
}

/** Runs one attempt of a step, and reports its outcome. */

import type { AsyncResource } from "node:async_hooks";
import { url as debuggerUrl } from "node:inspector";

import type { App } from "../../app.js";
import { JSON_TYPE, NO_VALUE, type Payload, checkSize } from "../../codecs/envelope.js";
import * as exact from "../../codecs/exact.js";
import * as failures from "../../codecs/failures.js";
import * as plain from "../../codecs/plain.js";
import type { Attempt, StepFunction } from "../../context.js";
import { diagnosis, summary, traceback } from "../../describe.js";
import { after } from "../../durations.js";
import { CancelledError, NotExecuted, OutcomeUnknown, PayloadError, PayloadTooLarge } from "../../errors.js";
import { StepTimeout, TerminalError } from "../../errors.js";
import { steadyMs } from "../../real-time.js";
import { ON_REQUEST, RetryAfter } from "../../retry.js";
import type { Recorder } from "../replay/recorder.js";
import type { AttemptSpan, RoleSpans } from "../replay/spans.js";
import type { Miss, RunFrame } from "../transport/frames.js";
import type { Grant } from "../transport/grant.js";
import type { Place } from "../transport/places.js";
import type { Activity, Running } from "./activity.js";
import { decodeArguments, withArguments } from "./arguments.js";
import type { Change } from "./captures.js";
import { CHANGED, type Compensations } from "./compensations.js";
import { attempts } from "./declarations.js";
import type { Doubts } from "./doubts.js";
import type { Effect, Environment } from "./environment.js";
import { hasUnansweredRequest } from "./exchanges.js";
import { Hedge, mayHedge } from "./hedge.js";
import { reportLate } from "./late.js";
import type { Losses } from "./losses.js";
import { factsOf } from "./misses.js";
import { Observation } from "./observation.js";
import { checkNestedLimit } from "./nested-limits.js";
import type { StepPlan } from "./plan.js";
import { maskedJson, preview } from "./previews.js";
import { Pulse } from "./pulse.js";
import { type Ambient, scope } from "./scope.js";
import { SIGNAL_DELAY_MS, diedOfSignal } from "./shutdown.js";
import { onBehalfOf } from "./watchdog.js";

/** The least time that a function gets to end after its timeout, if a second run or an undo depends on its result. */
const OVERRUN_MS = 30_000;
/** Without a bound, the snapshots of a fan-out would take quadratic time. */
const WATCHED_TURNS = 8;
const IS_DEV = Boolean(process.env["REKINDLE_DEV_ROOT"]);

/** The parts of an instance that its steps use. */
export interface StepOwner extends Recorder, Ambient {
  readonly app: App;
  readonly activity: Activity;
  readonly losses: Losses;
  readonly doubts: Doubts;
  readonly compensations: Compensations;
  readonly spans: RoleSpans | undefined;
}

export class RunningAttempt implements Running {
  readonly controller = new AbortController();
  /** A stop or the role's failure has abandoned its step. */
  isUnwanted = false;
  /** Its code has learned that from `stepCancelled`, so its result may be partial. */
  knowsStop = false;
  readonly #timers: (() => void)[] = [];
  #clearGrace: (() => void) | undefined;
  /** The lookup has not answered yet, so the effect may have happened. */
  #isLookingUp = false;
  #foundNothing = false;
  #timeout: StepTimeout | undefined;
  /** When the attempt, its session or an ancestor times out. */
  #firstDeadline = Infinity;
  /** The runtime has ended the role's round, so no outcome is recorded. */
  #isAbandoned = false;
  #isUndoing = false;
  #hasReadKey = false;
  /** Holds the value of a success that was reported. */
  #success: [unknown] | undefined;
  #span: AttemptSpan | undefined;
  #observation: Observation | undefined;
  /** Lets the instance end, which waits for the compensation of a late success. */
  #release: (() => void) | undefined;
  #findChange: ((isRunning: boolean) => Change | undefined) | undefined;
  /** Is set once the outcome is reported. */
  change: Change | undefined;
  #pulse: Pulse | undefined;
  #hedge: Hedge | undefined;
  #clearSilence: (() => void) | undefined;

  constructor(
    private readonly instance: StepOwner,
    private readonly plan: StepPlan,
    readonly request: number,
    private readonly number: number,
    private readonly identity: Pick<RunFrame, "key" | "execution" | "unknown" | "reruns" | "remaining_ms" | "heartbeat">,
    readonly grant?: Grant,
    readonly place?: Place,
  ) {
    if (grant !== undefined) grant.onCancel = () => this.controller.abort(new CancelledError("another worker may take the step over"));
  }

  get step(): string {
    return this.plan.name;
  }

  checkNested(step: string, limit: string): void {
    const { compensates, settles } = this.plan;
    // Undoing never waits for a permit.
    if (compensates === undefined && settles === undefined && !this.#isUndoing) checkNestedLimit(this.instance, this.plan, step, limit);
  }

  get shownNumber(): number {
    return this.number + (this.identity.reruns ?? 0);
  }

  get isCancelled(): boolean {
    if (this.#isUndoing) return false;
    const { edition, activity } = this.instance;
    this.knowsStop ||= this.isUnwanted;
    const isStopping = edition.rules.settlesCalls ? this.knowsStop : activity.isStopping && this.plan.compensates === undefined;
    return this.controller.signal.aborted || isStopping;
  }

  get remainingMs(): number | undefined {
    if (this.#isUndoing || this.#firstDeadline === Infinity) return undefined;
    return Math.max(0, Math.floor(this.#firstDeadline - steadyMs()));
  }

  get pulse(): Pulse {
    return (this.#pulse ??= new Pulse(this.identity.heartbeat, (json) => this.#sendHeartbeat(json)));
  }

  get followsCrash(): boolean {
    return this.identity.unknown === true;
  }

  /**
   * @param caller Carries the caller's `AsyncLocalStorage`, such as a trace, into the function.
   * @param looksUp An earlier run may have had its effect, and the step is not idempotent.
   */
  start(caller: AsyncResource, looksUp: boolean): void {
    const { instance, plan } = this;
    this.#isLookingUp = looksUp;
    instance.activity.add(this);
    this.#span = instance.spans && caller.runInAsyncScope(() => instance.spans?.startAttempt(plan.name, this.shownNumber));
    if (this.#isLookingUp && plan.unknown === undefined) {
      this.#finish(() => this.#complete(this.#miss({ cause: "interrupted" }), NO_VALUE, summary(unknownError(plan))));
      return this.#free();
    }
    const deadline = steadyMs() + (plan.timeoutMs ?? Infinity);
    this.#firstDeadline = Math.min(deadline, steadyMs() + (this.identity.remaining_ms ?? Infinity));
    if (plan.timeoutMs !== undefined) this.#timers.push(after(plan.timeoutMs, () => this.#timeOut()));
    if (plan.heartbeatTimeoutMs !== undefined) this.#watchPulse(plan.heartbeatTimeoutMs);
    const noteEnd = instance.activity.execute(this);
    const ending = caller
      .runInAsyncScope(() => scope.run({ instance, attempt: this }, () => this.#observe()))
      // The timer cannot fire while the function blocks the event loop.
      .finally(() => steadyMs() > deadline && this.#timeOut())
      .then(
        (value) => this.#succeeded(value),
        (error: unknown) => this.#rejected(error),
      )
      .catch((error: unknown) => instance.interrupt(error))
      .finally(() => {
        this.#observation?.ending.resolve();
        if (this.#hedge?.hasLoser) this.controller.abort(new CancelledError("another run of the step has succeeded"));
        noteEnd();
        this.#free();
        this.#release?.();
      });
    instance.environment.track?.(ending);
  }

  /** Ends the attempt with the JSON of an operator, and runs no code of the step. */
  supply(json: string): void {
    this.instance.activity.add(this);
    this.#finish(() => {
      try {
        this.#returned(plain.decode({ contentType: JSON_TYPE, body: Buffer.from(json) }));
      } catch (error) {
        this.#fail(this.#miss({ cause: "unstorable" }), error);
      }
    });
    this.#free();
  }

  /** Fails an attempt that blocked the event loop of an earlier process beyond its timeout. */
  reportTimeout(): void {
    const error = (this.#timeout = this.#timeoutError());
    this.instance.activity.add(this);
    this.#finish(() => this.#threw(error));
    this.#free();
  }

  /** Gives up on the function after `ms`, because the session is stopping or the role has ended. */
  interruptAfter(ms: number): void {
    if (!this.instance.activity.has(this)) return;
    const interrupt = (): void => {
      const isAlone = this.instance.edition.rules.settlesCalls;
      const cause = isAlone && !this.isUnwanted ? "its role has ended" : "the session is stopping";
      const error = new OutcomeUnknown(`step \`${this.plan.name}\` was interrupted because ${cause}`);
      this.instance.activity.reportStragglers(isAlone ? this : undefined);
      this.#finish(() => this.#complete(this.#miss({ cause: "interrupted" }), NO_VALUE, summary(error)));
      this.controller.abort(error);
    };
    this.#timers.push((this.#clearGrace = after(ms, interrupt)));
  }

  /** Takes `interruptAfter` back, because the step has a caller again. */
  resume(): void {
    this.isUnwanted = false;
    this.#clearGrace?.();
  }

  /** An equal call waits for this attempt, whose first caller has given up. */
  noteRetry(): void {
    const { app, activity } = this.instance;
    this.#hedge?.schedule(app.cancelGraceMs, () => {
      if (!activity.has(this) || this.isUnwanted || this.controller.signal.aborted) return false;
      this.#warn("still runs after a retry has waited for it, so it runs again under the same idempotency key");
      return true;
    });
  }

  /** The role will never get the outcome. One that was reported may have crossed `abort`, so it counts as late too. */
  abandon(): void {
    this.#isAbandoned = true;
    if (this.#success === undefined || this.plan.compensate === undefined || this.plan.settles !== undefined) return;
    this.#succeededLate(this.#success[0]);
  }

  /** No code of the attempt runs any more. */
  #free(): void {
    this.grant?.release();
    this.place?.release();
  }

  #observe(): Promise<unknown> {
    const { instance } = this;
    if (instance.app.stepHooks.length === 0) return this.#run();
    this.#observation = new Observation(instance.app.stepHooks, instance.describe(this), instance.link);
    const { signal } = this.controller;
    // The attempt may have ended while a hook waited.
    return this.#observation.run(() => (signal.aborted ? Promise.reject(signal.reason) : this.#run()));
  }

  async #run(): Promise<unknown> {
    const { plan, instance } = this;
    if (this.#isLookingUp && plan.unknown !== undefined) {
      // The call that this one retries may still run, and the lookup would miss its effect.
      if (this.identity.key !== undefined && instance.activity.isHeld) await instance.activity.released();
      try {
        return await this.#call(plan.unknown, { ...plan.effect, kind: "lookup" });
      } catch (error) {
        if (!(error instanceof NotExecuted) || this.controller.signal.aborted || plan.settles !== undefined) throw error;
      }
      this.#isLookingUp = false;
      this.#foundNothing = true;
      this.grant?.noteRepeat();
    }
    const { turns } = instance.gate;
    const changed = plan.captures?.watch(() => scope.getStore()?.attempt);
    const changedAlone = changed && this.#watchBetweenTurns();
    this.#findChange = (isRunning) => {
      const hasRoleRun = instance.gate.turns !== turns;
      return (hasRoleRun && !isRunning ? changedAlone?.() : undefined) ?? changed?.(hasRoleRun, isRunning);
    };
    const run = (): unknown => this.#call(plan.run, plan.effect);
    return await (mayHedge(plan) ? (this.#hedge = new Hedge(run)).result : run());
  }

  /** Returns a function that finds a change since the role's latest turn, which cannot be the role's own. */
  #watchBetweenTurns(): () => Change | undefined {
    const { gate } = this.instance;
    let latest: { turns: number; changed: (() => Change | undefined) | undefined } | undefined;
    let left = WATCHED_TURNS;
    const onBlocked = (): void => {
      latest = { turns: gate.turns, changed: this.plan.captures?.snapshot() };
      if (--left === 0) gate.onTurnEnd.delete(onBlocked);
    };
    gate.onTurnEnd.add(onBlocked);
    this.#timers.push(() => gate.onTurnEnd.delete(onBlocked));
    return () => (latest?.turns === gate.turns ? latest.changed?.() : undefined);
  }

  #call(run: StepFunction<unknown>, effect: Effect, argument = this.#argument(), environment = this.instance.environment): unknown {
    const { link } = this.instance;
    const isFenced = this.grant?.concluded.done === false ? !this.grant.admit() : environment.isFenced?.();
    if (isFenced) throw new CancelledError("the worker has lost its lease");
    const mock = environment.mock?.(effect);
    const call = (): unknown => onBehalfOf(link.id, () => attempts.run(argument, mock ?? (() => run(argument))));
    return this.#span ? this.#span.run(call) : call();
  }

  /** The key from which the idempotency keys derive. */
  get #key(): string {
    return this.identity.key ?? this.plan.key;
  }

  /** Whether the step is reversible, and its provider recognises it by something other than its idempotency key. */
  get #isUnkeyed(): boolean {
    const { compensate, idempotent, unknown } = this.plan;
    return compensate !== undefined && (idempotent === true || unknown !== undefined) && !this.#hasReadKey;
  }

  #argument(key = this.#key, controller = this.controller, execution = this.identity.execution): Attempt {
    const readKey = (): string => {
      this.#hasReadKey = true;
      return this.instance.progress.stepUuid(key, execution);
    };
    return {
      attempt: this.shownNumber,
      get idempotencyKey() {
        return readKey();
      },
      get signal() {
        return controller.signal;
      },
    };
  }

  #sendHeartbeat(json: string): void {
    const { link, activity } = this.instance;
    if (!activity.has(this)) return;
    const header = { type: "heartbeat", request: this.request, json } as const;
    return this.grant ? this.grant.send(header) : link.write(header);
  }

  #watchPulse(limitMs: number): void {
    this.#clearSilence = after(Math.max(0, this.pulse.lastBeat + limitMs - steadyMs()), () => {
      if (steadyMs() < this.pulse.lastBeat + limitMs) this.#watchPulse(limitMs);
      else this.#timeOut(new StepTimeout(`step \`${this.plan.name}\` sent no heartbeat for ${limitMs} ms`));
    });
  }

  /** A function cannot be stopped from outside. If a retry would follow, it gets time to end, and its result still counts. */
  #timeOut(silence?: StepTimeout): void {
    if (this.#timeout !== undefined || !this.instance.activity.has(this)) return;
    if (IS_DEV && debuggerUrl() !== undefined) return this.#warn("is past its timeout, which is ignored under a debugger");
    const { instance, plan } = this;
    const error = (this.#timeout = silence ?? this.#timeoutError());
    const mayOverlap = (plan.idempotent === true && plan.compensate === undefined) || this.#isLookingUp;
    const overrunMs = mayOverlap ? instance.app.cancelGraceMs : Math.max(OVERRUN_MS, 10 * (plan.timeoutMs ?? 0));
    // A late success is compensated, or found by the lookup of an equal call.
    const isAwaited = plan.compensate !== undefined || (plan.unknown !== undefined && !this.#isLookingUp);
    const giveUp = (): void => {
      const consequence = mayOverlap ? "" : "; it is not retried, because its effect could happen twice";
      this.#warn(`timed out and still runs${consequence}; pass its \`signal\` to what it waits for`);
      if (isAwaited) this.#release = instance.activity.hold(overrunMs);
      if (plan.limit !== undefined) instance.activity.reportStragglers(this);
      this.#finish(() => this.#threw(error, mayOverlap));
    };
    let isRetried: boolean;
    try {
      isRetried = plan.retry?.allows(error, this.number) ?? false;
    } catch {
      // `#threw` reports the error of the predicate.
      isRetried = false;
    }
    // The agent retries a settlement, and could compensate that while this one is still on its way.
    if (isRetried || (plan.settles !== undefined && !this.#isLookingUp)) {
      this.#timers.push(after(overrunMs, giveUp));
    } else {
      if (isAwaited) this.#release = instance.activity.hold(overrunMs);
      if (plan.limit !== undefined) instance.activity.reportStragglers(this);
      this.#finish(() => this.#threw(error));
    }
    this.controller.abort(error);
  }

  async #rejected(error: unknown): Promise<void> {
    if (this.grant !== undefined && diedOfSignal(error) && !this.#isInterruption(error)) {
      await new Promise<void>((resolve) => after(SIGNAL_DELAY_MS, resolve));
    }
    if (this.#isInterruption(error)) this.#finish(() => this.#span?.end("unknown", summary(error)));
    else this.#finish(() => this.#threw(this.#timeout ?? error));
  }

  /** Whether the worker has ended the code, which is then no failure of the step. */
  #isInterruption(error: unknown): boolean {
    if (this.grant === undefined || this.#timeout !== undefined) return false;
    if (this.controller.signal.aborted) return true;
    const isRepeatable = this.plan.idempotent === true && !(error instanceof TerminalError);
    return this.instance.environment.isDraining?.() === true && (isRepeatable || diedOfSignal(error));
  }

  #succeeded(value: unknown): void {
    if (this.instance.activity.has(this)) {
      if (this.#timeout !== undefined) this.#warn("succeeded after its timeout, so it is not retried");
      return this.#finish(() => this.#returned(value));
    }
    // The agent settles the step again, and then compensates it.
    if (this.plan.settles !== undefined) return;
    if (this.#isAbandoned || (this.#timeout !== undefined && !this.#isLookingUp)) this.#succeededLate(value);
  }

  /** Handles a success that the role does not get. */
  #succeededLate(value: unknown): void {
    const { instance, plan } = this;
    const limit = this.#isAbandoned ? "round" : "timeout";
    this.#warn(`still ran after its ${limit}, and has succeeded${plan.compensate ? "" : "; its effect stays"}`);
    instance.activity.noteLateSuccess();
    if (plan.compensate === undefined) return;
    if (plan.capturesOf) instance.doubts.noteLateSuccess(plan.key, this.number);
    const release = this.#release;
    this.#release = undefined;
    const undoing = this.#reportLate(instance.start.ledger.reference, value);
    this.place?.keepFor(undoing);
    void undoing.finally(release);
  }

  #reportLate(reference: number, value: unknown): Promise<void> {
    const { instance, plan, identity } = this;
    let result: typeof NO_VALUE;
    try {
      const { contentType, body } = this.#encode(value);
      result = { contentType: contentType + this.#describeUndo(), body };
    } catch {
      // Only this process can compensate it.
      result = NO_VALUE;
    }
    const success = {
      reference,
      role: instance.start.role,
      key: plan.key,
      name: plan.name,
      attempt: this.number,
      origin: identity.key,
      execution: identity.execution,
      idempotent: plan.idempotent === true,
      has_lookup: plan.unknown !== undefined,
      abandoned: this.#isAbandoned,
      unkeyed: this.#isUnkeyed,
      keyed: this.#hasReadKey,
    };
    return reportLate(instance, [success, result], (execution, environment) => this.#undo(value, this.#key, execution, environment));
  }

  /** Returns the error of the compensation. */
  #undo(value: unknown, key: string, execution: string | undefined, environment: Environment): Promise<string | undefined> {
    const { instance, plan } = this;
    const undo = plan.compensate;
    const argument = this.#argument(`undo/${key}`, new AbortController(), execution);
    const effect: Effect = { kind: "compensation", step: plan.name, undo, values: () => [value] };
    const run = (): unknown => undo?.(value as never, argument, ...decodeArguments(plan.recorded));
    const call = async (): Promise<unknown> => await this.#call(run, effect, argument, environment);
    this.#isUndoing = true;
    const ending = scope.run({ instance, attempt: this }, call).then(() => undefined, summary);
    environment.track?.(ending);
    return ending;
  }

  #finish(conclude: () => void): void {
    this.#pulse?.flush();
    this.#clearSilence?.();
    this.instance.activity.finish(this, () => {
      for (const clear of this.#timers) clear();
      conclude();
    });
  }

  #encode(value: unknown): Payload {
    return checkSize(withArguments(exact.encodeShared(value), this.plan.recorded), "it");
  }

  #returned(value: unknown): void {
    if (this.knowsStop) this.instance.memos.put(`partial/${this.plan.key}`, "");
    try {
      this.#complete(undefined, this.#encode(value), undefined, value);
      this.#success = [value];
    } catch (error) {
      const type = error instanceof PayloadTooLarge ? PayloadTooLarge : PayloadError;
      const problem = `the result of step \`${this.plan.name}\` cannot be saved: ${(error as Error).message}`;
      const retry = this.plan.settles !== undefined && this.plan.retry?.allows(error, this.number) === true;
      this.#fail(this.#miss({ cause: "unstorable" }, retry), new type(problem));
    }
  }

  #threw(thrown: unknown, mayRetry = true): void {
    const { plan } = this;
    const facts: Miss = this.#timeout ? { cause: "timed_out" } : factsOf(thrown, plan.refusals ?? [], hasUnansweredRequest(this));
    if (plan.settles !== undefined) {
      this.#foundNothing = this.#isLookingUp && thrown instanceof NotExecuted;
      // Another attempt could overtake one that has timed out.
      const retry = facts.cause !== "timed_out" && !this.#foundNothing && plan.retry?.allows(thrown, this.number) === true;
      return this.#fail(this.#miss(facts, retry), thrown);
    }
    if (plan.compensates !== undefined && thrown instanceof RetryAfter) {
      return this.#fail({ ...this.#miss(facts), delay_ms: thrown.retryAfterMs }, thrown);
    }
    let [error, retry] = [thrown, false];
    try {
      retry = mayRetry && plan.compensates === undefined && (plan.retry ?? ON_REQUEST).allows(thrown, this.number);
    } catch (predicateError) {
      error = predicateError;
    }
    if (this.#isLookingUp && !(error instanceof TerminalError)) {
      const problem = `the lookup of step \`${plan.name}\` failed, so its effect may have happened: ${summary(error)}`;
      error = new OutcomeUnknown(problem, { cause: error });
    }
    this.#fail(this.#miss(facts, Boolean(retry)), error, retry && thrown instanceof RetryAfter ? thrown.retryAfterMs : undefined);
  }

  #miss(facts: Miss, retry = false): Miss {
    const { unknown, capturesOf } = this.plan;
    const lookup = this.#foundNothing ? "empty" : this.#isLookingUp ? "failed" : "unused";
    return { ...facts, lookup: unknown && lookup, retry, keyed: this.#hasReadKey || undefined, ...(capturesOf && { settles_itself: true }) };
  }

  #fail(miss: Miss, error: unknown, delayMs?: number): void {
    if (!(this.controller.signal.reason instanceof CancelledError)) {
      this.#observation?.ending.reject(error);
      if (IS_DEV) process.stderr.write(`step \`${this.plan.name}\` threw ${traceback(error)}\n`);
    }
    this.#complete(miss, failures.encode(error, miss.retry === true, this.instance.app.errors, delayMs), diagnosis(error));
  }

  #complete(failure: Miss | undefined, { contentType, body }: Payload, error: string | undefined, value?: unknown): void {
    const outcome = failure === undefined ? "ok" : failure.cause === "interrupted" || failure.lookup === "failed" ? "unknown" : "error";
    this.#span?.end(outcome, error);
    this.change = outcome === "ok" || contentType !== "" ? this.#findChange?.(outcome !== "ok" && this.#timeout !== undefined) : undefined;
    const payload = { contentType: contentType + (this.change ? CHANGED + this.change.mark : ""), body };
    if (outcome === "ok") payload.contentType += this.#describeUndo();
    const shown = value === undefined ? undefined : payload.contentType === JSON_TYPE ? maskedJson(body) : preview([value]);
    const unkeyed = outcome === "ok" && this.#isUnkeyed ? ({ unkeyed: true } as const) : {};
    (this.grant ?? this.instance.link).write({ type: "complete", request: this.request, outcome, error, preview: shown, failure, ...unkeyed }, payload);
  }

  #describeUndo(): string {
    const { instance, plan } = this;
    if (plan.compensate === undefined || instance.start.undo === undefined) return "";
    const description = instance.compensations.describe(plan.compensate, plan.name);
    if (description !== undefined || instance.start.undo === "try") return description ?? "";
    instance.link.warnOnce(
      `step \`${plan.name}\` cannot be compensated after a rollback or a branch of the runtime, because its compensation ` +
        'has no name of at most 128 bytes; declare it at the top level with `app.compensation("name", fn)`',
    );
    return "";
  }

  #timeoutError(): StepTimeout {
    return new StepTimeout(`step \`${this.plan.name}\` did not finish within ${String(this.plan.timeoutMs)} ms`);
  }

  #warn(text: string): void {
    this.instance.link.log("warning", `step \`${this.plan.name}\` ${text}`);
  }
}

export function unknownError({ name }: StepPlan): OutcomeUnknown {
  return new OutcomeUnknown(
    `a crash interrupted step \`${name}\`, and its effect may have happened; ` +
      "pass `idempotent: true` to run it again, or `unknown` to look up its result",
  );
}

/** Drives one call of `ctx.step`: its attempts, their outcomes, and the waits between them. */

import { AsyncResource } from "node:async_hooks";

import type { Payload } from "../../codecs/envelope.js";
import * as failures from "../../codecs/failures.js";
import { OutcomeUnknown } from "../../errors.js";
import { maskPreview } from "../../masking.js";
import { lineOf } from "../../source/sites.js";
import { failedSteps } from "../replay/cleanups.js";
import { Answer } from "../transport/answer.js";
import type { RunFrame, StepFrame } from "../transport/frames.js";
import { decodeResult, withArguments } from "./arguments.js";
import { RunningAttempt, type StepOwner, unknownError } from "./attempt.js";
import { CHANGED, splitUndo } from "./compensations.js";
import { IN_DOUBT } from "./doubts.js";
import type { Forecast } from "./forecast.js";
import { ADVANCED, type Cursor, refuseRetired, repeatAdvances, retire } from "./iterators.js";
import type { StepPlan } from "./plan.js";

/** The instances in which a step has left a generator half read. */
const retiring = new WeakSet<StepOwner>();

/** Frames drive it, not the code that awaits `answer`, so a side effect is recorded even if the role has moved on. */
export class Step {
  answer: Answer<unknown>;
  firstRequest = 0;
  /** The agent may assign another. */
  readonly #requestedKey: string;
  readonly #caller = new AsyncResource("RekindleStep");
  #attempt: number;
  #request = 0;
  #backingOff = false;
  /** False while all attempts were replayed. */
  #hasRun = false;
  #graceMs: number | undefined;
  #hasCaller = true;
  #isUnwanted = false;
  /** Its last attempt has failed or has a partial result, and no other may follow. */
  #isSpent = false;
  /** The success that no caller has received. */
  #unreceived: [unknown] | undefined;
  /** The run of the current attempt, unless it is replayed. */
  #running: RunningAttempt | undefined;
  /** Its own retries may continue to read these generators. */
  #halfRead: Cursor[] = [];

  constructor(
    private readonly instance: StepOwner,
    /** The instance's steps, by the request of their current attempt or backoff. */
    private readonly pending: Map<number, Step>,
    private plan: StepPlan,
  ) {
    if (retiring.has(instance)) refuseRetired(plan.captures?.iterators() ?? []);
    this.answer = new Answer(instance.gate.isProtected);
    this.#requestedKey = plan.key;
    this.#attempt = (plan.settles ?? 1) - 1;
  }

  /** Requests the first attempt. Returns its `result` if the forecast has that, in which case the agent sends none. */
  begin(forecast: Forecast | undefined): [StepFrame, Payload] | undefined {
    const request = (this.firstRequest = this.instance.requests.next());
    const result = this.pending.size === 0 ? forecast?.take(request, this.plan) : undefined;
    this.#beginAttempt(request, result && true);
    return result;
  }

  #beginAttempt(request = this.instance.requests.next(), foreseen?: true): void {
    const { key, name, idempotent, compensate, compensates, timeoutMs, ledger, post } = this.plan;
    // Without a digest, the agent would describe a function of `step` as one whose arguments are not declared.
    const digest = this.plan.digest ?? (ledger?.opaque ? undefined : ledger?.request);
    const { app, start } = this.instance;
    const portable = start.exposed && start.role.includes("[");
    const attempt = (this.#attempt += 1);
    const signature = attempt === 1 ? this.plan.signature : undefined;
    const begin = !idempotent || compensate !== undefined;
    this.#backingOff = false;
    this.#running = undefined;
    this.#request = request;
    const ahead = signature && true;
    const { origin } = this.plan;
    const sent = foreseen ? undefined : post;
    const address = sent && { session: sent.session, name: sent.name, role: sent.role, content_type: sent.payload?.contentType };
    const place = signature && origin && !foreseen && this.instance.backlog.isMatching ? lineOf(origin) : undefined;
    this.instance.link.write({
      type: "step",
      request,
      key: `${key}/${attempt}`,
      name,
      attempt,
      begin,
      compensates,
      limit: this.plan.limit,
      // The simulated time of a test is the same in every run.
      backoff: this.plan.retry?.backoff(this.instance.environment.mock === undefined),
      grace_ms: compensate === undefined && compensates === undefined ? app.cancelGraceMs : undefined,
      timeout_ms: timeoutMs === undefined ? undefined : Math.min(Math.ceil(timeoutMs), 2 ** 50),
      call: { digest, idempotent: idempotent === true, compensable: compensate !== undefined, ...ledger, portable, signature, place, ahead, foreseen, post: address },
      preview: attempt === 1 ? this.plan.arguments : undefined,
    }, sent?.payload);
    this.pending.set(this.#request, this);
  }

  /** The agent no longer waits for the current attempt. */
  noteAbort(): void {
    this.#running?.grant?.noteAbort();
  }

  /** Lets the current attempt finish, and makes no further one. */
  abandon(): void {
    this.answer.abandon();
    if (this.#backingOff) this.pending.delete(this.#request);
  }

  /** Abandons it, and tells the agent. With `graceMs`, the current attempt gets that long, and a read is interrupted at once. */
  loseCaller(graceMs: number | undefined, interrupted?: true): void {
    if (!this.#hasCaller) return;
    this.#hasCaller = false;
    this.abandon();
    const isRead = this.plan.ledger?.readonly === true;
    if (isRead && graceMs === undefined) return;
    this.instance.link.write({ type: "abandon", key: this.#requestedKey, attempt: this.#attempt, grace_ms: graceMs, interrupted });
    if (graceMs !== undefined) this.interruptAfter(isRead ? 0 : graceMs);
  }

  /** Lets `stepCancelled` return true. */
  noteStopping(): void {
    this.#isUnwanted = true;
    if (this.#running !== undefined) this.#running.isUnwanted = true;
  }

  /** Whether a call is equal to this one, and may take its effect or its further attempts. */
  mayServe({ name, ledger }: StepPlan): boolean {
    const own = this.plan.ledger;
    const isComparable = own?.request !== undefined && !own.opaque && !own.readonly && !ledger?.opaque;
    return isComparable && !this.#isSpent && name === this.plan.name && ledger?.request === own.request;
  }

  /** Gives an abandoned step a new caller. Unless it has succeeded, it continues with its attempts. */
  rejoin(): void {
    this.answer = new Answer(this.instance.gate.isProtected);
    this.#hasCaller = true;
    this.#isUnwanted = false;
    this.#graceMs = undefined;
    this.instance.link.write({ type: "rejoin", key: this.#requestedKey, attempt: this.#attempt });
    if (this.#unreceived !== undefined) this.answer.resolve(this.#unreceived[0]);
    else if (this.pending.has(this.#request)) this.#running?.resume();
    else this.#beginAttempt();
  }

  /** An equal call takes its answer. */
  noteRetry(): void {
    this.#running?.noteRetry();
  }

  /** The runtime has ended the role's round. An attempt with a compensation is undone if it succeeds. */
  outliveRound(): void {
    this.#running?.abandon();
  }

  /** Lets the current attempt run for `graceMs` more at most, unless it has a compensation. */
  interruptAfter(graceMs: number): void {
    if (this.plan.compensate !== undefined || this.#graceMs !== undefined) return;
    this.#graceMs = graceMs;
    this.#running?.interruptAfter(graceMs);
  }

  /** Handles a frame for the current request. */
  receive(header: StepFrame, payload: Payload): void {
    if (header.type !== "fired" && header.assigned !== undefined) {
      this.plan = { ...this.plan, key: header.assigned };
      this.instance.backlog.noteKey(header.assigned);
    }
    if (header.type === "run") return this.#run(header);
    if (this.#running?.grant !== undefined) this.#running.grant.isAnswered = true;
    this.pending.delete(this.#request);
    if (header.type === "fired") return this.#beginAttempt();
    // Only the record is used, so that the first run and a replay behave alike.
    try {
      if (header.outcome === "ok") return this.#succeeded(header.order, payload);
      if (payload.contentType === "") return this.#wasCutShort(header.outcome === "unknown");
      const isInDoubt = payload.contentType.endsWith(IN_DOUBT);
      const [contentType = "", mark] = payload.contentType.slice(0, isInDoubt ? -IN_DOUBT.length : undefined).split(CHANGED);
      if (mark !== undefined) this.#repeat(mark);
      this.instance.doubts.noteOutcome(this.plan, this.#attempt, isInDoubt);
      this.#failed({ contentType, body: payload.body }, header.outcome === "unknown", header.backoff_ms ?? 0);
      if (this.answer.done) this.#retireGenerators();
    } catch (error) {
      this.#throw(error);
    }
  }

  /** Advances the role's iterators as the attempt did. Any other change pauses the role. */
  #repeat(mark: string): void {
    const isAdvance = mark.startsWith(ADVANCED);
    const own = this.#running?.change;
    const halfRead = isAdvance ? repeatAdvances(own?.iterators ?? this.plan.captures?.iterators() ?? [], mark, own === undefined) : undefined;
    if (halfRead !== undefined) return void this.#halfRead.push(...halfRead);
    const values = this.instance.app.recordsArguments ? own?.values : undefined;
    const subject = isAdvance ? "an iterator of the role" : `the role's variable \`${mark}\`${values ? ` (${maskPreview(values)})` : ""}`;
    this.#dispute(`changed ${subject}`, "return the new value from the step instead, or declare a client's fields with `connectionState`");
  }

  #retireGenerators(): void {
    if (this.#halfRead.length === 0) return;
    retiring.add(this.instance);
    const refuse = (): void => this.#dispute("advanced a generator that the role uses again", "pass an array instead");
    for (const generator of this.#halfRead.splice(0)) retire(generator, refuse);
    for (const step of this.pending.values()) refuseRetired(step.plan.captures?.iterators() ?? []);
  }

  #dispute(change: string, remedy: string): void {
    const { instance, plan } = this;
    // A session that is stopping must get through its replay, to register the later compensations.
    if (instance.start.stopping || instance.gate.cancellation !== undefined) return;
    const place = lineOf(plan.origin ?? new Error());
    instance.memos.dispute(`change/${plan.name}`, `step \`${plan.name}\` at ${place} ${change}, and a replay would miss that change; ${remedy}`);
  }

  #throw(error: unknown): void {
    if (error instanceof Object) failedSteps.set(error, this.plan.name);
    this.answer.reject(error);
  }

  /** Handles an attempt that was interrupted, or else never ran. */
  #wasCutShort(mayHaveActed: boolean): void {
    const { idempotent, unknown } = this.plan;
    this.instance.doubts.noteOutcome(this.plan, this.#attempt, mayHaveActed || undefined);
    const canContinue = !mayHaveActed || idempotent === true || unknown !== undefined;
    if (!this.instance.edition.rules.settlesCalls || !canContinue) throw unknownError(this.plan);
    if (!this.answer.done) this.#beginAttempt();
  }

  #succeeded(order: number, { contentType: marked, body }: Payload): void {
    const { instance, plan } = this;
    const { key, name, compensate: undo } = plan;
    const [contentType = "", changed] = splitUndo(marked)[0].split(CHANGED);
    // The copy releases the buffer that the frame was read into.
    if (undo) instance.compensations.add({ key, name, order, result: withArguments({ contentType, body: Buffer.from(body) }, plan.recorded), undo });
    instance.compensations.watch(plan);
    instance.doubts.noteOutcome(plan, this.#attempt, false);
    if (changed !== undefined) this.#repeat(changed);
    this.#retireGenerators();
    if (this.#running?.knowsStop ?? instance.memos.get(`partial/${key}`) !== undefined) {
      this.#isSpent = true;
      if (this.#hasCaller) this.#throw(new OutcomeUnknown(`step \`${name}\` was interrupted because the session is stopping`));
    } else {
      const value = decodeResult({ contentType, body });
      if (!this.#hasCaller) this.#unreceived = [value];
      else instance.losses.noteSuccess(this.#requestedKey, this.answer.promise, value);
      this.answer.resolve(value);
    }
  }

  #failed(payload: Payload, isUnknown: boolean, backoffMs: number): void {
    // A compensation makes one new attempt per incarnation, so the agent's restarts provide the backoff and the limit.
    if (this.plan.compensates !== undefined && !this.#hasRun) return this.#beginAttempt();
    const { retry, delayMs } = failures.decision(payload);
    // After a doubt, an equal call must look the effect up instead of starting afresh.
    this.#isSpent = !retry && !isUnknown;
    if (!retry || this.answer.done || (this.plan.retry ?? delayMs) === undefined) return this.#reject(payload);
    const key = `${this.plan.key}/${this.#attempt}/wait`;
    const ms = delayMs ?? backoffMs;
    if (ms === 0) return this.#beginAttempt();
    this.#backingOff = true;
    this.#request = this.instance.requests.send({ type: "sleep", key, ms });
    this.pending.set(this.#request, this);
  }

  #reject(payload: Payload): void {
    const { app, link, memos } = this.instance;
    const { error } = failures.decode(payload, app.errors, (name) => {
      const problem = `step \`${this.plan.name}\` has a recorded error of the class \`${name}\`, which this code cannot identify`;
      memos.dispute(`class/${name}`, `${problem}; if it was renamed or minified, list it as \`errors: { TheClass, ${name}: TheClass }\``);
    });
    if (this.#hasRun && app.errors.scopeOf(error.constructor.name) !== undefined) {
      link.warnOnce(`the error class \`${error.constructor.name}\` looks minified; list classes by key, as in \`errors: { Declined }\``);
    }
    const type = this.#hasRun ? failures.lostClass(error) : undefined;
    if (type !== undefined) {
      link.warnOnce(
        `\`instanceof ${type}\` is false for the recorded error of step \`${this.plan.name}\`; ` +
          "list that class or a base class in the app's `errors`",
      );
    }
    this.#throw(error);
  }

  #run(frame: RunFrame): void {
    const grant = this.instance.environment.begin?.(this.instance.link.id, frame);
    if (frame.grant !== undefined && grant === undefined) return;
    this.#hasRun = true;
    if (this.plan.capturesOf) this.instance.doubts.noteOrigin(this.plan.key, frame.key);
    const place = this.instance.environment.loan?.()?.take(this.instance.link.id);
    this.#running = new RunningAttempt(this.instance, this.plan, this.#request, this.#attempt, frame, grant, place);
    this.#running.isUnwanted = this.#isUnwanted;
    if (frame.supplied !== undefined) return this.#running.supply(frame.supplied);
    if (frame.timed_out) return this.#running.reportTimeout();
    this.#running.start(this.#caller, frame.lookup === true || (this.plan.settles !== undefined && !this.plan.idempotent));
    if (this.#graceMs !== undefined) this.#running.interruptAfter(this.#graceMs);
  }
}

/** Runs one incarnation of one role of one session: holds its parts, handles the agent's frames for it, and reports how it ends. */

import type { App } from "../app.js";
import { NO_VALUE, type Payload, checkSize } from "../codecs/envelope.js";
import { lostClass } from "../codecs/failures.js";
import * as plain from "../codecs/plain.js";
import { diagnosis, summary, traceback } from "../describe.js";
import { writesCurrentFormat } from "../editions.js";
import { AppError, ReplayDiffers, TerminalError } from "../errors.js";
import type { Current } from "../hooks.js";
import { openTelemetry } from "../tracing.js";
import { Abandonment } from "./abandonment.js";
import type { Caller } from "./calls/caller.js";
import { Checkpoints } from "./calls/checkpoints.js";
import { isOfChild } from "./calls/children.js";
import { RoleContext } from "./calls/context.js";
import type { Host } from "./host.js";
import { Backlog } from "./matching/backlog.js";
import { Decodings } from "./matching/decodings.js";
import { Edition } from "./matching/edition.js";
import { Memos } from "./matching/memos.js";
import { Patches } from "./matching/patches.js";
import { Setup } from "./matching/setup.js";
import { Signatures } from "./matching/signatures.js";
import { Chance } from "./replay/chance.js";
import { Cleanups } from "./replay/cleanups.js";
import { Clock } from "./replay/clock.js";
import { Cursor } from "./replay/cursor.js";
import { Gate } from "./replay/gate.js";
import { Lineage } from "./replay/lineage.js";
import { Progress } from "./replay/progress.js";
import { Requests } from "./replay/requests.js";
import { RoleSpans } from "./replay/spans.js";
import { Uuids } from "./replay/uuids.js";
import { Waits } from "./replay/waits.js";
import { Activity, type Running } from "./steps/activity.js";
import { Compensations } from "./steps/compensations.js";
import { Doubts } from "./steps/doubts.js";
import type { Environment } from "./steps/environment.js";
import { Forecast } from "./steps/forecast.js";
import { settlingStep } from "./steps/ledger.js";
import { Losses, unobservedRace } from "./steps/losses.js";
import { GUARDS_LIMITS } from "./steps/nested-limits.js";
import { Observation } from "./steps/observation.js";
import type { StepPlan } from "./steps/plan.js";
import { type Sources, scope } from "./steps/scope.js";
import { Step } from "./steps/step.js";
import { Answer, type Pending, whenBlocked } from "./transport/answer.js";
import type { Adopted, FromWorker, Start, ToWorker } from "./transport/frames.js";
import { Link } from "./transport/link.js";
import { declaredName } from "./transport/names.js";
import { Outbox } from "./transport/outbox.js";

/** The memo of a role that a timer or I/O of its process has resumed. */
const RACED = "raced";
/** A header has at most 1 MiB. */
const ORDERS_PER_FRAME = 10_000;
const CANCELLED = "the session was cancelled";

/** Runs a role's function and exchanges frames with the agent on its behalf. */
export class Instance implements Caller {
  readonly app: App;
  readonly environment: Environment;
  readonly link: Link;
  readonly outbox: Outbox;
  readonly progress: Progress;
  readonly lineage: Lineage;
  readonly requests: Requests;
  readonly gate: Gate;
  readonly memos: Memos;
  readonly edition: Edition;
  readonly backlog: Backlog;
  readonly patches: Patches;
  readonly setup: Setup;
  readonly decodings: Decodings;
  readonly signatures: Signatures;
  readonly waits: Waits;
  readonly cleanups: Cleanups;
  readonly activity: Activity;
  readonly losses = new Losses(this);
  readonly doubts = new Doubts(this);
  readonly compensations: Compensations;
  readonly checkpoints: Checkpoints;
  context: RoleContext | undefined;
  spans: RoleSpans | undefined;
  readonly #cursor: Cursor;
  #observation: Observation | undefined;
  readonly #steps = new Map<number, Step>();
  readonly #abandonment = new Abandonment(this, this.#steps);
  /** The agent has sent `cancel`, which ends all requests. That follows `stop` and the role's cleanup. */
  #isCancelled = false;
  /** The role is on its way back to the function that an earlier instance has begun. */
  #isResuming = false;
  /** After `abort`, the instance is `aborting` until its running steps have ended. */
  #phase: "live" | "aborting" | "gone" = "live";
  #forecast: Forecast | undefined;
  #isParked = false;
  #seen = 0;
  /** The `order` of the step whose compensation the agent wants next. */
  #turn = -1;
  readonly #unread: [ToWorker, Payload][] = [];
  /** Ends the role, as if its function had thrown. */
  readonly #interruption = new Answer<never>();
  #wake: (() => void) | undefined;
  #sources: Sources | undefined;

  constructor(
    private readonly host: Host,
    id: bigint,
    readonly start: Start,
  ) {
    const onActivity = (): void => host.watch(this);
    this.app = host.app.workflows.get(start.workflow ?? "") ?? host.app;
    this.environment = host.environment;
    this.#cursor = new Cursor(start);
    this.link = new Link(id, start.session, host.write);
    this.outbox = new Outbox(this.link, onActivity);
    const role = this.app.roles.get(declaredName(start.role));
    this.memos = new Memos(this.link, start.ledger.matching, (problem) => this.#stopReplay(problem));
    this.edition = new Edition(start, this.memos);
    this.backlog = new Backlog(start.ledger.matching.recorded);
    const code = `${start.ledger.matching.build ?? ""}/${this.environment.code ?? ""}`;
    this.patches = new Patches(this.memos, writesCurrentFormat() ? code : undefined);
    this.setup = new Setup(this.memos, this.link, !role?.mayDiverge && !start.stopping);
    this.decodings = new Decodings(this.memos, this.backlog, this.link, code, start.incarnation === 1 && start.ledger.matching.recorded === undefined);
    this.signatures = new Signatures(start, this.app.pausesOnChange, this.decodings, this.environment.state);
    this.lineage = new Lineage(start);
    this.progress = new Progress(start, this.backlog, new Uuids(start.ledger, this.link, this.lineage));
    this.requests = new Requests(this.link, this.progress, this.memos, onActivity);
    const onRace = (): void => {
      // The copies of a voting role must send the same frames.
      if (start.replica === undefined) this.memos.putLasting(RACED, "");
    };
    const isInCleanup = (): boolean => scope.getStore()?.isCleanup === true && scope.getStore()?.instance === this;
    this.gate = new Gate(this.link, this.requests, () => this.#answers().length > 0, onRace, isInCleanup);
    this.cleanups = new Cleanups(this.link, this.gate, this.edition, () => this.#notify(), (error) => this.interrupt(error));
    this.waits = new Waits(this);
    const onStragglers = (requests: number[]): void => {
      this.link.writeAlways({ type: "straggling", requests });
    };
    this.activity = new Activity(onActivity, () => this.#notify(), onStragglers);
    this.compensations = new Compensations(this.app.compensations);
    this.checkpoints = new Checkpoints(this, role, () => this.#isQuiet());
  }

  get sources(): Sources | undefined {
    const { start, progress, memos } = this;
    if (this.context === undefined || this.gate.isClosed || start.ledger.nondeterministic) return undefined;
    if (this.#sources !== undefined) return this.#sources;
    const clock = new Clock(progress, memos, this.environment.mock !== undefined || start.replica !== undefined);
    return (this.#sources = {
      clock,
      chance: new Chance(progress, memos, this.lineage),
      isReplaying: () => !progress.isLive && !this.gate.isClosed,
      hasPendingCalls: () => this.#answers().length > 0,
    });
  }

  /** Whether it waits for a call or a step, and not only for something outside the session. */
  get isBlocked(): boolean {
    return !this.activity.isHeld && (this.gate.isClosed || this.#answers().length > 0);
  }

  /** Whether it replays code that timers or I/O outside `ctx` have resumed. */
  get replaysRace(): boolean {
    return this.backlog.isMatching && this.memos.get(RACED) !== undefined;
  }

  /** Whether the agent may be waiting for `idle`, and the record shows that only frames resume the role. */
  get reportsIdleAtOnce(): boolean {
    if (!this.backlog.isMatching || !this.signatures.isUsed) return false;
    return !this.start.ledger.matching.unsigned && this.start.replica === undefined && this.memos.get(RACED) === undefined;
  }

  describe(attempt?: Running): Current {
    return {
      app: this.host.app.name,
      workflow: this.start.workflow || undefined,
      session: this.start.session,
      role: this.start.role,
      step: attempt?.step,
      attempt: attempt?.shownNumber,
      replaying: attempt === undefined && this.#cursor.isReplaying,
    };
  }

  run(input: Payload, checkpoint: Payload | undefined, adopted: Adopted[]): void {
    this.#seen = (checkpoint === undefined ? 1 : 2) + adopted.length;
    const { code } = this.environment;
    if (code !== undefined) this.link.write({ type: "memo", key: "code", value: code });
    this.gate.beginTurn();
    scope
      .run({ instance: this }, () => this.#live(this.#callRole(input, checkpoint, adopted)))
      .catch((error: unknown) => this.#fail(error));
  }

  step(plan: StepPlan): Promise<unknown> {
    const leftover = plan.settles === undefined ? (this.#abandonment.claim(plan) ?? this.losses.races.claim(plan)?.step) : undefined;
    leftover?.noteRetry();
    if (leftover !== undefined) return leftover.answer.promise;
    const step = new Step(this, this.#steps, plan);
    this.losses.noteCall(step, plan);
    const result = step.begin(this.#phase === "live" && !this.#isParked ? this.#forecast : undefined);
    if (result === undefined) {
      this.#forecast = undefined;
    } else {
      this.#unread.push(result);
      // Like the agent's answer, it follows the ticks of this turn.
      setImmediate(() => this.#phase === "live" && this.host.deliverTo(this));
    }
    return step.answer.promise;
  }

  /** Handles a rejection of the role's code that nothing awaits. */
  interrupt(error: unknown): void {
    this.#interruption.reject(error);
  }

  /** Tells the agent if the instance can do nothing until a request is answered. */
  reportIfIdle(): void {
    const waits = this.#steps.size > 0 || this.waits.hasRequests || !this.outbox.isEmpty;
    const isBusy = this.activity.isBusy || this.#unread.length > 0;
    if (waits && !isBusy) this.link.write({ type: "idle", seen: this.#seen });
  }

  /** Queues a frame for `deliverNext`. */
  receive(header: ToWorker, payload: Payload): void {
    this.#seen += 1;
    if (header.type === "abort") this.#abort(header.abandoned === true, header.stopping === true);
    else if (this.#phase === "live") this.#unread.push([header, payload]);
  }

  /** Detaches permanently. The role stays suspended while attempts with a grant run, which may use its resources. */
  park(): void {
    if (this.#isParked) return;
    this.#isParked = true;
    this.host.remove(this, undefined, []);
    this.#unread.length = 0;
    this.link.detach();
    this.outbox.waive();
    void Promise.all(this.activity.grants.map((grant) => grant.concluded.promise)).then(() => this.#abort(true, true));
  }

  /** Hands over one queued frame. Returns whether more are queued. */
  deliverNext(): boolean {
    if (this.#isResuming && this.#unread[0]?.[0].type === "stop") return false;
    const next = this.#unread.shift();
    if (next === undefined) return false;
    const [header, payload] = next;
    if (header.type === "forecast") {
      // A timer or I/O that has overtaken a step needs the time of a round trip to do so again.
      this.#forecast = this.memos.get(RACED) === undefined ? new Forecast(header, payload.body) : undefined;
      return this.deliverNext();
    }
    if (header.type !== "run" && header.type !== "due") {
      this.gate.beginTurn();
      this.losses.beginTurn("request" in header ? header.request : undefined, this.requests.last, header.type === "result" || header.type === "child");
    }
    this.spans?.noteFrame(header.type);
    this.lineage.noteFrame(header.type);
    this.backlog.noteFrame(header.type);
    this.#cursor.noteFrame(header.type);
    if ("now" in header) this.progress.advanceClock(header.now);
    if (header.type === "result" || (header.type === "child" && this.waits.children.isWanted(header.request)))
      this.#abandonment.noteOutcome(header.request);
    this.waits.deliver(header, payload);
    switch (header.type) {
      case "run":
      case "result":
      case "fired":
        this.#steps.get(header.request)?.receive(header, payload);
        break;
      case "compensate":
        this.#turn = header.order;
        break;
      case "credit":
        this.outbox.grant(header.bytes);
        break;
      case "due":
        this.checkpoints.makeDue(header);
        break;
      case "stop":
      case "cancel":
        // A restored role may not have seen an abandoned timer fire, and these frames carry no time.
        this.progress.advanceClock(this.start.now);
        if (header.type === "stop") this.#stop(header.reason || CANCELLED);
        else this.#cancel(header.reason || CANCELLED);
        break;
    }
    this.#notify();
    return this.#unread.length > 0;
  }

  /** Reacts to the end of a step attempt, or to a frame. */
  #notify(): void {
    if (this.#phase === "live") this.#wake?.();
    else if (this.#phase === "aborting" && !this.activity.isBusy) this.#confirmAbort();
  }

  async #until(condition: () => boolean): Promise<void> {
    while (!condition()) await new Promise<void>((resolve) => (this.#wake = resolve));
  }

  async #live(role: Promise<Payload>): Promise<void> {
    const { result, error } = await this.#play(role);
    if (!this.#isCancelled) {
      const compensations = !this.compensations.isEmpty || !this.doubts.isEmpty;
      this.activity.reportStragglers();
      this.link.write({ type: "done", compensations, error }, result);
      if (compensations) await this.#until(() => this.#isCancelled);
    }
    if (this.#isCancelled) {
      for (const plan of this.doubts.plans()) await this.step(plan).catch(() => undefined);
      this.compensations.checkVariables(this.memos);
      await this.#compensate();
      this.doubts.checkUnreachable();
      this.activity.reportStragglers();
      this.link.write({ type: "done", compensations: false });
    }
    if (this.#phase === "live") this.#leave();
  }

  /** Runs the compensations in the order that the agent decides. */
  async #compensate(): Promise<void> {
    const left = this.compensations.plans();
    const orders = [...left.keys()];
    while (orders.length > 0) this.link.write({ type: "compensable", orders: orders.splice(0, ORDERS_PER_FRAME), more: orders.length > 0 });
    while (left.size > 0) {
      await this.#until(() => left.has(this.#turn));
      const plan = left.get(this.#turn) as StepPlan;
      left.delete(this.#turn);
      await this.step(plan);
    }
  }

  /** Waits until the role and its steps have ended. Returns its result, or the error that fails the session. */
  async #play(role: Promise<Payload>): Promise<{ result?: Payload; error?: string }> {
    const interruptible = unobservedRace([role, this.#interruption.promise]);
    const [ending] = await Promise.allSettled([interruptible]);
    if (ending.status === "rejected") this.#announce(ending.reason);
    this.#observation?.ending.resolve();
    this.#endResumption();
    const hasFailed = ending.status === "rejected";
    const isTerminal = hasFailed && (ending.reason instanceof TerminalError || (this.edition.rules.failsWithChild && isOfChild(ending.reason)));
    const hasCrashed = hasFailed && !isTerminal && !this.gate.cancellation && !this.start.stopping;
    if (hasFailed && this.gate.cancellation && this.edition.rules.settlesCalls && !this.#isStop(ending.reason)) {
      this.cleanups.reportFailure(ending.reason);
    }
    if (this.gate.cancellation !== undefined || (this.cleanups.isRunning && !hasCrashed)) await this.#finishCleanups(hasFailed);
    this.gate.close();
    // A restart takes the calls of a crashed role up again.
    if (!hasCrashed && !this.#isCancelled) this.#abandonment.end(hasFailed || this.gate.cancellation !== undefined, false);
    for (const answer of this.#answers()) answer.abandon();
    const returnsSignals = ending.status === "fulfilled";
    if (returnsSignals) this.waits.inbox.withdrawAll();
    if (hasCrashed) for (const request of this.link.holdback.withdraw()) this.#steps.delete(request);
    for (const step of this.#steps.values()) {
      step.abandon();
      if (isTerminal) this.activity.noteStopping();
      // The agent cannot apply the grace period, because it learns of the error only after the steps.
      if (isTerminal) step.interruptAfter(this.app.cancelGraceMs);
    }
    await this.#until(() => this.#steps.size === 0 && this.outbox.isEmpty && !this.activity.isHeld && !this.waits.children.isSettling);
    if (returnsSignals) {
      await this.#until(() => !this.waits.inbox.hasRequests);
      this.waits.inbox.reportUnread();
    }
    if (ending.status === "fulfilled" && this.gate.cancellation === undefined) this.losses.report();
    if (ending.status === "fulfilled") return { result: ending.value };
    const error: unknown = ending.reason;
    if (this.#isStop(error)) return {};
    this.spans?.noteFailure(summary(error));
    if (!isTerminal && this.gate.cancellation === undefined && !this.start.stopping) throw error;
    this.link.log("error", traceback(error));
    return isTerminal ? { error: summary(error).replace(/^TerminalError: /, "") } : {};
  }

  /** After a stop, `Promise.all` rejects while its other branches still clean up. Without one, only the cleanups continue. */
  async #finishCleanups(hasFailed: boolean): Promise<void> {
    if (this.gate.cancellation === undefined) {
      this.cleanups.makeExclusive();
      this.#abandonment.end(hasFailed, true);
      for (const answer of this.#answers()) if (!answer.isProtected) answer.abandon();
    }
    const stepsCleanUp = (): boolean => this.#isCancelled && !this.edition.rules.settlesCalls && this.#steps.size > 0;
    const isOver = (): boolean => !stepsCleanUp() && (!this.cleanups.isRunning || this.gate.isClosed);
    do {
      await this.#until(isOver);
      await new Promise<void>(whenBlocked);
    } while (!isOver());
  }

  /** Whether the error only passes the session's stop on. */
  #isStop(error: unknown): boolean {
    if (this.gate.cancellation === undefined) return false;
    return error === this.gate.cancellation || (error instanceof AggregateError && error.errors.every((it) => this.#isStop(it)));
  }

  #announce(error: unknown): void {
    if (this.#isStop(error)) return;
    this.environment.onRoleError?.(this.link.id, error);
    if (!this.#cursor.repeats(summary(error))) this.#observation?.ending.reject(error);
  }

  #observe(code: () => Promise<unknown>): Promise<unknown> {
    if (this.app.roleHooks.length === 0) return code();
    this.#observation = new Observation(this.app.roleHooks, this.describe(), this.link);
    return this.#observation.run(code);
  }

  async #callRole(input: Payload, checkpoint: Payload | undefined, adopted: Adopted[]): Promise<Payload> {
    const name = declaredName(this.start.role);
    const role = this.app.roles.get(name);
    if (role === undefined) throw new AppError(`app \`${this.app.name}\` has no code for the role \`${name}\``);
    const what = `the input of role \`${name}\``;
    const hasRun = checkpoint !== undefined || adopted.length > 0 || this.backlog.isOutstanding(0);
    const value = terminal(`${what} does not decode`, () => this.decodings.input(what, input, role.input, hasRun));
    const context = new RoleContext(this, checkpoint !== undefined);
    if (checkpoint !== undefined) this.checkpoints.restore(checkpoint);
    // Emptying the list releases the buffers that its frames were read into.
    this.compensations.adopt(adopted.splice(0));
    if (!hasRun) this.edition.begin();
    this.checkpoints.followEdition();
    if (!hasRun && this.app.limits.size > 0) this.memos.putLasting(GUARDS_LIMITS, "");
    const settle = this.start.ledger.settle;
    const isFirstRun = this.start.incarnation === 1 && !hasRun;
    const neverStarts = this.start.stopping && isFirstRun;
    if ((neverStarts || this.start.undo === "only") && settle === undefined) return NO_VALUE;
    this.#isResuming = !isFirstRun && settle === undefined;
    // What the load starts belongs to the process, not to this instance.
    if (role.load !== undefined) await scope.exit(role.load);
    // The agent aborts the instance instead of answering.
    if (settle !== undefined) return this.step(settlingStep(settle, this.edition.rules)).then(() => NO_VALUE);
    const api = openTelemetry();
    this.spans = api && new RoleSpans(api, this.app.name, this.start);
    if (context.recovery !== undefined && role.onRecovery !== undefined) await role.onRecovery(context.recovery);
    if (isFirstRun && this.cleanups.refusal !== undefined) return NO_VALUE;
    this.#endResumption();
    this.context = context;
    const run = (): Promise<unknown> => this.#observe(() => role.run(context, value));
    const result = await (this.spans ? this.spans.run(run) : run());
    if (name !== this.app.resultRole && !this.environment.returnsEveryResult) return NO_VALUE;
    // The copies of a role compare their results, as do the runs of a test, and a restored role may share other objects. A child's id has a colon.
    const isCompared = this.start.replica !== undefined || (this.environment.mock !== undefined && !this.start.session.includes(":"));
    const { keepsTypes } = this.edition.lifelong;
    const options = { keepsTypes, keepsReferences: keepsTypes && !isCompared };
    return terminal(`the result of role \`${name}\` cannot be saved`, () => checkSize(plain.encode(result, options), "it"));
  }

  /** Hands over a stop that has waited for the role's function. */
  #endResumption(): void {
    if (this.#isResuming && this.#unread.length > 0) this.host.deliverTo(this);
    this.#isResuming = false;
  }

  /** Ends the role even if its code catches the error. Running steps are recorded first. */
  #stopReplay(problem: string): never {
    const error = new ReplayDiffers(problem);
    this.gate.close();
    this.interrupt(error);
    if (!this.activity.isBusy) {
      this.link.holdback.withdraw();
      this.#fail(error);
    }
    throw error;
  }

  #fail(error: unknown): void {
    if (this.#phase !== "live") return;
    const type = lostClass(error);
    const hint = type === undefined ? "" : ` (to catch it by class, list ${type} in the app's \`errors\`)`;
    const failure: FromWorker = { type: "failed", error: diagnosis(error) + hint, traceback: traceback(error) };
    if (error instanceof ReplayDiffers) failure.diverged = true;
    this.link.write(failure);
    this.#leave(failure);
  }

  #leave(failure?: FromWorker): void {
    this.#close("gone");
    this.host.remove(this, failure, this.#unread.splice(0));
  }

  /** The answers that the role still waits for. */
  #answers(): Pending[] {
    const steps = [...this.#steps.values()].map((step) => step.answer);
    return [...this.waits.answers(), ...this.outbox.answers(), ...steps].filter((answer) => !answer.done);
  }

  #isQuiet(): boolean {
    const { mailbox, inbox } = this.waits;
    return this.#steps.size === 0 && mailbox.isEmpty && inbox.isEmpty && this.#answers().length === 0;
  }

  #forgetRequests(): Pending[] {
    const answers = this.#answers();
    for (const requests of [this.waits, this.outbox, this.#steps]) requests.clear();
    return answers;
  }

  #stop(reason: string): void {
    this.link.write({ type: "stopped" });
    this.edition.noteStop();
    this.#abandonment.stop(this.gate.stop(reason));
  }

  #cancel(reason: string): void {
    this.link.write({ type: "cancelled" });
    this.activity.noteCleanup();
    if (this.#isCancelled) return;
    this.#isCancelled = true;
    const pending = this.#forgetRequests();
    this.cleanups.allowFor(pending.length);
    this.gate.cancel(reason, pending);
  }

  /**
   * A function cannot be stopped from outside. It is never resumed instead, and running steps are waited for unless
   * their round is abandoned.
   */
  #abort(isAbandoned: boolean, isStopping: boolean): void {
    if (!this.#isParked) for (const step of this.#steps.values()) step.noteAbort();
    this.#close("aborting");
    this.#unread.length = 0;
    if (isAbandoned && !isStopping) for (const step of this.#steps.values()) step.outliveRound();
    for (const answer of this.#forgetRequests()) answer.abandon();
    this.activity.abort(isAbandoned);
    if (isStopping || !isAbandoned) this.activity.reportStragglers();
    if (isAbandoned || !this.activity.isBusy) this.#confirmAbort();
  }

  #confirmAbort(): void {
    this.link.writeAlways({ type: "aborted" });
    this.#leave();
  }

  #close(phase: "aborting" | "gone"): void {
    this.#phase = phase;
    this.#observation?.ending.resolve();
    this.gate.close();
    this.link.close();
  }
}

/** Runs a conversion whose failure a restart would only repeat. */
function terminal<T>(problem: string, convert: () => T): T {
  try {
    return convert();
  } catch (error) {
    if (error instanceof ReplayDiffers) throw error;
    throw new TerminalError(`${problem}: ${(error as Error).message}`);
  }
}

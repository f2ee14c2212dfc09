/** One incarnation of one role of one session: its requests and how it ends. */

import type { App } from "../app.js";
import { NO_VALUE, type Payload, checkSize } from "../codecs/envelope.js";
import * as plain from "../codecs/plain.js";
import { summary, traceback } from "../describe.js";
import { after } from "../durations.js";
import { AppError, CancelledError, ReplayDiffers, StepError, TerminalError } from "../errors.js";
import { openTelemetry } from "../tracing.js";
import { Answer, type Pending, whenBlocked } from "./answer.js";
import type { RunningAttempt } from "./attempt.js";
import { RoleContext } from "./calls.js";
import type { ChildNews } from "./children.js";
import { type Adopted, type Compensation, adoptCompensation, undoingStep } from "./compensations.js";
import type { FromWorker, Request, Start, Take, ToWorker } from "./frames.js";
import type { Host } from "./host.js";
import { Inbox } from "./inbox.js";
import { type Delivery, Mailbox } from "./mailbox.js";
import { declaredName } from "./names.js";
import { Outbox } from "./outbox.js";
import { Progress } from "./progress.js";
import { scope } from "./scope.js";
import { lineOf } from "./sites.js";
import { RoleSpans } from "./spans.js";
import { Step, type StepPlan } from "./steps.js";

const LOG_CHARACTERS = 16_000;

/** Runs a role's function and exchanges frames with the agent on its behalf. */
export class Instance {
  readonly app: App;
  readonly progress: Progress;
  readonly mailbox = new Mailbox();
  readonly inbox: Inbox = new Inbox(this);
  readonly outbox = new Outbox((header, payload) => this.write(header, payload));
  readonly timers = new Map<number, Answer<void>>();
  /** The requests that the start or the end of a child session answers. */
  readonly children = new Map<number, Answer<ChildNews>>();
  /** By the request of their current attempt or backoff. */
  readonly steps = new Map<number, Step>();
  readonly running = new Set<RunningAttempt>();
  compensations: Compensation[] = [];
  context: RoleContext | undefined;
  spans: RoleSpans | undefined;
  nowMs: number;
  checkpointDue = false;
  /** While positive, the role is at a place to which it could not return from a checkpoint. */
  checkpointHolds = 0;
  /** The role continues in another process after its next checkpoint. */
  stopsAtCheckpoint = false;
  /** Set by `cancel`. */
  cancellation: CancelledError | undefined;
  /** Whether `cancel` found no pending call to reject, so that the next call must throw. */
  owesCancellation = false;
  /** The role's code may no longer call the agent, because the role has failed or ended. */
  closed = false;
  /** Counts the times that the role's code was resumed. */
  turns = 0;
  /** The role runs because of a frame, and has not blocked since. */
  #isInTurn = false;
  readonly #warnings = new Set<string>();
  #adopted: readonly Adopted[] = [];
  #holds = 0;
  #aborted = false;
  #isAbandoned = false;
  /** Sends the checkpoint that the role has saved last. */
  #unsentCheckpoint: (() => void) | undefined;
  #gone = false;
  #seen = 0;
  #requests = 0;
  readonly #inbox: [ToWorker, Payload][] = [];
  /** Ends the role, as if its function had thrown. */
  readonly #interruption = new Answer<never>();
  #stopped: Answer<void> | undefined;
  #wake: (() => void) | undefined;

  constructor(
    private readonly host: Host,
    readonly id: bigint,
    readonly start: Start,
  ) {
    this.app = host.app.workflows.get(start.workflow ?? "") ?? host.app;
    this.progress = new Progress(start);
    this.nowMs = start.now;
  }

  run(input: Payload, checkpoint: Payload | undefined, adopted: readonly Adopted[]): void {
    this.#seen = (checkpoint === undefined ? 1 : 2) + adopted.length;
    this.#adopted = adopted;
    this.#beginTurn();
    scope.run({ instance: this }, () => this.#live(input, checkpoint)).catch((error: unknown) => this.#fail(error));
  }

  /** Sends a frame, unless the agent has given up on the instance. */
  write(header: FromWorker, payload?: Payload): void {
    if (header.type !== "log") this.#sendCheckpoint();
    if (!this.#aborted && !this.#gone) this.host.write(this.id, header, payload);
  }

  /** Sends a checkpoint once the role makes a call or blocks. */
  writeCheckpointLater(encode: () => Payload): void {
    this.#sendCheckpoint();
    this.#unsentCheckpoint = () => this.write({ type: "checkpoint" }, encode());
    whenBlocked(() => this.#sendCheckpoint());
  }

  #sendCheckpoint(): void {
    const send = this.#unsentCheckpoint;
    this.#unsentCheckpoint = undefined;
    send?.();
  }

  /** Gives a step a new idempotency key, in case it runs again. Even an aborted instance reports that. */
  reportUndone({ key, name }: StepPlan): void {
    this.host.write(this.id, { type: "log", level: "info", text: `step \`${name}\` was compensated`, undone: key });
  }

  /** Sends a request and returns its number. */
  request(request: Request): number {
    this.write({ ...request, request: this.nextRequest() });
    return this.#requests;
  }

  /** Returns the number of a request that the caller is about to send. */
  nextRequest(): number {
    this.progress.noteCall();
    this.host.watch(this);
    return (this.#requests += 1);
  }

  /** Returns several messages from the members of a family. */
  receiveBatch(family: string, take: Take): Promise<Delivery[]> {
    return this.mailbox.receiveBatch(this.request({ type: "receive", from: family, take }));
  }

  /** Sends a frame that costs credit. */
  emit(header: FromWorker, payload: Payload): Promise<void> {
    this.host.watch(this);
    return this.outbox.emit(header, payload);
  }

  step(plan: StepPlan): Promise<unknown> {
    const step = new Step(this, plan);
    step.beginAttempt();
    return step.answer.promise;
  }

  /** Keeps the instance from ending or being evicted, for `ms` or until the returned function is called. */
  hold(ms: number): () => void {
    let isHeld = true;
    const release = (): void => {
      if (!isHeld) return;
      isHeld = false;
      clear();
      this.#holds -= 1;
      this.host.watch(this);
      this.notify();
    };
    const clear = after(ms, release);
    this.#holds += 1;
    return release;
  }

  /** Waits at a checkpoint until `abort` or `cancel`. */
  stop(): Promise<void> {
    return (this.#stopped = new Answer<void>()).promise;
  }

  /** Adds a line to the session's log, or to the agent's if the instance has ended. */
  log(level: string, text: string): void {
    const line = text.slice(0, LOG_CHARACTERS);
    if (this.#aborted || this.#gone) process.stderr.write(`${level}: ${this.start.session}: ${line}\n`);
    else this.write({ type: "log", level, text: line });
  }

  /**
   * Notices that something other than the agent, such as `setTimeout`, resumed the role while a call was pending. A replay
   * answers that call at once, so the race could have another winner. A timer records the event: the agent then holds
   * back the later answers until the replay has come here too, and stops it if it does not.
   */
  checkTurn(origin?: Error): void {
    if (this.#isInTurn || this.closed) return;
    this.#beginTurn();
    if (this.#answers().length === 0) return;
    const line = lineOf(origin ?? new Error());
    const cause = `a timer or I/O outside ctx overtook a pending ctx call before ${line}`;
    this.write({ type: "sleep", request: (this.#requests += 1), key: this.progress.key(cause), ms: 0 });
    this.warnOnce(`${cause}. A replay may stop there; use \`ctx.sleep\`, a \`timeout\` option or a step instead`);
  }

  warnOnce(text: string): void {
    if (!this.#warnings.has(text)) this.log("warning", text);
    this.#warnings.add(text);
  }

  /** Rejects a call when the signal aborts. */
  rejectOn(signal: AbortSignal | undefined, answer: Pending & { promise: Promise<unknown> }): void {
    if (signal === undefined) return;
    const origin = new Error();
    const abort = (): void => {
      if (!answer.done) this.checkTurn(origin);
      answer.reject(signal.reason);
    };
    const release = (): void => signal.removeEventListener("abort", abort);
    signal.addEventListener("abort", abort);
    answer.promise.then(release, release);
  }

  /** Handles a rejection of the role's code that nothing awaits. */
  interrupt(error: unknown): void {
    this.#interruption.reject(error);
  }

  /** Whether nothing is pending except abandoned timers, which a checkpoint drops. */
  get canCheckpoint(): boolean {
    const isQuiet = this.steps.size === 0 && this.mailbox.isEmpty && this.inbox.isEmpty && this.#answers().length === 0;
    return isQuiet && this.cancellation === undefined && this.checkpointHolds === 0;
  }

  /** Tells the agent if the instance can do nothing until a request is answered. */
  reportIfIdle(): void {
    const requests = this.steps.size + this.timers.size + this.children.size;
    const waits = requests > 0 || this.mailbox.hasRequests || this.inbox.hasRequests || !this.outbox.isEmpty;
    const isBusy = this.running.size > 0 || this.#holds > 0 || this.#inbox.length > 0;
    if (waits && !isBusy) this.write({ type: "idle", seen: this.#seen });
  }

  /** Queues a frame for `deliverNext`. */
  receive(header: ToWorker, payload: Payload): void {
    this.#seen += 1;
    if (header.type === "abort") this.#abort(header.abandoned === true, header.stopping === true);
    else if (!this.#aborted) this.#inbox.push([header, payload]);
  }

  /** Hands over one queued frame. Returns whether more are queued. */
  deliverNext(): boolean {
    const next = this.#inbox.shift();
    if (next === undefined) return false;
    const [header, payload] = next;
    if (header.type !== "run" && header.type !== "due") this.#beginTurn();
    this.spans?.noteFrame(header.type);
    if ("now" in header) this.nowMs = Math.max(this.nowMs, header.now);
    switch (header.type) {
      case "message":
        if (header.taken !== undefined) this.progress.noteTaken(header.taken);
        this.mailbox.deliver(header, payload);
        break;
      case "child":
        this.children.get(header.request)?.resolve({ ...header, payload });
        this.children.delete(header.request);
        break;
      case "signal":
        this.inbox.deliver(header.request, { number: header.number, payload });
        break;
      case "run":
      case "result":
      case "fired":
        this.steps.get(header.request)?.receive(header, payload);
        this.timers.get(header.request)?.resolve();
        this.timers.delete(header.request);
        this.inbox.deliver(header.request, undefined);
        break;
      case "credit":
        this.outbox.grant(header.bytes);
        break;
      case "due":
        this.checkpointDue = true;
        this.stopsAtCheckpoint ||= header.stop === true;
        break;
      case "cancel":
        // A restored role may not have seen an abandoned timer fire, and `cancel` carries no time.
        this.nowMs = Math.max(this.nowMs, this.start.now);
        this.#cancel(header.reason || "the session was cancelled");
        break;
    }
    this.notify();
    return this.#inbox.length > 0;
  }

  /** Reacts to the end of a step attempt, or to a frame. */
  notify(): void {
    if (!this.#aborted) return this.#wake?.();
    if (this.running.size === 0 && (this.#holds === 0 || this.#isAbandoned) && !this.#gone) {
      this.host.write(this.id, { type: "aborted" });
      this.#leave();
    }
  }

  #beginTurn(): void {
    const turn = (this.turns += 1);
    this.#isInTurn = true;
    // Streams and other sources of the standard library continue in further ticks.
    setImmediate(() => (this.#isInTurn &&= this.turns !== turn));
  }

  async #until(condition: () => boolean): Promise<void> {
    while (!condition()) await new Promise<void>((resolve) => (this.#wake = resolve));
  }

  async #live(input: Payload, checkpoint: Payload | undefined): Promise<void> {
    const { result, error } = await this.#play(input, checkpoint);
    if (this.cancellation === undefined) {
      this.write({ type: "done", compensations: this.compensations.length > 0, error }, result);
      if (this.compensations.length > 0) await this.#until(() => this.cancellation !== undefined);
    }
    if (this.cancellation !== undefined) {
      for (const compensation of this.compensations.sort((a, b) => b.order - a.order)) {
        await this.step(undoingStep(compensation));
      }
      this.write({ type: "done", compensations: false });
    }
    if (!this.#aborted) this.#leave();
  }

  /** Runs the role until its steps have ended. Returns its result, or the error that fails the session. */
  async #play(input: Payload, checkpoint: Payload | undefined): Promise<{ result?: Payload; error?: string }> {
    const role = Promise.race([this.#callRole(input, checkpoint), this.#interruption.promise]);
    const [ending] = await Promise.allSettled([role]);
    // After `cancel`, `Promise.all` rejects while its other branches still run cleanup steps.
    while (this.cancellation !== undefined) {
      await new Promise<void>(whenBlocked);
      if (this.steps.size === 0) break;
      await this.#until(() => this.steps.size === 0);
    }
    this.closed = true;
    for (const answer of this.#answers()) answer.abandon();
    const isTerminal = ending.status === "rejected" && ending.reason instanceof TerminalError;
    for (const step of this.steps.values()) {
      step.abandon();
      // The agent cannot apply the grace period, because it learns of the error only after the steps.
      if (isTerminal) step.interruptAfter(this.app.cancelGraceMs);
    }
    await this.#until(() => this.steps.size === 0 && this.outbox.isEmpty && this.#holds === 0);
    if (ending.status === "fulfilled") return { result: ending.value };
    const error: unknown = ending.reason;
    if (error === this.cancellation && error !== undefined) return {};
    this.spans?.noteFailure(summary(error));
    if (!(error instanceof TerminalError) && this.cancellation === undefined && !this.start.stopping) throw error;
    this.log("error", traceback(error));
    return error instanceof TerminalError ? { error: summary(error).replace(/^TerminalError: /, "") } : {};
  }

  async #callRole(input: Payload, checkpoint: Payload | undefined): Promise<Payload> {
    const name = declaredName(this.start.role);
    const role = this.app.roles.get(name);
    if (role === undefined) throw new AppError(`app \`${this.app.name}\` has no code for the role \`${name}\``);
    const value = terminal(`the input of role \`${name}\` does not decode`, () => plain.decode(input, role.input));
    const context = new RoleContext(this, role, checkpoint);
    const known = new Set(this.compensations.map(({ order }) => order));
    for (const adopted of this.#adopted) {
      if (!known.has(adopted[0].order)) this.compensations.push(adoptCompensation(adopted, this.app));
    }
    this.#adopted = [];
    if (this.start.undo === "only") return NO_VALUE;
    // What the load starts belongs to the process, not to this instance.
    if (role.load !== undefined) await scope.exit(role.load);
    const api = openTelemetry();
    this.spans = api && new RoleSpans(api, this.app.name, this.start);
    if (context.recovery !== undefined && role.onRecovery !== undefined) await role.onRecovery(context.recovery);
    this.context = context;
    const result = await (this.spans ? this.spans.run(() => role.run(context, value)) : role.run(context, value));
    if (name !== this.app.resultRole) return NO_VALUE;
    return terminal(`the result of role \`${name}\` cannot be saved`, () => checkSize(plain.encode(result), "it"));
  }

  #fail(error: unknown): void {
    if (this.#aborted) return;
    const type = error instanceof StepError ? error.type : undefined;
    const hint = type === undefined ? "" : ` (to catch it by class, list ${type} in the app's \`errors\`)`;
    const failure: FromWorker = { type: "failed", error: summary(error) + hint, traceback: traceback(error) };
    if (error instanceof ReplayDiffers) failure.diverged = true;
    this.write(failure);
    this.#leave(failure);
  }

  #leave(failure?: FromWorker): void {
    this.closed = this.#gone = true;
    this.host.remove(this, failure, this.#inbox.splice(0));
  }

  /** The answers that the role still waits for. */
  #answers(): Pending[] {
    const steps = [...this.steps.values()].map((step) => step.answer);
    const waits: Pending[] = [...this.timers.values(), ...this.children.values(), ...this.inbox.answers()];
    if (this.#stopped) waits.push(this.#stopped);
    return [...this.mailbox.answers(), ...waits, ...this.outbox.answers(), ...steps].filter((answer) => !answer.done);
  }

  #forgetRequests(): Pending[] {
    const answers = this.#answers();
    for (const requests of [this.mailbox, this.timers, this.children, this.outbox, this.steps]) requests.clear();
    this.inbox.clear();
    return answers;
  }

  #cancel(reason: string): void {
    this.write({ type: "cancelled" });
    if (this.cancellation !== undefined) return;
    this.cancellation = new CancelledError(reason);
    const answers = this.#forgetRequests();
    this.owesCancellation = answers.length === 0;
    for (const answer of answers) answer.reject(this.cancellation);
  }

  /**
   * A function cannot be stopped from outside. It is never resumed instead, and running steps are waited for unless
   * their round is abandoned.
   */
  #abort(isAbandoned: boolean, isStopping: boolean): void {
    this.closed = this.#aborted = true;
    this.#isAbandoned = isAbandoned;
    this.#inbox.length = 0;
    if (isAbandoned && !isStopping) for (const step of this.steps.values()) step.outliveRound();
    for (const answer of this.#forgetRequests()) answer.abandon();
    for (const { controller } of this.running) controller.abort(new CancelledError("the role was stopped"));
    if (isAbandoned) this.running.clear();
    this.notify();
  }
}

/** Runs a conversion whose failure a restart would only repeat. */
function terminal<T>(problem: string, convert: () => T): T {
  try {
    return convert();
  } catch (error) {
    throw new TerminalError(`${problem}: ${(error as Error).message}`);
  }
}

import { randomBytes, randomUUID } from "node:crypto";

import { type Duration, after, milliseconds } from "../durations.js";
import { InvalidRequest, Timeout } from "../errors.js";
import { checkSizes } from "../flow.js";
import type { Parser } from "../parser.js";
import { AppAction } from "./apps_pb.js";
import { date, fromPayload, jsonText, rollback, sessionInfo, sessionResult, toPayload } from "./messages.js";
import type { LogLine, Question, SessionInfo, StreamEvent } from "./models.js";
import type { AnswerOptions, RepairOptions, RewindOptions, Rollback } from "./rollbacks.js";
import type { Router } from "./router.js";
import type { Method, ReplyOf, RequestOf } from "./schema.js";

export interface FollowOptions<T> {
  /** Checks each value. */
  parse?: Parser<T>;
  /** Ends the call and rejects with the signal's reason. The session continues. */
  signal?: AbortSignal;
}

export interface StreamOptions<T> extends FollowOptions<T> {
  /**
   * Adds the streams of the descendants that the token covers, to which `role` and `parse` apply too. Each event then names its
   * `session`, and the values of a child that a rollback or a repair replaces are retracted.
   */
  children?: boolean;
}

export interface ResultOptions<T> extends FollowOptions<T> {
  /** Default: none. 0 only looks. */
  timeout?: Duration;
  /** Also end the wait, with `SessionPaused`, if the session pauses. */
  orPaused?: boolean;
}

export interface OutputOptions<T> extends FollowOptions<T> {
  /** Continue until the session has finished. Default: true. */
  follow?: boolean;
  /** How many outputs to skip. */
  after?: number;
}

export interface SendOptions {
  /** One of `status().questions`. The signal then counts only as the answer to it. */
  question?: Question | number;
  /** Default: the role that waits for the name, else the one that returns the result. */
  role?: string;
  /** Signals with the same name and key count once for ten minutes. Requests with the same name and key get one reply. */
  idempotencyKey?: string;
}

/** One session. `Client` creates handles. */
export class Handle<Result = unknown> {
  readonly id: string;
  /** Whether `start` created the session, and did not find it. */
  readonly created: boolean;
  /** Carries the type, and has no value. */
  declare readonly resultType?: Result;
  readonly #router: Router;

  /** @internal */
  constructor(router: Router, id: string, created: boolean) {
    this.#router = router;
    this.id = id;
    this.created = created;
  }

  /**
   * Waits until the session has finished, and returns its result. The cluster pushes it. If the session has orphaned steps,
   * the process emits an `OrphanedStepsWarning`.
   *
   * @throws SessionError if the session has no result: `SessionFailed`, `SessionCancelled` and so on.
   * @throws Timeout if `timeout` passes. The session continues.
   */
  result<T>(options: ResultOptions<T> & { parse: Parser<T> }): Promise<T>;
  result<T extends Result = Result>(options?: ResultOptions<T>): Promise<T>;
  async result<T>({ timeout, orPaused, parse, signal }: ResultOptions<T> = {}): Promise<T> {
    const ms = timeout === undefined ? undefined : milliseconds(timeout);
    if (ms === 0) return sessionResult(await this.#router.unary("Get", { id: this.id }, { signal }), parse);
    return sessionResult(await this.#wait("Wait", { id: this.id, orPaused }, "finish", ms, signal), parse);
  }

  async #wait<M extends Method>(
    method: M,
    request: RequestOf<M>,
    verb: string,
    ms?: number,
    signal?: AbortSignal,
  ): Promise<ReplyOf<M>> {
    if (signal?.aborted) throw signal.reason;
    const wait = new AbortController();
    const forward = (): void => wait.abort(signal?.reason);
    const expire = (): void => wait.abort(new Timeout(`session \`${this.id}\` did not ${verb} within ${String(ms)} ms`));
    const clearTimer = ms === undefined ? undefined : after(ms, expire);
    signal?.addEventListener("abort", forward);
    try {
      return await this.#router.unary(method, request, { waits: true, signal: wait.signal });
    } finally {
      clearTimer?.();
      signal?.removeEventListener("abort", forward);
    }
  }

  /** Returns the session's state, with its steps, recoveries and open questions. */
  async status(): Promise<SessionInfo> {
    return sessionInfo(await this.#router.unary("Get", { id: this.id }));
  }

  /** Sends a message as an external role. Without `question`, it is buffered until the protocol allows it. */
  async signal(
    role: string,
    label: string,
    payload?: unknown,
    { question }: { question?: Question | number } = {},
  ): Promise<void> {
    const number = typeof question === "object" ? question.number : question;
    try {
      if (typeof label !== "string") throw new InvalidRequest("the label must be a string");
      await this.#router.unary("Signal", {
        requestId: randomBytes(16),
        id: this.id,
        role,
        label,
        payload: toPayload(payload, "the signal"),
        question: number,
      });
    } catch (error) {
      if (!(error instanceof InvalidRequest)) throw error;
      const hint = "`handle.signal` is for the roles of a protocol; to answer `ctx.signal`, call `handle.send(name, value)`";
      throw new InvalidRequest(`${error.message}\nhint: ${hint}`);
    }
  }

  /** Sends a signal that a role receives with `ctx.signal`. Without `question`, it is buffered until then. */
  async send(name: string, payload?: unknown, options: SendOptions = {}): Promise<void> {
    await this.#router.unary("Send", this.#sendRequest(name, payload, options));
  }

  /**
   * Sends a request that a role receives with `ctx.request`, and returns the reply.
   *
   * @throws InvalidRequest if the payload has the wrong type, or the role rejects it.
   * @throws Timeout if `timeout` passes. The role may still receive the request.
   */
  async request<T = unknown>(
    name: string,
    payload?: unknown,
    { timeout, parse, signal, ...options }: SendOptions & FollowOptions<T> & { timeout?: Duration } = {},
  ): Promise<T> {
    const request = this.#sendRequest(name, payload, { ...options, idempotencyKey: options.idempotencyKey || randomUUID() });
    const ms = timeout === undefined ? undefined : milliseconds(timeout);
    return fromPayload(await this.#wait("Ask", request, "reply", ms, signal), parse);
  }

  /** Returns the value that the session has published last. If it is busy and has none yet, waits up to `wait` for one. */
  async query<T = unknown>({
    role,
    wait = "5s",
    parse,
    signal,
  }: FollowOptions<T> & { role?: string; wait?: Duration } = {}): Promise<T | undefined> {
    const request = { id: this.id, role, waitMs: milliseconds(wait) };
    const reply = await this.#router.unary("Query", request, { waits: true, signal });
    return reply.value && fromPayload(reply.value, parse);
  }

  #sendRequest(name: string, payload: unknown, { question, role, idempotencyKey }: SendOptions): RequestOf<"Send"> {
    const asked = typeof question === "object" ? question : { number: question, role };
    return {
      requestId: randomBytes(16),
      id: this.id,
      name,
      payload: toPayload(payload, "the signal"),
      question: asked.number,
      role: role ?? asked.role,
      idempotencyKey,
    };
  }

  /**
   * Yields a role's outputs, each exactly once.
   *
   * @param role Default: the role that returns the result.
   */
  async *outputs<T = unknown>(
    role?: string,
    { follow = true, after: skip = 0, parse, signal }: OutputOptions<T> = {},
  ): AsyncGenerator<T, void, undefined> {
    let last = skip;
    for await (const output of this.#router.follow("Outputs", () => ({ id: this.id, role, after: last, follow }), signal)) {
      if (output.number <= last) continue;
      last = Number(output.number);
      yield fromPayload(output.payload, parse);
    }
  }

  /** Yields the provisional output of a role, or of all roles, and its retractions until the session has finished. */
  async *stream<T = unknown>(
    role?: string,
    { parse, signal, children }: StreamOptions<T> = {},
  ): AsyncGenerator<StreamEvent<T>, void, undefined> {
    const lengths = new Map<string, number>();
    let cursor = 0n;
    for await (const event of this.#router.follow("Stream", () => ({ id: this.id, role, after: cursor, children }), signal)) {
      cursor = event.cursor;
      const { session } = event;
      const place = { role: event.role, scope: event.scope, index: Number(event.index), ...(session && { session }) };
      const key = `${session}\0${place.role}\0${place.scope}`;
      // A value that replaces earlier ones, as after a change of leader, follows their retraction.
      if (place.index < (lengths.get(key) ?? 0)) {
        lengths.set(key, place.index);
        yield { ...place, retracted: true };
      }
      if (event.retracted) continue;
      lengths.set(key, place.index + 1);
      yield { ...place, retracted: false, value: fromPayload(event.payload, parse) };
    }
  }

  /** Yields the session's log; with `follow`, until the session has finished. */
  async *logs({ follow, signal }: { follow?: boolean; signal?: AbortSignal } = {}): AsyncGenerator<
    LogLine,
    void,
    undefined
  > {
    let last = 0;
    for await (const line of this.#router.follow("Logs", () => ({ id: this.id, after: last, follow }), signal)) {
      last = Number(line.number);
      yield { time: date(line.timeMs), role: line.role, level: line.level, text: line.text };
    }
  }

  /** Rejects the pending calls of every role with `CancelledError`, then compensates. Does not wait for that. */
  cancel(reason?: string): Promise<void> {
    return this.#control("cancel", { reason });
  }

  /** Stops the session at once, without cleanup or compensations. */
  terminate(reason?: string): Promise<void> {
    return this.#control("terminate", { reason });
  }

  /** Stops running the session until `resume`. */
  pause(reason?: string): Promise<void> {
    return this.#control("pause", { reason });
  }

  /**
   * Continues a paused session. With `rollback`, a role whose replay differs keeps what it now does. With `acceptChanges`,
   * changed requests take their recorded outcomes, and a stranded session first moves to the current version. `undone` has
   * the calls that you have undone yourself, each by its name or as the pause shows it; an equal call then runs again.
   * After the pause of a repair, `keep` and `askAgain` decide about the answers that have arrived since, and about changed URLs.
   * `confirm` names the effects that stay and may happen twice. After a pause for results that no code has taken, `undo` names the
   * steps that are compensated, and `keep` all others.
   */
  async resume({ rollback, acceptChanges, undone, confirm, keep, askAgain, undo }: { rollback?: boolean; acceptChanges?: boolean; undone?: string[]; confirm?: string[]; undo?: string[] } & AnswerOptions = {}): Promise<void> {
    const hasChoices = [confirm, keep, askAgain, undo].some((names) => names !== undefined && names.length > 0);
    await this.#control(hasChoices ? "resume_repair" : "resume", { rollback, acceptChanges, undone, confirm, keep, askAgain, undo });
  }

  /**
   * Takes a role back to before a step, with the roles that depend on it, and returns the plan. The steps past that line are
   * compensated if they can be, and run again. Each other effect needs `confirm`, and each answer `keep` or `askAgain`. A paused session is resumed.
   * With `upgrade` or `result`, a worker first replays what remains and decodes the result, unless `force` is set.
   */
  async rewind(options: RewindOptions & RepairOptions & AnswerOptions & { dryRun?: boolean; force?: boolean } = {}): Promise<Rollback> {
    const { role, step, upgrade, dryRun, force, confirm, undone, keep, askAgain } = options;
    const result = options.result === undefined ? undefined : jsonText(options.result);
    const request = { requestId: randomBytes(16), id: this.id, role, step, upgrade, dryRun, force, result, confirm, undone, keep, askAgain };
    const reply = await this.#router.unary("Rewind", request, { waits: upgrade === true || result !== undefined });
    this.#warnOfTrial(reply);
    return rollback(reply.plan);
  }

  /**
   * Corrects a step, redoes only the calls that change because of it, and returns the plan. The step gets `result`, or runs again.
   * A later call keeps its outcome if it is equal and follows the same effects. The other effects are compensated, and the session
   * first pauses if one cannot be. `step` may also name a child, and `role` a family. `newUuids` renews the UUIDs after a `result`.
   */
  async repair(
    step: string,
    settings: Omit<RewindOptions, "step"> & RepairOptions & AnswerOptions & { dryRun?: boolean; force?: boolean; reason?: string; newUuids?: boolean } = {},
  ): Promise<Rollback> {
    const { role, upgrade, dryRun, force, confirm, undone, reason, keep, askAgain, newUuids } = settings;
    const result = settings.result === undefined ? undefined : jsonText(settings.result);
    const options = { requestId: randomBytes(16), id: this.id, role, step, upgrade, dryRun, force, result, confirm, undone, reason };
    const reply = await this.#router.unary("Repair", { options, keep, askAgain, newUuids }, { waits: true });
    this.#warnOfTrial(reply);
    return rollback(reply.plan);
  }

  /** Marks the orphaned steps with this key or name as handled, or all of them. `reason` says what you have done about them. */
  async resolve({ step, reason }: { step?: string; reason: string }): Promise<void> {
    if (step === "") throw new InvalidRequest("the name of the step is empty");
    await this.#router.unary("Resolve", { requestId: randomBytes(16), id: this.id, step, reason });
  }

  /** Like `rewind`, in a new session with this id. This session is unchanged, and may have finished. */
  async fork(id: string, { role, step, upgrade, keep, askAgain }: RewindOptions & AnswerOptions = {}): Promise<Handle<Result>> {
    if (!id) throw new InvalidRequest("the id of a fork is empty");
    const reply = await this.#router.unary("Rewind", { id: this.id, role, step, upgrade, keep, askAgain, forkAs: id });
    return new Handle(this.#router, id, reply.created);
  }

  /** Changes the sizes of families at the head of the session's next loop. */
  async resize(sizes: Readonly<Record<string, number>>): Promise<void> {
    await this.#control("resize", { sizes: checkSizes(sizes, InvalidRequest) });
  }

  /**
   * Moves the session to the current version: at once if it is not running, otherwise at the head of its next loop.
   *
   * Unless `force` is set, an agent first replays the session against the new code, and a difference refuses the upgrade. If
   * the session cannot be replayed, the process emits an `UncheckedUpgradeWarning`.
   */
  upgrade({ force }: { force?: boolean } = {}): Promise<void> {
    return this.#control("upgrade", { force });
  }

  /** Removes a finished session from the history, which frees its id. */
  delete(): Promise<void> {
    return this.#control("delete");
  }

  async #control(action: keyof typeof AppAction, details: RequestOf<"Control"> = {}): Promise<void> {
    const request = { ...details, requestId: randomBytes(16), id: this.id, action: AppAction[action] };
    const reply = await this.#router.unary("Control", request, { waits: action === "upgrade" || details.acceptChanges });
    this.#warnOfTrial(reply);
  }

  #warnOfTrial({ unchecked: reason, warning }: { unchecked: string; warning: string }): void {
    if (warning !== "") process.emitWarning(`session \`${this.id}\` ${warning}`, "RekindleWarning");
    if (reason === "") return;
    const problem = `session \`${this.id}\` was not replayed against the new code: ${reason}`;
    process.emitWarning(problem, "UncheckedUpgradeWarning");
  }
}

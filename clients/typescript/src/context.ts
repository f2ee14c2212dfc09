/** Declares the types of `ctx`, through which a role runs steps, exchanges messages and starts child sessions. */

import type { Given, Workflow } from "./app.js";
import type { Duration } from "./durations.js";
import type { Limits } from "./flow.js";
import type { Parser } from "./parser.js";
import type { Restart } from "./replication.js";
import type { ErrorClass, Retry } from "./retry.js";
import type { Signals } from "./signals.js";

/** A message from another role. */
export interface Message<T = unknown> {
  readonly sender: string;
  /** The sender's index, from 1, if it is a member of a family. */
  readonly index: number | undefined;
  /** Its label in the protocol. */
  readonly label: string;
  /** `undefined` if the message has none. */
  readonly payload: T;
  /** In a reply of `dispatch`, the position of its item, from 0. */
  readonly item?: number;
}

/** The payload of an `on failure` branch. */
export interface Failure {
  readonly role: string;
  readonly error: string;
  readonly attempts: number;
  /** The message that the role was handling, if any. */
  readonly message: {
    readonly sender: string;
    readonly label: string;
    /** Its place among the messages from the sender to the role, from 1. */
    readonly number: number;
    /** Null if the message had no payload, or if `encoded` or `omitted` is set. */
    readonly payload: unknown;
    /** Carries a payload that was not JSON, such as bytes or an array with NaN. */
    readonly encoded?: { readonly content_type: string; readonly base64: string };
    /** Set if the payload was left out, because it had more than 1 MiB. */
    readonly omitted?: boolean;
  } | null;
}

export interface ParseOptions<T> {
  /** Checks the payload or result. It is not applied to a message without a payload. */
  parse?: Parser<T>;
}

export interface WaitOptions {
  /** Ends the wait and rejects with the signal's reason. Use it for the losers of a `Promise.race`. */
  signal?: AbortSignal;
}

export interface ReceiveOptions<T> extends ParseOptions<T>, WaitOptions {
  /** A durable limit on the wait. */
  timeout?: Duration;
}

export interface MessagesOptions<T> extends ParseOptions<T>, WaitOptions {
  /** The label that ends the loop, which does not see that message. Without it, the role must wait `on demand` when the session ends. */
  until?: string;
}

export interface LinkOptions {
  /** The JSON schemas of the answers' payloads, by label. They give the page its fields, and refuse a wrong answer. */
  schemas?: Readonly<Record<string, object>>;
}

/** A whole family, or a range of its members. */
export type Members = `${string}[*]` | `${string}[${number}..${number}]`;

export interface DispatchOptions<T> extends ParseOptions<T> {
  /**
   * `dispatch` checkpoints by itself if it is the role's first call. Otherwise pass the state with which the role
   * returns to this call, as to `checkpoint`.
   */
  state?: unknown;
  /** Selects a pool by the label of its items. Required if the role has several pools over the family. */
  label?: string;
}

export interface ChildOptions<T> extends ParseOptions<T> {
  /**
   * Names the child: its id is `SESSION:ROLE:KEY`. Like a step's key, it may be used repeatedly. It is also the child's
   * key for `maxConcurrentPerKey`.
   */
  key?: string | number;
  /** Among waiting sessions, a higher one comes first. Default: 0, or with the app's `inheritPriority` that of this session. */
  priority?: number;
  /** The child has this session's present labels, except the cluster's own. These add to them or replace their values. */
  labels?: Readonly<Record<string, string>>;
  /**
   * The key under which the child takes turns for a limit. Default: that of this session, which for a root is its `key`, or without one
   * the child's own `key`. Where `maxConcurrentPerKey` applies to the child, its `key` decides its admission.
   */
  fairKey?: string | number;
  /** The sizes of the child's families, instead of their `count`. */
  sizes?: Readonly<Record<string, number>>;
  /** Cancels the child if it has not finished in this time. */
  timeout?: Duration;
}

/** A session that `ctx.start` has started. */
export interface Child<T = unknown> {
  readonly id: string;
  /** @throws SessionError if it failed, timed out, or was cancelled or terminated. */
  result(): Promise<T>;
  /** Signals the session, like `ctx.sendSignal`. */
  send(name: string, payload?: unknown, options?: { role?: string }): Promise<void>;
  /** Cancels the session, like `ctx.cancelChild`. */
  cancel(): Promise<void>;
}

/** With `parse`, a child's result has the parser's type instead of the workflow's. */
type Parsing<T> = ChildOptions<T> & { parse: Parser<T> };

/** The argument of a step's function. */
export interface Attempt {
  /** A UUID to pass to an external system. It is the same in every attempt and after every crash. */
  readonly idempotencyKey: string;
  /** Counted from 1. */
  readonly attempt: number;
  /** Aborts when the attempt times out, when it has had no caller for `cancelGrace`, or when the role is stopped without cleanup. */
  readonly signal: AbortSignal;
}

export type StepFunction<T> = (attempt: Attempt) => T | PromiseLike<T>;

/** Undoes a step, given its result. The step's recorded arguments follow the attempt. It must be idempotent. */
export type Compensate<T> = (result: T, attempt: Attempt, ...args: any[]) => unknown;

export interface StepOptions<T> {
  /** A policy, or a number of attempts. Default: one attempt. */
  retry?: Retry | number;
  /**
   * The errors after which the step has certainly had no effect. After another one it is listed in `orphanedSteps` as "unclear", unless
   * that is a `TerminalError`, `NotExecuted` or `RetryAfter`, or has a status from 400 to 499 other than 409.
   */
  refusals?: ErrorClass | readonly ErrorClass[];
  /**
   * Fails an attempt with `StepTimeout` and aborts its signal. A retry first waits for the function to end, and takes its
   * result if it succeeds. If it keeps running, only an `idempotent` step without a compensation is retried. A success
   * after the step has failed is logged and compensated.
   */
  timeout?: Duration;
  /** Like `timeout`, but counts from the last `heartbeat()`. */
  heartbeatTimeout?: Duration;
  /**
   * All the values that the function captures, including a callback's URL. In a replay and after a rollback, the call with the
   * same values gets the recorded outcome. Without them, a replay is unchecked; and after a rollback, an idempotent step runs
   * again and is reported, and any other pauses the session. The timeline shows them. A top-level function of `step` needs none.
   */
  args?: unknown;
  /**
   * The arguments that may differ in a replay: positions from 0, names of parameters, or fields such as "sentAt" and
   * "0.mail.sentAt". "*" stands for all. A minifier renames parameters, but keeps positions and fields.
   */
  varies?: readonly (string | number)[];
  /** If a crash interrupts the step, run it again. */
  idempotent?: boolean;
  /** The step changes nothing, like a query or a model call, so a rollback may drop it. Implies `idempotent`. */
  readonly?: boolean;
  /**
   * If a crash or a timeout interrupts the step, call this and use its result. It throws `NotExecuted` if the effect did
   * not happen, and the step then runs. After any other error the outcome stays unknown, and a retry calls it again.
   */
  unknown?: StepFunction<T>;
  /** Runs if the session is cancelled, times out or fails. A role with checkpoints needs `app.compensation`. */
  compensate?: Compensate<T>;
  /**
   * Each attempt waits for all of these limits, whatever their order. While it waits for a limit with a key, it holds none without one.
   */
  limit?: Limits;
  /** Beside the name of one limit, this is short for `limit: { name, key }`. */
  limitKey?: string | number;
}

/**
 * A role's connection to its session.
 *
 * After a crash the role's function runs again and gets the recorded answers to these calls, in the recorded order, so
 * `Promise.all` and `Promise.race` resolve the same way. Everything else in it must be deterministic: put I/O into
 * `step`, and wait with `sleep`. `Date`, `Math.random` and `randomUUID` repeat their values. `console` writes to the session's log.
 *
 * When the session is cancelled, pending calls reject with `CancelledError`, and so do all later calls outside
 * `cleanup`. When the role is evicted, paused or terminated, they never settle, so no `catch` or `finally` runs.
 */
export interface Context extends Signals {
  /** The session's id. */
  readonly session: string;
  /** The role's name, such as `shop` or `trainer[3]`. */
  readonly role: string;
  /** The role's index in its family, from 1. Reading it in another role throws `UsageError`. */
  readonly index: number;
  /** Whether a resize or upgrade added the role. It then starts at the head of the loop, without state. */
  readonly joined: boolean;
  /** The session's priority, which `{ priority: ctx.priority }` passes on to a child. */
  readonly priority: number;
  /** The time of the tick for which a schedule has started the session, also in a backfill or a fork. A child has none. */
  readonly scheduledAt: Date | undefined;
  /**
   * The labels with which the session started, without the cluster's own, such as `parent`. `label` does not change them, so replays,
   * forks and trials read the same. Steps call `labels()`.
   */
  readonly labels: Readonly<Record<string, string>>;
  /** Increases each time the role restarts. For diagnostics only: it differs on replay. */
  readonly incarnation: number;
  /** Set if this incarnation is a restart. For diagnostics only: it differs on replay. */
  readonly recovery: Restart | undefined;
  /** Which copy of a role with `replicas` this is, from 0. For diagnostics only: copies must behave alike. */
  readonly replica: number | undefined;
  /** The state of the checkpoint from which the role resumes, or `undefined`. `true` if it has no state. */
  readonly restored: unknown;
  /** The `state` of `app.serve`, `app.run` or a test, such as a database pool. Use it only in steps. */
  readonly loaded: unknown;

  /** The number of members of a family, by default of the role's own. After a resize the roles restart with it. */
  size(family?: string): number;

  /**
   * Sends a message to a role, to a member such as `trainer[3]`, or to all of `trainer[*]`. Waits only if the receiver
   * is far behind.
   *
   * @throws PayloadError if the payload cannot be encoded or exceeds 256 MiB.
   */
  send(to: string, label: string, payload?: unknown): Promise<void>;

  /**
   * Returns the next message. A call that is aborted or times out loses no message.
   *
   * @param from The sender, or a family as `trainer[*]`. Default: any role that the protocol allows.
   * @throws Timeout if no message arrives within `timeout`.
   */
  receive<T = unknown>(from?: string, options?: ReceiveOptions<T>): Promise<Message<T>>;

  /** Calls `send`, and then `receive` for the reply, or `gather` if `to` is a family such as `trainer[*]`. */
  ask<T = unknown>(to: Members, label: string, payload?: unknown, options?: ParseOptions<T>): Promise<Message<T>[]>;
  ask<T = unknown>(to: string, label: string, payload?: unknown, options?: ParseOptions<T>): Promise<Message<T>>;

  /** Calls `receive` for each round of a `for await` loop. */
  messages<T = unknown>(from?: string, options?: MessagesOptions<T>): AsyncGenerator<Message<T>, void, undefined>;

  /**
   * Sends a question to an external role, and returns a secret URL through which that role can answer it. The page shows the
   * payload, and offers the labels that the protocol allows. Hand out the URL in a step, and then `receive` the answer.
   *
   * @throws UsageError if the address of the HTTP API is not known.
   */
  link(to: string, label: string, payload?: unknown, options?: LinkOptions): Promise<string>;

  /**
   * Returns one message from each member of a family, in the order of their indices, so that sums are reproducible.
   * Where the protocol has a quorum, returns the first messages that make it up; the others are discarded.
   */
  gather<T = unknown>(family: string, options?: ParseOptions<T>): Promise<Message<T>[]>;

  /**
   * Sends each item to whichever member of a pool is free, then tells all members to stop.
   *
   * The item of a member that takes a `crash` branch is handed out once more. If that fails too, or no member is left, it
   * becomes a dead letter: a reply with the label `crash` and no payload.
   *
   * @param family The pool. The protocol supplies the labels.
   * @param items Must yield the same items on replay. After a checkpoint, those already sent are skipped.
   * @returns The replies that have a payload, in the order of the items. It saves no checkpoint once it has one.
   * @throws UsageError if `label` selects no single pool, or if the skipped items differ from those that were sent.
   */
  dispatch<T = unknown>(
    family: string,
    items: Iterable<unknown> | AsyncIterable<unknown>,
    options?: DispatchOptions<T>,
  ): Promise<Message<T>[]>;

  /** Yields the messages of a family's members as they arrive, up to and including the last one of each lane. */
  collect<T = unknown>(family: string, options?: ParseOptions<T>): AsyncGenerator<Message<T>, void, undefined>;

  /**
   * Runs a workflow or a deployed app, once however often this role restarts, and returns its result.
   *
   * @throws SessionError if the child could not start, failed, timed out, or was cancelled or terminated.
   */
  call<T = unknown, Input = any>(app: Workflow<Input, T> | string, input?: Given<Input>, options?: ChildOptions<T>): Promise<T>;
  call<T, Input = any>(app: Workflow<Input> | string, input: Given<Input> | undefined, options: Parsing<T>): Promise<T>;

  /**
   * Like `call`, but returns once the child has started. The role saves no checkpoint until it has finished. With
   * `detach`, the child is not cancelled with its parent, returns no result, and delays no checkpoint.
   */
  start<T = unknown, Input = any>(
    app: Workflow<Input, T> | string,
    input?: Given<Input>,
    options?: ChildOptions<T> & { detach?: boolean },
  ): Promise<Child<T>>;
  start<T, Input = any>(
    app: Workflow<Input> | string,
    input: Given<Input> | undefined,
    options: Parsing<T> & { detach?: boolean },
  ): Promise<Child<T>>;

  /**
   * Like `handle.send`, but exactly once. It is the irreversible step "signal NAME", and waits while the receiver's buffer is full.
   *
   * @throws UnknownSession if the session has finished, or is neither a child nor within the reach of this one's tokens.
   */
  sendSignal(session: string, name: string, payload?: unknown, options?: { role?: string }): Promise<void>;

  /** Cancels a child, unless it has finished, and does not wait for it. Any other session throws `InvalidRequest`. */
  cancelChild(id: string): Promise<void>;

  /**
   * Runs a side effect and records its result or error. A replay returns the record instead.
   *
   * @param key Names the step. It may be used repeatedly.
   * @throws OutcomeUnknown if a crash interrupted the step, it is not `idempotent`, and no lookup answered.
   * @throws StepError in place of an error whose class the app's `errors` does not list.
   * @throws PayloadError if the result would not come back equal and of the same type. An object that it holds twice stays one object.
   */
  step<T>(key: string, fn: StepFunction<T>, options?: StepOptions<T>): Promise<T>;

  /**
   * Runs calls that a cancellation, a timeout or another role's failure must not cut short, such as those of a `finally` block.
   * They keep their retries, their children are not cancelled, and the role's end waits for `work`. Concurrent code outside
   * `work` is not protected, and messages are not possible after a stop.
   *
   * ```ts
   * try { await ship(order); } finally { await ctx.cleanup(() => unlock(order)); }
   * ```
   *
   * A step that is running at the stop is abandoned: `stepCancelled()` is true, and unless it has a compensation, its
   * `signal` aborts after `cancelGrace`. A read-only step is interrupted at once. The cleanup's effects wait for the
   * step, and an equal call takes it over; a closure needs `args` for that.
   *
   * A role that catches the error and keeps making calls is ended after 100,000 refusals, or 20 with a wait between
   * them, plus one for each call that the stop rejected. Running cleanups finish, but later `finally` blocks do not
   * run. That is listed as a failed `cleanup`.
   *
   * @throws The error of `work`. After a stop, the session also lists it in `orphanedSteps`.
   */
  cleanup<T>(work: () => T | PromiseLike<T>): Promise<T>;

  /** Waits for a duration or until a time. The cluster holds the timer, so it survives crashes. */
  sleep(duration: Duration | Date, options?: WaitOptions): Promise<void>;

  /** The role's logical time. It advances with steps, timers and signals, and is the same on replay. */
  now(): Date;

  /** A number from 0 to below 1, which is the same on replay. Not for secrets. */
  random(): number;

  /** A new UUID, which is the same on replay. */
  uuid(): string;

  /**
   * Whether to take the new branch of a change to the code. It is false if the role has already run the old code there.
   * The first answer for a name holds for the rest of the role. It does not wait, so `await` is optional.
   * For the name of a `patch` block of the protocol, it returns the session's answer, which all roles share.
   *
   * @param name Identifies the change, in 1 to 200 bytes.
   * @param options With `each`, it asks again after an answer of false, so that a loop takes the new code in its next round.
   */
  patched(name: string, options?: { each?: boolean }): boolean;

  /** Emits a value exactly once. Clients see it when no failure can undo it. */
  output(value: unknown): Promise<void>;

  /** Emits a provisional value at once, also from inside a step. Readers learn if a recovery or retry retracts it. */
  stream(value: unknown): Promise<void>;

  /**
   * Marks the head of a loop, and saves `state` if a checkpoint is due and no other call is pending.
   *
   * A role that resumes here starts from its first line with `restored` set, and must reach this call without repeating
   * earlier steps or messages.
   *
   * A nondeterministic role's checkpoint is stored before the effect that follows it, even if it is not due. If that is
   * impossible, the log says why: a call was pending, the state is too large to encode in every round, or a throttled
   * checkpoint was followed by another call first.
   *
   * A restored role recognises the draws before its loop by reading the app's files. Under a loader that compiles in
   * memory, such as `tsx`, draw those values before the role first reads `ctx.restored`.
   *
   * @param state Any value that a step could return.
   * @throws PayloadError if the state or a registered compensation cannot be saved.
   */
  checkpoint(state?: unknown): Promise<void>;
}

/** Implements `Context`, which documents the calls. */

import { createHash } from "node:crypto";

import type { App, Role } from "../app.js";
import { STREAM_BYTES, type Payload, checkSize } from "../codecs/envelope.js";
import * as exact from "../codecs/exact.js";
import * as plain from "../codecs/plain.js";
import type { Child, ChildOptions, Context, DispatchOptions, Message, ParseOptions, Parser } from "../context.js";
import type { ReceiveOptions, Restart, StepFunction, StepOptions, WaitOptions } from "../context.js";
import { type Duration, milliseconds } from "../durations.js";
import { PayloadError, Timeout, UsageError } from "../errors.js";
import { stepLimit } from "../flow.js";
import { RetryPolicy } from "../retry.js";
import { Answer } from "./answer.js";
import { callChild, startChild } from "./children.js";
import { type Compensation, UNDO, loadCompensation, saveCompensation, splitUndo } from "./compensations.js";
import type { Instance } from "./instance.js";
import { preview } from "./previews.js";
import type { Delivery } from "./mailbox.js";
import { declaredName, memberIndex } from "./names.js";
import { type Dispatching, type Feeder, dispatch } from "./pools.js";
import type { Position } from "./progress.js";
import { scope } from "./scope.js";
import { RoleSignals } from "./signals.js";
import { lineOf } from "./sites.js";

/** A nondeterministic role saves a larger state only when the agent asks. */
const SMALL_CHECKPOINT_BYTES = 64 << 10;
const NAME_CHARACTERS = 200;

interface Checkpoint {
  state: unknown;
  position: Position;
  compensations: Compensation<string>[];
  /** The role's time. The agent's is later if an abandoned timer fired while the checkpoint was on its way. */
  nowMs?: number;
}

export class RoleContext extends RoleSignals implements Context {
  readonly session: string;
  readonly role: string;
  readonly incarnation: number;
  readonly recovery: Restart | undefined;
  readonly replica: number | undefined;
  readonly joined: boolean;
  readonly #instance: Instance;
  readonly #checkpointEvery: number | undefined;
  #savesEveryRound: boolean;
  readonly #restored: unknown;
  #readsRestored = false;
  #sends = 0;

  constructor(instance: Instance, role: Role, checkpoint: Payload | undefined) {
    super();
    this.#instance = instance;
    this.#checkpointEvery = role.checkpointEvery;
    this.#savesEveryRound = role.savesEveryRound;
    this.session = instance.start.session;
    this.role = instance.start.role;
    this.incarnation = instance.start.incarnation;
    const { session, role: name, recovery, replica } = instance.start;
    this.recovery = recovery && { session, role: name, fromCheckpoint: checkpoint !== undefined, ...recovery };
    this.replica = replica;
    this.joined = instance.start.joined === true;
    if (checkpoint === undefined) return;
    const saved = exact.decode({ ...checkpoint, contentType: splitUndo(checkpoint.contentType)[0] }) as Checkpoint;
    instance.progress.restore(saved.position);
    instance.nowMs = Math.min(instance.nowMs, saved.nowMs ?? Infinity);
    instance.compensations = saved.compensations.map((it) => loadCompensation(it, instance.app));
    this.#restored = saved.state;
  }

  get restored(): unknown {
    this.#readsRestored = true;
    return this.#restored;
  }

  get index(): number {
    const index = memberIndex(this.role);
    if (index !== undefined) return index;
    throw new UsageError(`role \`${this.role}\` is not a member of a family, so it has no index`);
  }

  size(family = this.role): number {
    const families = this.#instance.start.families ?? {};
    const size = families[declaredName(family)]?.size;
    if (size !== undefined) return size;
    const known = Object.keys(families).join(", ") || "none";
    throw new UsageError(`\`${declaredName(family)}\` is not a family of the protocol; its families are: ${known}`);
  }

  send(to: string, label: string, payload?: unknown): Promise<void> {
    return this.#communicate("send", () => {
      if (typeof to !== "string" || typeof label !== "string") {
        throw new UsageError('`ctx.send` needs a role and a label: write `ctx.send("role", "label", payload)`');
      }
      return this.#sendEncoded(to, label, checkSize(plain.encode(payload), "the message"));
    });
  }

  receive<T>(from?: string, { timeout, signal, parse }: ReceiveOptions<T> = {}): Promise<Message<T>> {
    return this.#communicate("receive", (instance) => {
      if (from !== undefined && typeof from !== "string") {
        throw new UsageError(
          "the first argument of `ctx.receive` is the sender's name or `undefined`; options come second",
        );
      }
      if (signal?.aborted) throw signal.reason;
      const timeoutMs = timeout === undefined ? undefined : milliseconds(timeout);
      const answer = new Answer<Delivery>();
      instance.mailbox.receive(from, answer, () => instance.request({ type: "receive", from }));
      instance.rejectOn(signal, answer);
      if (timeoutMs !== undefined && !answer.done) {
        const timer = this.#startTimer(timeoutMs);
        const expire = (): void => answer.reject(new Timeout(`no message from ${from ?? "any role"} arrived in time`));
        const stop = (): void => timer.abandon();
        timer.promise.then(expire, stop);
        answer.promise.then(stop, stop);
      }
      return answer.promise.then((delivery) => decodeMessage(delivery, parse));
    });
  }

  gather<T>(family: string, { parse }: ParseOptions<T> = {}): Promise<Message<T>[]> {
    return this.#communicate("gather", async (instance) => {
      this.size(family);
      const deliveries = await instance.receiveBatch(declaredName(family), "each");
      return deliveries.map((it) => decodeMessage(it, parse)).sort((a, b) => (a.index ?? 0) - (b.index ?? 0));
    });
  }

  dispatch<T>(
    family: string,
    items: Iterable<unknown> | AsyncIterable<unknown>,
    options: DispatchOptions<T> = {},
  ): Promise<Message<T>[]> {
    return this.#communicate("dispatch", async (instance) => {
      const feeder: Feeder = {
        instance,
        size: this.size(family),
        send: (to, label, payload) => this.#communicate("send", () => this.#sendEncoded(to, label, payload)),
        checkpoint: (position) => this.#checkpoint(options.state, position),
      };
      const replies = await dispatch(feeder, declaredName(family), items, options);
      return replies.map((reply) => decodeMessage(reply, options.parse));
    });
  }

  async *collect<T>(family: string, { parse }: ParseOptions<T> = {}): AsyncGenerator<Message<T>, void, undefined> {
    this.size(family);
    const name = declaredName(family);
    for (;;) {
      const delivery = await this.#communicate("collect", async (instance) => {
        const waiting = instance.mailbox.take(name);
        if (waiting === undefined) instance.mailbox.keep(await instance.receiveBatch(name, "available"));
        return waiting;
      });
      if (delivery === undefined) continue;
      // A role that resumed from a checkpoint after the last message would come back here and wait for another.
      const hold = delivery.last ? 1 : 0;
      this.#instance.checkpointHolds += hold;
      try {
        yield decodeMessage(delivery, parse);
      } finally {
        this.#instance.checkpointHolds -= hold;
      }
      if (delivery.last) return;
    }
  }

  call<T>(app: App | string, input?: unknown, options: ChildOptions<T> = {}): Promise<T> {
    return this.#call("call", (instance) => callChild(instance, app, input, options));
  }

  start<T>(app: App | string, input?: unknown, options: ChildOptions<T> = {}): Promise<Child<T>> {
    return this.#call("start", (instance) => startChild(instance, app, input, options));
  }

  step<T>(key: string, fn: StepFunction<T>, options: StepOptions<T> = {}): Promise<T> {
    return this.#call("step", (instance) => {
      const { retry, timeout, idempotent, unknown, compensate, args, limit, limitKey, ...rest } = options;
      if (
        typeof fn !== "function" ||
        [unknown, compensate].some((it) => it !== undefined && typeof it !== "function")
      ) {
        throw new UsageError(`step \`${key}\` needs functions: write \`ctx.step("name", () => effect(argument))\``);
      }
      const [misspelt] = Object.keys(rest);
      if (misspelt !== undefined) throw new UsageError(`step \`${key}\` has no option \`${misspelt}\``);
      const policy = retry === undefined ? undefined : new RetryPolicy(retry);
      const timeoutMs = timeout === undefined ? undefined : milliseconds(timeout);
      const limited = stepLimit(instance.app.limits, key, limit, limitKey);
      return instance.step({
        key: instance.progress.key(`step/${key}`),
        name: String(key).slice(0, NAME_CHARACTERS),
        run: fn,
        retry: policy,
        timeoutMs,
        idempotent,
        unknown,
        compensate,
        digest: args === undefined ? undefined : digest(args),
        arguments: args !== undefined && instance.app.recordsArguments ? preview([args].flat()) : undefined,
        limit: limited,
        origin: new Error(),
      }) as Promise<T>;
    });
  }

  sleep(duration: Duration | Date, { signal }: WaitOptions = {}): Promise<void> {
    return this.#call("sleep", (instance) => {
      if (signal?.aborted) throw signal.reason;
      const timer = this.#startTimer(
        milliseconds(duration instanceof Date ? duration.getTime() - instance.nowMs : duration),
      );
      instance.rejectOn(signal, timer);
      return timer.promise;
    });
  }

  now(): Date {
    const { nowMs, progress } = this.#instance;
    return new Date(scope.getStore()?.attempt === undefined ? progress.draws.readClock(nowMs) : nowMs);
  }

  random(): number {
    rejectInStep("random");
    return this.#instance.progress.random();
  }

  uuid(): string {
    rejectInStep("uuid");
    return this.#instance.progress.uuid();
  }

  output(value: unknown): Promise<void> {
    return this.#call("output", (instance) => {
      const encoded = checkSize(plain.encode(value), "the output");
      instance.progress.noteCall();
      return instance.emit({ type: "output" }, encoded);
    });
  }

  async stream(value: unknown): Promise<void> {
    const encoded = checkSize(plain.encode(value), "the streamed value", STREAM_BYTES);
    const attempt = scope.getStore()?.attempt;
    if (attempt === undefined) {
      await this.#call("stream", (instance) => {
        instance.progress.noteCall();
        return instance.emit({ type: "stream", step: undefined }, encoded);
      });
    } else if (this.#instance.running.has(attempt)) {
      await this.#instance.emit({ type: "stream", step: attempt.request }, encoded);
    }
  }

  checkpoint(...state: [unknown?]): Promise<void> {
    return this.#checkpoint(state.length === 0 ? true : state[0], undefined);
  }

  #checkpoint(state: unknown, dispatching: Dispatching | undefined): Promise<void> {
    return this.#call("checkpoint", async (instance) => {
      const { progress, app } = instance;
      if (instance.inbox.hasRequests) await instance.inbox.settle();
      const maySave = progress.passCheckpoint(dispatching !== undefined);
      if (maySave === undefined) return;
      if (this.#checkpointEvery && progress.passes % this.#checkpointEvery === 0) instance.checkpointDue = true;
      instance.checkpointDue ||= this.#savesEveryRound;
      // The role would take such a restore for its first start, and repeat the calls before its loop.
      const looksNew = state === undefined && this.#readsRestored && !progress.position.loopComesFirst;
      if (!maySave || looksNew || !instance.checkpointDue || !instance.canCheckpoint) return;
      const compensations = instance.compensations.map((it) => saveCompensation(it, app));
      const saved: Checkpoint = { state, position: progress.save(dispatching), compensations, nowMs: instance.nowMs };
      const stopped = instance.stopsAtCheckpoint || undefined;
      const encoded = checkSize(exact.encode(saved), "the checkpoint");
      const mark = compensations.length > 0 && instance.start.undo !== undefined ? UNDO : "";
      const marked = ({ contentType, body }: Payload): Payload => ({ contentType: contentType + mark, body });
      const { draws } = progress;
      if (stopped || !draws.hasPrologue) {
        instance.write({ type: "checkpoint", stopped }, marked(encoded));
      } else {
        // A role that resumes here must know which of the lines that it passes before its next call are in the loop.
        const { exclusions } = draws;
        instance.writeCheckpointLater(() => {
          if (draws.exclusions === exclusions) return marked(encoded);
          const copy = exact.decode(encoded) as Checkpoint;
          return marked(exact.encode({ ...copy, position: { ...copy.position, prologue: draws.prologue } }));
        });
      }
      instance.checkpointDue = false;
      this.#savesEveryRound &&= encoded.body.length <= SMALL_CHECKPOINT_BYTES;
      instance.timers.clear();
      instance.children.clear();
      if (stopped) await instance.stop();
    });
  }

  protected perform<T>(name: string, call: (instance: Instance) => Promise<T>): Promise<T> {
    return this.#call(name, call);
  }

  protected enter(name: string): Instance {
    rejectInStep(name);
    return this.#instance;
  }

  #sendEncoded(to: string, label: string, payload: Payload): Promise<void> {
    this.#instance.progress.noteCall();
    // A stack is slow to get, and only a send that is compared with a recorded one needs its line.
    const place = this.#sends++ < (this.#instance.start.replay ?? 0) ? { place: lineOf(new Error()) } : {};
    return this.#instance.emit({ type: "send", to, label, ...place }, payload);
  }

  #startTimer(ms: number): Answer<void> {
    const instance = this.#instance;
    const timer = new Answer<void>();
    instance.timers.set(instance.request({ type: "sleep", key: instance.progress.key("sleep"), ms }), timer);
    return timer;
  }

  /** A call that is not possible once the session is stopping. */
  #communicate<T>(name: string, call: (instance: Instance) => Promise<T>): Promise<T> {
    return this.#call(name, (instance) =>
      instance.cancellation ? Promise.reject(instance.cancellation) : call(instance),
    );
  }

  #call<T>(name: string, call: (instance: Instance) => Promise<T>): Promise<T> {
    const instance = this.#instance;
    try {
      rejectInStep(name);
      if (instance.closed) return new Promise(() => undefined);
      instance.checkTurn();
      if (instance.owesCancellation) {
        instance.owesCancellation = false;
        return Promise.reject(instance.cancellation);
      }
      return call(instance);
    } catch (error) {
      return Promise.reject(error);
    }
  }
}

function rejectInStep(call: string): void {
  if (scope.getStore()?.attempt !== undefined) {
    throw new UsageError(
      `\`ctx.${call}\` cannot be used inside a step, because a replay skips the step; call it in the role`,
    );
  }
}

function decodeMessage<T>({ sender, label, payload, item }: Delivery, parse: Parser<T> | undefined): Message<T> {
  try {
    const value = plain.decode(payload, payload.contentType === "" ? undefined : parse);
    return { sender, index: memberIndex(sender), label, payload: value, ...(item === undefined ? {} : { item }) };
  } catch (error) {
    const { message, cause } = error as Error;
    throw new PayloadError(`the payload of \`${label}\` from \`${sender}\` does not decode: ${message}`, { cause });
  }
}

function digest(values: unknown): string {
  return createHash("sha256").update(exact.encode(values).body).digest("hex").slice(0, 24);
}

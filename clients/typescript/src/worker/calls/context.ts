/** Implements `Context`, the `ctx` through which a role sends, receives and runs steps. That interface documents the methods. */

import { createHash } from "node:crypto";

import type { App } from "../../app.js";
import { type Payload, STREAM_BYTES, checkSize } from "../../codecs/envelope.js";
import { standIns } from "../../codecs/fingerprint.js";
import * as plain from "../../codecs/plain.js";
import type { Child, ChildOptions, Context, DispatchOptions, Message, ParseOptions } from "../../context.js";
import type { LinkOptions, Members, MessagesOptions, ReceiveOptions, StepFunction, StepOptions, WaitOptions } from "../../context.js";
import { type Duration, milliseconds } from "../../durations.js";
import { PayloadError, Timeout, UsageError } from "../../errors.js";
import { namedPermits, stepLimit } from "../../flow.js";
import { type Labels, startLabels } from "../../labels.js";
import type { Parser } from "../../parser.js";
import type { Restart } from "../../replication.js";
import { RetryPolicy, isErrorClass } from "../../retry.js";
import type { Delivery } from "../replay/mailbox.js";
import type { Dispatching } from "../replay/progress.js";
import { lineOf } from "../../source/sites.js";
import { recordArguments } from "../steps/arguments.js";
import { Captures } from "../steps/captures.js";
import { boundCall } from "../steps/declarations.js";
import { describeCall } from "../steps/ledger.js";
import { follow } from "../steps/losses.js";
import type { StepPlan } from "../steps/plan.js";
import { preview } from "../steps/previews.js";
import { argumentsDigest } from "../steps/released.js";
import { scope } from "../steps/scope.js";
import { StepSigner, adjacentDigests, checkVaries } from "../steps/signing.js";
import { Answer } from "../transport/answer.js";
import type { FromWorker } from "../transport/frames.js";
import { declaredName, memberIndex } from "../transport/names.js";
import { type Caller, encodeRecorded, perform, rejectInStep, typesOf } from "./caller.js";
import { callChild, nameOf, startChild } from "./children.js";
import { describeAnswers, newAddress, urlOf } from "./deliveries.js";
import { type Feeder, dispatch } from "./pools.js";
import { RoleSignals } from "./signals.js";

const NAME_CHARACTERS = 200;
const PATCH_NAME_BYTES = 200;

export class RoleContext extends RoleSignals implements Context {
  readonly role: string;
  readonly incarnation: number;
  readonly recovery: Restart | undefined;
  readonly replica: number | undefined;
  readonly joined: boolean;
  readonly #instance: Caller;
  readonly #signer: StepSigner;
  #sends = 0;

  constructor(instance: Caller, fromCheckpoint: boolean) {
    super(instance);
    standIns.set(this, "ctx");
    this.#instance = instance;
    this.#signer = new StepSigner(instance);
    this.role = instance.start.role;
    this.incarnation = instance.start.incarnation;
    const { session, role: name, recovery, replica } = instance.start;
    this.recovery = recovery && { session, role: name, fromCheckpoint, ...recovery };
    this.replica = replica;
    this.joined = instance.start.joined === true;
  }

  get session(): string {
    return this.#instance.lineage.session;
  }

  get priority(): number {
    return this.#instance.start.ledger.priority;
  }

  get labels(): Labels {
    return startLabels(this.#instance.start, "ctx.labels");
  }

  get scheduledAt(): Date | undefined {
    const time = this.#instance.start.ledger.scheduled_at;
    return time === undefined ? undefined : new Date(time);
  }

  get loaded(): unknown {
    return this.#instance.environment.state;
  }

  get restored(): unknown {
    return this.#instance.checkpoints.restored;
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
      this.#instance.setup.noteCall(`the send of \`${label}\``);
      return this.#sendEncoded(to, label, checkSize(encodeRecorded(this.#instance, payload), "the message"));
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
      instance.setup.noteCall("`ctx.receive`");
      const answer = new Answer<Delivery>();
      instance.waits.mailbox.receive(from, answer);
      instance.waits.rejectOn(signal, answer);
      if (timeoutMs !== undefined && !answer.done) {
        const timer = instance.waits.startTimer(timeoutMs);
        const expire = (): void => answer.reject(new Timeout(`no message from ${from ?? "any role"} arrived in time`));
        const stop = (): void => timer.abandon();
        timer.promise.then(expire, stop);
        answer.promise.then(stop, stop);
      }
      return answer.promise.then((delivery) => decodeMessage(instance, delivery, parse));
    });
  }

  ask<T>(to: Members, label: string, payload?: unknown, options?: ParseOptions<T>): Promise<Message<T>[]>;
  ask<T>(to: string, label: string, payload?: unknown, options?: ParseOptions<T>): Promise<Message<T>>;
  async ask<T>(to: string, label: string, payload?: unknown, options: ParseOptions<T> = {}): Promise<Message<T> | Message<T>[]> {
    await this.send(to, label, payload);
    const isFamily = Object.hasOwn(this.#instance.start.families ?? {}, to) || to.endsWith("[*]") || to.includes("..");
    return isFamily ? this.gather(to, options) : this.receive(to, options);
  }

  async *messages<T>(from?: string, { until, ...options }: MessagesOptions<T> = {}): AsyncGenerator<Message<T>, void, undefined> {
    for (;;) {
      const message = await this.receive(from, options);
      if (message.label === until) return;
      yield message;
    }
  }

  link(to: string, label: string, payload?: unknown, { schemas = {} }: LinkOptions = {}): Promise<string> {
    return this.#communicate("link", async (instance) => {
      if (typeof to !== "string" || typeof label !== "string") {
        throw new UsageError('`ctx.link` needs a role and a label: write `ctx.link("role", "label", payload)`');
      }
      const encoded = checkSize(encodeRecorded(instance, payload, plain.WITHOUT_TYPES), "the message");
      const link = { to, label, form: describeAnswers(schemas) };
      instance.setup.noteCall(`the send of \`${label}\``);
      instance.checkpoints.precede(false);
      instance.progress.noteCall();
      const address = newAddress(instance, `/${createHash("sha256").update(`${to}/${label}/`).update(encoded.body).digest("hex")}`);
      const url = urlOf(address);
      await this.#sendEncoded(to, label, encoded, { type: "callback", token: address.token, key: address.key, public_url: address.base, link });
      return url;
    });
  }

  gather<T>(family: string, { parse }: ParseOptions<T> = {}): Promise<Message<T>[]> {
    return this.#communicate("gather", async (instance) => {
      this.size(family);
      instance.setup.noteCall("`ctx.gather`");
      const deliveries = await instance.waits.mailbox.receiveBatch(declaredName(family), "each");
      return deliveries.map((it) => decodeMessage(instance, it, parse)).sort((a, b) => (a.index ?? 0) - (b.index ?? 0));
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
      return replies.map((reply) => decodeMessage(instance, reply, options.parse));
    });
  }

  async *collect<T>(family: string, { parse }: ParseOptions<T> = {}): AsyncGenerator<Message<T>, void, undefined> {
    this.size(family);
    const name = declaredName(family);
    for (;;) {
      const delivery = await this.#communicate("collect", async ({ waits: { mailbox } }) => {
        const waiting = mailbox.take(name);
        if (waiting === undefined) mailbox.keep(await mailbox.receiveBatch(name, "available"));
        return waiting;
      });
      if (delivery === undefined) continue;
      // A role that resumed from a checkpoint after the last message would come back here and wait for another.
      const release = delivery.last ? this.#instance.checkpoints.hold() : undefined;
      try {
        yield decodeMessage(this.#instance, delivery, parse);
      } finally {
        release?.();
      }
      if (delivery.last) return;
    }
  }

  call<T>(app: App | string, input?: unknown, options: ChildOptions<T> = {}): Promise<T> {
    return perform(this.#instance, "call", (instance) => callChild(instance, app, input, options), nameOf(app));
  }

  start<T>(app: App | string, input?: unknown, options: ChildOptions<T> = {}): Promise<Child<T>> {
    return perform(this.#instance, "start", (instance) => startChild(this, instance, app, input, options), nameOf(app));
  }

  step<T>(key: string, fn: StepFunction<T>, options: StepOptions<T> = {}): Promise<T> {
    return this.#step(key, fn, options, undefined);
  }

  async sendSignal(session: string, name: string, payload?: unknown, { role }: { role?: string } = {}): Promise<void> {
    const post = { session, name, role, payload: checkSize(plain.encode(payload, typesOf(this.#instance)), "a signal", STREAM_BYTES) };
    await this.#post("sendSignal", `signal ${name}${role ? ` to ${role}` : ""}`, post, [session, payload]);
  }

  async cancelChild(id: string): Promise<void> {
    await this.#post("cancelChild", "cancel child", { session: id }, [id]);
  }

  #post(call: string, step: string, post: NonNullable<StepPlan["post"]>, args: unknown[]): Promise<void> {
    rejectInStep(call);
    const { environment } = this.#instance;
    const texts = "name" in post ? [post.session, post.name, post.role ?? ""] : [post.session];
    if (texts.some((it) => typeof it !== "string")) throw new UsageError(`\`ctx.${call}\` takes strings as the id and the names`);
    const isMocked = environment.mock?.({ kind: "nested", step, values: () => args }) !== undefined;
    // The cluster decides which refusals are retried, and how often.
    return this.#step(step, () => undefined, { args, idempotent: true, retry: isMocked ? undefined : Infinity }, isMocked ? undefined : post);
  }

  #step<T>(key: string, fn: StepFunction<T>, options: StepOptions<T>, post: StepPlan["post"]): Promise<T> {
    const name = String(key).slice(0, NAME_CHARACTERS);
    const request = (instance: Caller): Promise<T> => {
      const { retry, refusals, timeout, heartbeatTimeout, idempotent, readonly, unknown, compensate, args, varies, limit, limitKey, ...rest } = options;
      if (
        typeof fn !== "function" ||
        [unknown, compensate].some((it) => it !== undefined && typeof it !== "function")
      ) {
        throw new UsageError(`step \`${key}\` needs functions: write \`ctx.step("name", () => effect(argument))\``);
      }
      const [misspelt] = Object.keys(rest);
      if (misspelt !== undefined) throw new UsageError(`step \`${key}\` has no option \`${misspelt}\``);
      if (readonly && compensate !== undefined) {
        throw new UsageError(`step \`${key}\` is read-only, so it has nothing to compensate; remove one of the two options`);
      }
      checkVaries(key, varies);
      const refused = refusals === undefined ? undefined : [refusals].flat();
      if (refused?.every(isErrorClass) === false) throw new UsageError(`step \`${key}\`: \`refusals\` must be an error class or a list of them`);
      const policy = retry === undefined ? undefined : new RetryPolicy(retry);
      const timeoutMs = timeout === undefined ? undefined : milliseconds(timeout);
      const heartbeatTimeoutMs = heartbeatTimeout === undefined ? undefined : milliseconds(heartbeatTimeout);
      const values = (): unknown[] => boundCall(fn)?.values ?? (args === undefined ? [] : [args].flat());
      const limited = stepLimit(instance.app.limits, key, namedPermits(key, limit, limitKey), values);
      const records = compensate !== undefined && instance.edition.rules.recordsArguments && values().length > 0;
      const recorded = records ? recordArguments(name, values(), compensate) : undefined;
      instance.setup.noteCall(`step \`${name}\``);
      const role = instance.app.roles.get(declaredName(instance.start.role))?.run ?? fn;
      const captures = post ? undefined : new Captures(name, fn, role, instance.signatures.resources);
      const signature = this.#signer.sign(String(key), fn, options, captures);
      const shown = args === undefined && (instance.start.exposed || signature) ? boundCall(fn)?.values : args;
      instance.checkpoints.precede(!readonly);
      const ledger = describeCall(instance, fn, options, instance.waits.inbox.tokens);
      const capturesOf = (other: object): Captures => new Captures(name, other, role, instance.signatures.resources);
      // The copies of a voting role must send the same frames, although only one of them runs the step.
      const maySettle = instance.edition.lifelong.settlesClosures && instance.start.replica === undefined;
      const isOnlyInRole = compensate !== undefined && (idempotent === true || unknown !== undefined) && ledger.intent === undefined;
      const result = instance.step({
        key: instance.progress.key(`step/${key}`),
        name,
        run: fn,
        captures,
        undoCaptures: compensate && !boundCall(fn) ? capturesOf(compensate) : undefined,
        capturesOf: maySettle && isOnlyInRole ? capturesOf : undefined,
        effect: {
          kind: "step",
          step: String(key),
          declaration: boundCall(fn)?.declaration,
          values,
        },
        retry: policy,
        refusals: refused,
        timeoutMs,
        heartbeatTimeoutMs,
        post,
        idempotent: idempotent || readonly,
        unknown,
        compensate,
        recorded,
        digest: args === undefined ? undefined : argumentsDigest(args),
        signature,
        ledger: { ...ledger, adjacent: readonly || args !== undefined || boundCall(fn) ? undefined : adjacentDigests(captures) },
        arguments: shown !== undefined && instance.app.recordsArguments ? preview([shown].flat()) : undefined,
        limit: limited,
        origin: new Error(),
      });
      if (signature?.opaque) this.#signer.track(String(key), result);
      follow(instance, result);
      return result as Promise<T>;
    };
    return perform(this.#instance, "step", request, name);
  }

  async cleanup<T>(work: () => T | PromiseLike<T>): Promise<T> {
    rejectInStep("cleanup");
    if (typeof work !== "function") throw new UsageError("`ctx.cleanup` needs a function: write `ctx.cleanup(() => unlock(door))`");
    const instance = this.#instance;
    if (instance.gate.isClosed) return new Promise(() => undefined);
    return instance.cleanups.run(() => scope.run({ instance, isCleanup: true }, work));
  }

  sleep(duration: Duration | Date, { signal }: WaitOptions = {}): Promise<void> {
    return perform(this.#instance, "sleep", (instance) => {
      if (signal?.aborted) throw signal.reason;
      instance.setup.noteCall("`ctx.sleep`", duration instanceof Date ? 0 : milliseconds(duration));
      instance.decodings.noteCode();
      const date = duration instanceof Date ? duration : undefined;
      const ms = milliseconds(duration instanceof Date ? duration.getTime() - instance.progress.nowMs : duration);
      const signature = instance.edition.rules.signsWaits ? instance.signatures.ofWait(undefined, ms, date) : undefined;
      const key = instance.progress.key("sleep");
      const timer = instance.waits.startTimer(ms, date, key, signature);
      // Edited code need not return to a timer that the role has aborted.
      if (signature && signal) timer.promise.catch(() => signal.aborted && instance.memos.put(`cancelled/${key}`, ""));
      instance.waits.rejectOn(signal, timer);
      return timer.promise;
    });
  }

  now(): Date {
    const { nowMs, draws } = this.#instance.progress;
    return new Date(scope.getStore()?.attempt === undefined ? draws.readClock(nowMs) : nowMs);
  }

  random(): number {
    rejectInStep("random");
    return this.#instance.progress.random(this.#instance.edition.lifelong.countsRandomsApart);
  }

  uuid(): string {
    rejectInStep("uuid");
    return this.#instance.progress.uuid();
  }

  patched(name: string, { each = false }: { each?: boolean } = {}): boolean {
    rejectInStep("patched");
    if (typeof name !== "string" || !/^\P{C}+$/u.test(name) || Buffer.byteLength(name) > PATCH_NAME_BYTES) {
      throw new UsageError(`\`ctx.patched\` needs a name of 1 to ${PATCH_NAME_BYTES} printable bytes`);
    }
    const { patches, backlog, progress, edition } = this.#instance;
    return patches.isPatched(name, backlog.isOutstanding(progress.position.checkpointCalls), edition.rules.keepsPatchAnswers && !each);
  }

  output(value: unknown): Promise<void> {
    return perform(this.#instance, "output", (instance) => {
      const encoded = checkSize(encodeRecorded(instance, value), "the output");
      instance.setup.noteCall("`ctx.output`");
      instance.backlog.noteOutput();
      instance.progress.noteCall();
      return instance.outbox.emit({ type: "output" }, encoded);
    });
  }

  async stream(value: unknown): Promise<void> {
    const encoded = checkSize(plain.encode(value, typesOf(this.#instance)), "the streamed value", STREAM_BYTES);
    const attempt = scope.getStore()?.attempt;
    if (attempt === undefined) {
      await perform(this.#instance, "stream", (instance) => {
        instance.progress.noteCall();
        return instance.outbox.emit({ type: "stream", step: undefined }, encoded);
      });
    } else if (this.#instance.activity.has(attempt)) {
      await this.#instance.outbox.emit({ type: "stream", step: attempt.request }, encoded, attempt.grant);
    }
  }

  checkpoint(...state: [unknown?]): Promise<void> {
    return this.#checkpoint(state.length === 0 ? true : state[0], undefined);
  }

  #checkpoint(state: unknown, dispatching: Dispatching | undefined): Promise<void> {
    return perform(this.#instance, "checkpoint", (instance) => instance.checkpoints.pass(state, dispatching));
  }

  #sendEncoded(to: string, label: string, payload: Payload, opening?: FromWorker): Promise<void> {
    this.#instance.progress.noteCall();
    this.#instance.lineage.noteSend(to);
    this.#instance.backlog.noteSend(to);
    // A stack is slow to get, and only a send that is compared with a recorded one needs its line.
    const place = this.#sends++ < (this.#instance.start.replay ?? 0) ? { place: lineOf(new Error()) } : {};
    return this.#instance.outbox.emit({ type: "send", to, label, ...place }, payload, undefined, opening);
  }

  /** A call that is not possible once the session is stopping. */
  #communicate<T>(name: string, call: (instance: Caller) => Promise<T>): Promise<T> {
    return perform(this.#instance, name, (instance) => {
      const { gate, edition, cleanups } = instance;
      if (gate.cancellation === undefined) return call(instance);
      return edition.rules.settlesCalls ? cleanups.refuse(gate.cancellation) : Promise.reject(gate.cancellation);
    });
  }
}

function decodeMessage<T>({ decodings }: Caller, { sender, label, payload, item }: Delivery, parse: Parser<T> | undefined): Message<T> {
  try {
    const value = decodings.message(label, payload, payload.contentType === "" ? undefined : parse);
    return { sender, index: memberIndex(sender), label, payload: value, ...(item === undefined ? {} : { item }) };
  } catch (error) {
    const { message, cause } = error as Error;
    throw new PayloadError(`the payload of \`${label}\` from \`${sender}\` does not decode: ${message}`, { cause });
  }
}

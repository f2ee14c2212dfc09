/** Implements `Signals`, the methods of `ctx` for signals, requests and callbacks. That interface documents them. */

import type { Payload } from "../../codecs/envelope.js";
import { standIns } from "../../codecs/fingerprint.js";
import { WITHOUT_TYPES, encode } from "../../codecs/plain.js";
import type { WaitOptions } from "../../context.js";
import { summary } from "../../describe.js";
import { milliseconds } from "../../durations.js";
import { CancelledError, PayloadTooLarge, ReplayDiffers, UsageError } from "../../errors.js";
import { checkLabel } from "../../labels.js";
import type { Callback, CallbackOptions, CallbackRequest, Request, SignalOptions, Signals, Timed } from "../../signals.js";
import { type Caller, encodeRecorded, perform, rejectInStep, typesOf } from "./caller.js";
import { describeForm, newAddress, unpack, urlOf } from "./deliveries.js";

const VALUE_BYTES = 512 << 10;
const NAME_BYTES = 64;
const REASON_CHARACTERS = 4000;

type Options<T> = SignalOptions<T> & Partial<Timed>;

interface Accepted<T> {
  number: number;
  value: T;
  request: CallbackRequest | undefined;
}

export class RoleSignals implements Signals {
  readonly #instance: Caller;
  /** The last form that was sent for each signal. */
  readonly #forms = new Map<string, string>();

  constructor(instance: Caller) {
    this.#instance = instance;
  }

  signal<T>(name: string, options: Options<T> = {}): Promise<T> {
    return this.#next("signal", name, options).then((received) => received?.value as T);
  }

  async request<T>(name: string, options: Options<T> = {}): Promise<Request<T>> {
    const received = await this.#next("request", name, options);
    let isAnswered = false;
    const answer = (signal: number, value: unknown, error?: string): Promise<void> =>
      perform(this.#instance, "request", async (instance) => {
        const payload = small(encode(value, typesOf(instance)), "the reply");
        if (isAnswered) throw new UsageError(`the request \`${name}\` is already answered`);
        isAnswered = true;
        instance.link.write({ type: "reply", signal, error: error?.slice(0, REASON_CHARACTERS) }, payload);
        // The reply waits for the stable line, so the next checkpoint must not be skipped.
        if (instance.start.exposed) instance.checkpoints.makeDue();
      });
    return (received && {
      name,
      payload: received.value,
      reply: (value?: unknown) => answer(received.number, value),
      reject: (reason: string) => answer(received.number, undefined, String(reason)),
    }) as Request<T>;
  }

  callback<T>({ parse, verify, schema, prompt, web: isWeb, ...rest }: CallbackOptions<T> = {}): Callback<T> {
    rejectInStep("callback");
    const instance = this.#instance;
    const { progress } = instance;
    const [misspelt] = Object.keys(rest);
    if (misspelt !== undefined) throw new UsageError(`\`ctx.callback\` has no option \`${misspelt}\``);
    const web = isWeb === true || verify !== undefined;
    const form = describeForm(schema, prompt);
    instance.checkpoints.precede(false);
    progress.noteCall();
    const address = newAddress(instance);
    const { key, token, base, path } = address;
    const { memos, backlog } = instance;
    const reopened = `reopened/${key}`;
    let state: "open" | "timed out" | "closed";
    let received: Accepted<T> | undefined;
    let release: () => void;
    const open = (): void => {
      state = "open";
      release = instance.checkpoints.hold();
      instance.link.write({ type: "expect", name: token, callback: true, web, type_name: "", form });
      instance.waits.inbox.tokens.add(token);
    };
    const end = (next: typeof state, tellsAgent: boolean): void => {
      const wasOpen = state === "open";
      if (state !== "closed") state = next;
      if (!wasOpen) return;
      release();
      instance.waits.inbox.take(token);
      instance.waits.inbox.tokens.delete(token);
      if (tellsAgent && !instance.gate.isClosed) instance.link.write({ type: "callback", token, closed: true });
    };
    const close = (): void => end("closed", true);
    const wait = async (options: WaitOptions & Partial<Timed> = {}): Promise<T> => {
      const wasReopened = memos.get(reopened) !== undefined;
      // In the journals of release 0.8.0 and earlier, a wait after a timeout has no event, because it returned at once.
      if (state === "timed out" && (wasReopened || backlog.hasPassedEvents)) {
        memos.put(reopened, "");
        open();
      }
      if (state === "open") {
        received = await this.#next("callback", token, { ...options, parse, web, verify });
        // A replay must not close the URL on its way to a later wait, which may have its answer by now.
        if (received === undefined) end("timed out", !(wasReopened && backlog.awaits("signal/callback")));
        else end("closed", false);
      }
      return received?.value as T;
    };
    open();
    instance.link.write({ type: "callback", token, key, public_url: base });
    const callback: Callback<T> = {
      get url() {
        return urlOf(address);
      },
      get request() {
        return received?.request;
      },
      path,
      wait,
      close,
    };
    standIns.set(callback, path);
    return callback;
  }

  publish(value: unknown): Promise<void> {
    return perform(this.#instance, "publish", (instance) =>
      instance.outbox.emit({ type: "publish", resumed: instance.progress.hasResumed || undefined }, small(encode(value, typesOf(instance)), "the published value")),
    );
  }

  label(key: string, value: string): void {
    rejectInStep("label");
    const instance = this.#instance;
    const [name, text] = checkLabel(key, value);
    if (!instance.gate.isClosed) instance.link.write({ type: "label", key: name, value: text });
  }

  /** The number and value of the next signal that parses. */
  #next<T>(call: string, name: string, options: Options<T> & CallbackOptions<T>): Promise<Accepted<T> | undefined> {
    return perform(this.#instance, call, async (instance) => {
      if (typeof name !== "string" || !/^[^@\p{C}]\P{C}*$/u.test(name) || Buffer.byteLength(name) > NAME_BYTES) {
        throw new UsageError(`a signal's name has 1 to ${NAME_BYTES} printable bytes, and does not start with \`@\``);
      }
      const { timeout, signal, parse, state, schema, web, verify } = options;
      if (schema !== undefined) this.#expect(name, describeForm(schema));
      const about = "about" in options ? small(encodeRecorded(instance, options.about, WITHOUT_TYPES), "`about`") : undefined;
      const signature = about && instance.signatures.ofData({ about: options.about });
      const what = call === "callback" ? "the callback" : `the signal \`${name}\``;
      if (state !== undefined) await instance.checkpoints.passUnthrottled(state);
      instance.setup.noteCall(`the wait for ${what}`);
      instance.decodings.noteCode();
      const deadline = timeout === undefined ? undefined : instance.progress.nowMs + milliseconds(timeout);
      for (;;) {
        if (signal?.aborted) throw signal.reason;
        if (instance.cleanups.refusal !== undefined) throw instance.cleanups.refusal;
        const left = deadline === undefined ? undefined : Math.max(0, deadline - instance.progress.nowMs);
        instance.checkpoints.precede(false);
        const saved = (state !== undefined && instance.checkpoints.isCurrent) || undefined;
        const signed = instance.edition.rules.signsWaits ? instance.signatures.ofWait(signature, left) : signature;
        const listen = { name, callback: call === "callback", timeout_ms: left, saved, signature: signed };
        const received = await instance.waits.inbox.wait(listen, about, signal);
        if (received === undefined) return undefined;
        const { value, request } = web ? unpack(received.payload) : { value: received.payload, request: undefined };
        const reply = (error?: string): void =>
          instance.link.write({ type: "reply", signal: received.number, error, mistyped: true });
        if (request !== undefined && verify !== undefined && !(await this.#passes(verify, request))) {
          reply("the request did not pass verification");
          continue;
        }
        try {
          const unheard = (call === "request" && !received.isUnheard) || web || instance.start.stopping ? undefined : received.number;
          const decoded = instance.decodings.answer(`signal/${name}/${received.number}`, what, value, parse, call !== "callback", unheard);
          const accepted = { number: received.number, value: decoded, request };
          if (web) reply();
          return accepted;
        } catch (error) {
          if (error instanceof ReplayDiffers) throw error;
          const label = call === "callback" ? call : name;
          const problem = `\`${label}\` has the wrong type, and is ignored: ${(error as Error).message}`;
          instance.link.log("warning", `[WRONG_TYPE] signal ${problem}`);
          reply(`request ${problem}`);
        }
      }
    });
  }

  /** A malformed request may make `verify` throw, which must not crash the role. */
  async #passes(verify: NonNullable<CallbackOptions<unknown>["verify"]>, request: CallbackRequest): Promise<boolean> {
    let problem = "did not return true";
    try {
      if ((await verify(request)) === true) return true;
    } catch (error) {
      if (error instanceof CancelledError) throw error;
      problem = `threw ${summary(error)}`;
    }
    this.#instance.link.log("warning", `a request for a callback is refused, because \`verify\` ${problem}`);
    return false;
  }

  #expect(name: string, form: string): void {
    if (this.#forms.get(name) === form) return;
    this.#forms.set(name, form);
    this.#instance.link.write({ type: "expect", name, callback: false, web: false, type_name: "", form });
  }
}

function small(payload: Payload, what: string): Payload {
  const size = payload.body.length + payload.contentType.length;
  if (size <= VALUE_BYTES) return payload;
  throw new PayloadTooLarge(`${what} has ${size} bytes, but the limit is 512 KiB; use \`ctx.output\` for large values`);
}

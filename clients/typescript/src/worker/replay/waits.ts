import type { Payload } from "../../codecs/envelope.js";
import { milliseconds } from "../../durations.js";
import { Answer, type Pending } from "../transport/answer.js";
import type { Signature, ToWorker } from "../transport/frames.js";
import { type Deadline, deadlines } from "./deadlines.js";
import { Inbox } from "./inbox.js";
import { Mailbox } from "./mailbox.js";
import { Offspring } from "./offspring.js";
import type { Recorder } from "./recorder.js";

const DEADLINES = "deadlines";

/** The calls that wait for a message, a signal, a timer or a child session. */
export class Waits {
  readonly mailbox: Mailbox;
  readonly inbox: Inbox;
  readonly children: Offspring;
  readonly #timers = new Map<number, Answer<void>>();
  #stopped: Answer<void> | undefined;

  constructor(private readonly recorder: Recorder) {
    this.mailbox = new Mailbox(recorder.requests);
    this.inbox = new Inbox(recorder, (signal, answer) => this.rejectOn(signal, answer));
    this.children = new Offspring(recorder);
  }

  get hasRequests(): boolean {
    return this.#timers.size > 0 || this.children.hasRequests || this.mailbox.hasRequests || this.inbox.hasRequests;
  }

  /** Whether the role awaits a timer or a child. */
  get awaitsTimer(): boolean {
    return [...this.#timers.values(), ...this.children.answers()].some((answer) => !answer.done);
  }

  /** @param date The time at which it fires, if the role has named one. */
  startTimer(ms: number, date?: Date, key = this.recorder.progress.key("sleep"), signature?: Signature): Answer<void> {
    const { requests, gate } = this.recorder;
    const at = date && milliseconds(date.getTime());
    const timer = new Answer<void>(gate.isProtected);
    this.#timers.set(requests.send({ type: "sleep", key, ms, at, signature }), timer);
    return timer;
  }

  /** Rejects a call when the signal aborts. A durable timer stands for the role's own `AbortSignal.timeout`. */
  rejectOn(signal: AbortSignal | undefined, answer: Pending & { promise: Promise<unknown> }): void {
    if (signal === undefined || answer.done) return;
    const { gate, progress } = this.recorder;
    const origin = new Error();
    const deadline = this.#deadlineOf(signal);
    const abort = (): void => {
      if (deadline !== undefined && signal.reason === deadline.reason) return;
      if (!answer.done) gate.checkTurn(origin);
      answer.reject(signal.reason);
    };
    const timer = deadline && this.startTimer(Math.max(0, deadline.at.getTime() - progress.nowMs), deadline.at, progress.key("timeout"));
    const expire = (): void => {
      deadline?.expire();
      answer.reject(signal.reason);
    };
    const release = (): void => {
      signal.removeEventListener("abort", abort);
      timer?.abandon();
    };
    signal.addEventListener("abort", abort);
    timer?.promise.then(expire, release);
    answer.promise.then(release, release);
  }

  /** The journals of release 0.8.0 and earlier have no timer for a deadline. */
  #deadlineOf(signal: AbortSignal): Deadline | undefined {
    const { memos, progress } = this.recorder;
    const deadline = deadlines.get(signal);
    if (deadline === undefined) return undefined;
    memos.putLasting(DEADLINES, progress.isLive ? "durable" : "process");
    return memos.get(DEADLINES) === "durable" ? deadline : undefined;
  }

  /** Waits at a checkpoint until `abort` or `cancel`. */
  stop(): Promise<void> {
    return (this.#stopped = new Answer<void>()).promise;
  }

  /** Handles a frame if it answers one of these calls. */
  deliver(header: ToWorker, payload: Payload): void {
    switch (header.type) {
      case "message":
        if (header.taken !== undefined) this.recorder.progress.noteTaken(header.taken);
        this.mailbox.deliver(header, payload);
        break;
      case "child":
        this.children.deliver({ ...header, payload });
        break;
      case "signal":
        this.inbox.deliver(header.request, { number: header.number, payload, isUnheard: header.unheard === true });
        break;
      case "fired":
        this.#timers.get(header.request)?.resolve();
        this.#timers.delete(header.request);
        this.inbox.deliver(header.request, undefined);
        break;
    }
  }

  answers(): Pending[] {
    const answers = [...this.mailbox.answers(), ...this.#timers.values(), ...this.children.answers()];
    return answers.concat(this.inbox.answers(), this.#stopped ?? []);
  }

  clear(): void {
    for (const requests of [this.mailbox, this.inbox, this.#timers, this.children]) requests.clear();
  }
}

/** Matches signals to the calls that wait for them. */

import type { Payload } from "../../codecs/envelope.js";
import { lineOf } from "../../source/sites.js";
import { Answer, type Pending } from "../transport/answer.js";
import type { Listen } from "../transport/frames.js";
import type { Recorder } from "./recorder.js";

export interface Received {
  number: number;
  payload: Payload;
  /** Its sender waits for no reply. */
  isUnheard: boolean;
}

interface Wait {
  key: string;
  /** Absent if only an answer to this very question counts. */
  name: string | undefined;
  answer: Answer<Received | undefined>;
  /** The number of answers that the role had had when it began to wait. */
  since: number;
  /** Resolves when the agent has ended a withdrawn request. */
  withdrawal?: Answer<void>;
}

/** An aborted call withdraws its request. A signal that crosses the withdrawal is left to the next call. */
export class Inbox {
  /** The tokens of the open callbacks. */
  readonly tokens = new Set<string>();
  readonly #waits = new Map<number, Wait>();
  readonly #unclaimed: [string, Received][] = [];

  constructor(
    private readonly recorder: Recorder,
    private readonly rejectOn: (signal: AbortSignal | undefined, answer: Wait["answer"]) => void,
  ) {}

  get hasRequests(): boolean {
    return this.#waits.size > 0;
  }

  /** Whether a checkpoint would lose nothing. */
  get isEmpty(): boolean {
    return !this.hasRequests && this.#unclaimed.length === 0;
  }

  /** Returns the next signal, or `undefined` at the timeout. */
  wait(listen: Listen, about: Payload | undefined, signal: AbortSignal | undefined): Promise<Received | undefined> {
    const { link, progress, requests, gate, lineage } = this.recorder;
    const waiting = about === undefined ? this.take(listen.name) : undefined;
    if (waiting !== undefined) return Promise.resolve(waiting);
    const key = progress.key(`signal/${listen.callback ? "callback" : listen.name}`);
    const name = about === undefined ? listen.name : undefined;
    const wait: Wait = { key, name, answer: new Answer(gate.isProtected), since: lineage.answers };
    if (name !== undefined && this.#hasOlder(wait)) {
      link.warnOnce(
        `${lineOf(new Error())}: an older wait for ${listen.callback ? "the callback" : `the signal \`${name}\``} is still open, and gets ` +
          "the next one; if it has lost a race, abort it with the option `signal`, or keep waiting for its promise",
      );
    }
    const request = requests.next();
    this.#waits.set(request, wait);
    link.write({ type: "listen", request, key, exclusive: about !== undefined, ...listen }, about);
    this.rejectOn(signal, wait.answer);
    wait.answer.promise.catch(() => this.#waits.has(request) && void this.#withdraw(wait));
    return wait.answer.promise;
  }

  /** Removes the oldest unclaimed signal of this name. */
  take(name: string): Received | undefined {
    const at = this.#unclaimed.findIndex(([its]) => its === name);
    return at < 0 ? undefined : this.#unclaimed.splice(at, 1)[0]?.[1];
  }

  /** Handles a `signal` frame, or with `undefined` a `fired` frame. */
  deliver(request: number, received: Received | undefined): void {
    const wait = this.#waits.get(request);
    if (wait === undefined) return;
    this.#waits.delete(request);
    wait.withdrawal?.resolve();
    if (!wait.answer.done) return wait.answer.resolve(received);
    if (received === undefined || wait.name === undefined) return;
    const next = [...this.#waits.values()].find(({ name, answer }) => name === wait.name && !answer.done);
    if (next === undefined) return void this.#unclaimed.push([wait.name, received]);
    next.answer.resolve(received);
    void this.#withdraw(next);
  }

  /** Waits until the agent has ended the requests of aborted calls, so that they prevent no checkpoint. */
  async settle(): Promise<void> {
    for (const wait of this.#waits.values()) if (wait.answer.done) await this.#withdraw(wait);
  }

  withdrawAll(): void {
    for (const wait of this.#waits.values()) void this.#withdraw(wait);
  }

  /** Gives the signals that no call has taken back to the agent. */
  reportUnread(): void {
    for (const [, { number }] of this.#unclaimed.splice(0)) this.recorder.link.write({ type: "unread", signal: number });
  }

  answers(): Pending[] {
    return [...this.#waits.values()].flatMap(({ answer, withdrawal }) => (withdrawal ? [answer, withdrawal] : [answer]));
  }

  clear(): void {
    this.#waits.clear();
  }

  /** Whether a wait for the same name has stayed open since before the role's latest outcome. */
  #hasOlder({ name, since }: Wait): boolean {
    for (const other of this.#waits.values()) if (other.name === name && other.since < since && !other.answer.done) return true;
    return false;
  }

  #withdraw(wait: Wait): Promise<void> {
    if (wait.withdrawal === undefined) this.recorder.link.write({ type: "withdraw", key: wait.key });
    return (wait.withdrawal ??= new Answer(true)).promise;
  }
}

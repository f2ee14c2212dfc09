/**
 * Tracks a grant: an attached worker's permission to run one attempt of a step, which outlasts the connection that gave it. It keeps what
 * the attempt has sent, so that the outcome reaches an agent after a reconnection.
 */

import type { Payload } from "../../codecs/envelope.js";
import { Answer } from "./answer.js";
import type { FromWorker, RunFrame } from "./frames.js";

const MAX_STREAM_BYTES = 8 << 20;
const FRAME_COST_BYTES = 64;

export type Send = (header: FromWorker, payload?: Payload) => void;

/** The connection that has begun or reclaimed an attempt. */
export interface Owner {
  readonly isOver: boolean;
  /** The time since the last contact with its agent, plus the time that a cancelled attempt gets to end. */
  readonly silenceMs: number;
}

/** Keeps what its attempt has sent, for the agent that reclaims it. */
export class Grant {
  readonly request: number;
  /** The attempt has ended. One that has timed out does so before its code. */
  readonly concluded = new Answer<void>();
  /** The code has ended. */
  readonly released = new Answer<void>();
  /** An agent has taken the outcome, or has no use for one. */
  isAnswered = false;
  isCancelled = false;
  onCancel: (() => void) | undefined;
  readonly #takeoverMs: number;
  readonly #earlierOwners: Owner[] = [];
  readonly #items = new Map<number, Payload>();
  #itemBytes = 0;
  #skipped = 0;
  #hasStarted = false;
  #isRepeating = false;
  #outcome: Parameters<Send> | undefined;

  constructor(
    run: RunFrame,
    public owner: Owner,
    public send: Send,
  ) {
    this.request = run.request;
    this.#takeoverMs = run.takeover_ms ?? Infinity;
  }

  /** Until the attempt must be cancelled, because another worker may take over. */
  get remainingMs(): number {
    return this.#takeoverMs - Math.min(this.owner.silenceMs, ...this.#earlierOwners.map((owner) => owner.silenceMs));
  }

  get keptBytes(): number {
    return this.#itemBytes + (this.#outcome?.[1]?.body.length ?? 0);
  }

  /** Returns whether the attempt's code may start now. */
  admit(): boolean {
    if (this.remainingMs <= 0) this.cancel();
    this.#hasStarted ||= !this.isCancelled;
    return !this.isCancelled;
  }

  /** The agent has no use for a later outcome. One that it already has may not be durable. */
  noteAbort(): void {
    this.isAnswered ||= this.#outcome === undefined;
  }

  cancel(): void {
    this.isCancelled = true;
    this.onCancel?.();
  }

  stream(payload: Payload): void {
    this.#items.set(this.#skipped + this.#items.size, payload);
    this.#itemBytes += payload.body.length + FRAME_COST_BYTES;
    this.#trim(MAX_STREAM_BYTES);
    this.send({ type: "stream", step: this.request }, payload);
  }

  /** Reports that the step's function runs although an earlier attempt is in doubt. */
  noteRepeat(): void {
    this.#isRepeating = true;
    this.send({ type: "repeating", request: this.request });
  }

  /** Sends the attempt's last frame. */
  write(header: FromWorker, payload?: Payload): void {
    this.#outcome = [header, payload];
    this.send(header, payload);
    this.concluded.resolve();
  }

  /** Notes that the code has ended. Without an outcome by now, the attempt was interrupted. */
  release(): void {
    if (this.#outcome === undefined) this.write(this.#unfinished());
    this.onCancel = undefined;
    this.released.resolve();
  }

  /** Moves to another connection, and repeats all but the first `streamed` items there. */
  reclaim(owner: Owner, send: Send, streamed: number): void {
    const { request } = this;
    this.#earlierOwners.push(this.owner);
    this.owner = owner;
    this.send = send;
    this.isAnswered = false;
    if (this.#isRepeating) this.noteRepeat();
    if (streamed < this.#skipped) send({ type: "skipped", request, next: this.#skipped });
    for (const [number, item] of this.#items) if (number >= streamed) send({ type: "stream", step: request }, item);
    if (this.#outcome !== undefined) send(...this.#outcome);
  }

  /** Frees the memory of an attempt that has ended. It then counts as interrupted. */
  dropOutcome(): void {
    this.#trim(0);
    this.#outcome = [this.#unfinished()];
  }

  #unfinished(): FromWorker {
    return { type: "unfinished", request: this.request, started: this.#hasStarted };
  }

  #trim(limitBytes: number): void {
    for (; this.#itemBytes > limitBytes; this.#skipped += 1) {
      this.#itemBytes -= (this.#items.get(this.#skipped)?.body.length ?? 0) + FRAME_COST_BYTES;
      this.#items.delete(this.#skipped);
    }
  }
}

/** Tracks the child sessions that a role has requested, and matches the agent's answers about their starts and ends to them. */

import type { Answer, Pending } from "../transport/answer.js";
import type { ChildNews } from "../transport/frames.js";
import type { Recorder } from "./recorder.js";

/** A detached child has no `end`, and one of `ctx.call` has no `start`. */
export interface ChildAnswers {
  start?: Answer<ChildNews>;
  end?: Answer<ChildNews>;
}

export interface RunningChild extends ChildAnswers {
  readonly key: string;
  readonly end: Answer<ChildNews>;
}

export class Offspring {
  /** By the request that the start or the end of a child answers. */
  readonly #answers = new Map<number, Answer<ChildNews>>();
  /** Those that are neither detached nor abandoned, by the request for their end. */
  readonly #wanted = new Map<number, RunningChild>();
  /** The requests for the ends of the children that the agent cancels. */
  readonly #cancelled = new Set<number>();

  constructor(private readonly recorder: Recorder) {}

  get hasRequests(): boolean {
    return this.#answers.size > 0;
  }

  get openRequests(): number {
    return this.#answers.size;
  }

  /** Whether a cancelled child still cleans up. */
  get isSettling(): boolean {
    return this.#cancelled.size > 0;
  }

  /** Whether a request is that for the end of a child which the role still wants. */
  isWanted(request: number): boolean {
    return this.#wanted.has(request);
  }

  /** Returns the numbers of the requests whose `child` frames resolve the answers. */
  expect(key: string, { start, end }: ChildAnswers): { started?: number; request?: number } {
    const [started, request] = [start, end].map((answer) => answer && this.#request(answer));
    if (end !== undefined && request !== undefined) this.#wanted.set(request, { key, start, end });
    return { started, request };
  }

  /** Handles a `child` frame. */
  deliver(news: ChildNews): void {
    this.#answers.get(news.request)?.resolve(news);
    for (const requests of [this.#answers, this.#wanted, this.#cancelled]) requests.delete(news.request);
  }

  /** Tells the agent that no caller waits for some children. With `graceMs`, it cancels them. Returns their requests. */
  abandon(selects: (child: RunningChild) => boolean, graceMs: number | undefined, interrupted?: true): number[] {
    const selected = [...this.#wanted].filter(([, child]) => selects(child));
    for (const [request, child] of selected) {
      this.#wanted.delete(request);
      if (graceMs !== undefined) this.#cancelled.add(request);
      this.recorder.link.write({ type: "abandon", key: child.key, attempt: 0, grace_ms: graceMs, interrupted });
    }
    return selected.map(([request]) => request);
  }

  answers(): Pending[] {
    return [...this.#answers.values()];
  }

  clear(): void {
    for (const requests of [this.#answers, this.#wanted, this.#cancelled]) requests.clear();
  }

  #request(answer: Answer<ChildNews>): number {
    const request = this.recorder.requests.next();
    this.#answers.set(request, answer);
    return request;
  }
}

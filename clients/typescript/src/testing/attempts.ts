/** The running step attempts of a run, and the order in which the cluster learns their outcomes. */

import type { FromWorker } from "../worker/transport/frames.js";
import type { Frame } from "./cluster.js";

/** Steps of different roles end in the order in which they began, unless one takes longer than this. */
const OVERTAKE_MS = 1000;

export type Completion = Frame<FromWorker & { type: "complete" }>;

export interface Identity {
  readonly role: string;
  readonly key: string;
}

/** The ended attempts of a run, each with its place in their order. */
export type Outcomes = Map<string, Identity & { completion: Completion; rank: number }>;

interface Attempt extends Identity {
  readonly id: bigint;
  readonly request: number;
  readonly beganMs: number;
  readonly rank: number | undefined;
}

/** Holds each `complete` frame back until no role can move without it. */
export class Attempts {
  readonly outcomes: Outcomes = new Map();
  #running: Attempt[] = [];
  /** In the order of their real ends. */
  readonly #completions = new Map<Attempt, Completion>();

  constructor(private readonly recorded: Outcomes | undefined) {}

  get isEmpty(): boolean {
    return this.#running.length === 0;
  }

  has(id: bigint): boolean {
    return this.#running.some((attempt) => attempt.id === id);
  }

  /** Returns whether the attempt has to run, because no recorded outcome is reused. */
  begin(identity: Identity, id: bigint, request: number, reuse: boolean): boolean {
    const recorded = this.recorded?.get(nameOf(identity));
    this.#running.push({ ...identity, id, request, beganMs: performance.now(), rank: recorded?.rank });
    if (recorded === undefined || !reuse) return true;
    const { header, payload } = recorded.completion;
    this.complete({ id, header: { ...header, request }, payload });
    return false;
  }

  complete(frame: Completion): void {
    const attempt = this.#running.find(({ id, request }) => id === frame.id && request === frame.header.request);
    if (attempt !== undefined) this.#completions.set(attempt, frame);
  }

  /** Forgets the attempts of an instance that is gone. */
  drop(id: bigint): void {
    this.#running = this.#running.filter((attempt) => attempt.id !== id);
  }

  /** Returns the next `complete` frame, unless that attempt is still running. */
  release(): Completion | undefined {
    const attempt = this.#next();
    const completion = attempt && this.#completions.get(attempt);
    if (attempt === undefined || completion === undefined) return undefined;
    this.#completions.delete(attempt);
    this.#running.splice(this.#running.indexOf(attempt), 1);
    this.outcomes.set(nameOf(attempt), { ...attempt, completion, rank: this.outcomes.size });
    return completion;
  }

  #next(): Attempt | undefined {
    const [repeated] = this.#running.filter(({ rank }) => rank !== undefined).sort((a, b) => Number(a.rank) - Number(b.rank));
    if (repeated !== undefined) return repeated;
    for (const oldest of this.#running) {
      // A race between the steps of one role is decided by their real durations.
      const first = [...this.#completions.keys()].find(({ id }) => id === oldest.id);
      if (first !== undefined || performance.now() < oldest.beganMs + OVERTAKE_MS) return first;
    }
    return undefined;
  }
}

function nameOf({ role, key }: Identity): string {
  return `${role}\0${key}`;
}

import { after } from "../../durations.js";
import { CancelledError } from "../../errors.js";
import type { Grant } from "../transport/grant.js";
import type { Place } from "../transport/places.js";
import type { Pulse } from "./pulse.js";

export interface Running {
  readonly request: number;
  readonly grant?: Grant;
  readonly place?: Place;
  readonly step: string;
  /** The number of the attempt, as the user sees it. */
  readonly shownNumber: number;
  readonly controller: AbortController;
  /** A crash has interrupted an earlier run of this attempt. */
  readonly followsCrash: boolean;
  /** The function should end early. */
  readonly isCancelled: boolean;
  readonly remainingMs: number | undefined;
  readonly pulse: Pulse;
  /** Precedes its plain call of a step that has a limit. */
  checkNested(step: string, limit: string): void;
}

/** The step functions that an instance must wait for. */
export class Activity {
  readonly #running = new Set<Running>();
  /** The attempts whose code has not ended, including those that nothing waits for. */
  readonly #executing = new Set<Running>();
  readonly #reported = new Set<Running>();
  #isStopping = false;
  #holds = 0;
  readonly #onReleased: (() => void)[] = [];

  constructor(
    private readonly onActivity: () => void,
    private readonly onEnd: () => void,
    private readonly onStragglers: (requests: number[]) => void,
  ) {}

  /** The session is stopping, and the role has not begun its cleanup. */
  get isStopping(): boolean {
    return this.#isStopping;
  }

  noteStopping(): void {
    this.#isStopping = true;
  }

  noteCleanup(): void {
    this.#isStopping = false;
  }

  /** Notes that the code of an attempt runs, until the returned function is called. */
  execute(attempt: Running): () => void {
    this.#executing.add(attempt);
    return () => {
      this.#executing.delete(attempt);
      if (this.#reported.delete(attempt) && this.#reported.size === 0) this.onStragglers([]);
    };
  }

  /** The agent takes the warning about a late success for activity, so the instance has to report again that it is idle. */
  noteLateSuccess(): void {
    this.onActivity();
  }

  /** Has the agent hold the session's key and permits for the code that still runs. */
  reportStragglers(only?: Running): void {
    const attempts = [...this.#executing].filter((attempt) => attempt === (only ?? attempt));
    for (const attempt of attempts) this.#reported.add(attempt);
    if (attempts.length > 0) this.onStragglers(attempts.map(({ request }) => request));
  }

  get isHeld(): boolean {
    return this.#holds > 0;
  }

  get isBusy(): boolean {
    return this.#running.size > 0 || this.isHeld;
  }

  /** Of the attempts that have not ended. */
  get grants(): Grant[] {
    return [...this.#running].flatMap(({ grant }) => grant ?? []);
  }

  add(attempt: Running): void {
    this.#running.add(attempt);
  }

  has(attempt: Running): boolean {
    return this.#running.has(attempt);
  }

  /** Ends an attempt with `conclude`, unless it has ended. */
  finish(attempt: Running, conclude: () => void): void {
    if (!this.#running.delete(attempt)) return;
    conclude();
    this.onEnd();
  }

  /** Keeps the instance from ending or being evicted, for `ms` or until the returned function is called. */
  hold(ms: number): () => void {
    let isHeld = true;
    const release = (): void => {
      if (!isHeld) return;
      isHeld = false;
      clear();
      this.#holds -= 1;
      if (this.#holds === 0) for (const resolve of this.#onReleased.splice(0)) resolve();
      this.onActivity();
      this.onEnd();
    };
    const clear = after(ms, release);
    this.#holds += 1;
    return release;
  }

  /** Waits for the end of the last `hold`. */
  released(): Promise<void> {
    return new Promise((resolve) => this.#onReleased.push(resolve));
  }

  /** Aborts the signals of all attempts. Those of an abandoned round count as ended. */
  abort(isAbandoned: boolean): void {
    for (const { controller } of this.#running) controller.abort(new CancelledError("the role was stopped"));
    if (isAbandoned) this.#running.clear();
  }
}

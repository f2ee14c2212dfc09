import { after } from "../../durations.js";
import { CancelledError } from "../../errors.js";

export interface Running {
  readonly request: number;
  readonly controller: AbortController;
}

/** The step functions that an instance must wait for. */
export class Activity {
  readonly #running = new Set<Running>();
  #holds = 0;

  constructor(
    private readonly onActivity: () => void,
    private readonly onEnd: () => void,
  ) {}

  get isHeld(): boolean {
    return this.#holds > 0;
  }

  get isBusy(): boolean {
    return this.#running.size > 0 || this.isHeld;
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
      this.onActivity();
      this.onEnd();
    };
    const clear = after(ms, release);
    this.#holds += 1;
    return release;
  }

  /** Aborts the signals of all attempts. Those of an abandoned round count as ended. */
  abort(isAbandoned: boolean): void {
    for (const { controller } of this.#running) controller.abort(new CancelledError("the role was stopped"));
    if (isAbandoned) this.#running.clear();
  }
}

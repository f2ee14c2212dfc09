/** Defines the promise of a call that waits for the agent's answer, and detects when all continuations of such promises have run. */

/** The outcome of a call that waits for the agent. The first way to end it wins. */
export class Answer<T> {
  readonly promise: Promise<T>;
  /** Whether the role no longer waits for it. */
  done = false;
  #resolve!: (value: T) => void;
  #reject!: (error: unknown) => void;

  /** @param isProtected A stop does not reject it, because it belongs to a cleanup. */
  constructor(readonly isProtected = false) {
    this.promise = new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
    // A role may start several calls before it awaits the first.
    this.promise.catch(() => undefined);
  }

  resolve(value: T): void {
    if (!this.done) this.#resolve(value);
    this.done = true;
  }

  reject(error: unknown): void {
    if (!this.done) this.#reject(error);
    this.done = true;
  }

  /** Leaves the promise pending for ever. */
  abandon(): void {
    this.done = true;
  }
}

/** An `Answer` of any type, for those who only end it. */
export type Pending = Pick<Answer<never>, "done" | "isProtected" | "reject" | "abandon">;

/** Calls back once every promise continuation has run. Node empties the microtask queue before it returns to ticks. */
export function whenBlocked(callback: () => void): void {
  void Promise.resolve().then(() => process.nextTick(callback));
}

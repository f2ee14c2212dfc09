import { summary } from "../../describe.js";
import type { Current, Hook } from "../../hooks.js";
import { Answer } from "../transport/answer.js";
import type { Link } from "../transport/link.js";

/** The hooks around one attempt of a step, or one run of a role. Nothing waits for them to return. */
export class Observation {
  /** What `next` reports. It may precede the end of the code, as at a timeout. */
  readonly ending = new Answer<void>();

  constructor(
    private readonly hooks: readonly Hook[],
    private readonly current: Current,
    private readonly link: Link,
  ) {}

  /** Runs the code inside the hooks, and returns its own outcome. */
  run<T>(code: () => T | PromiseLike<T>): Promise<T> {
    return new Promise((resolve) => void this.#enter(0, () => resolve((async () => code())())));
  }

  #enter(index: number, start: () => void): Promise<void> {
    const hook = this.hooks[index];
    if (hook === undefined) {
      start();
      return this.ending.promise;
    }
    let inner: Promise<void> | undefined;
    const next = (): Promise<void> => (inner ??= this.#enter(index + 1, start));
    const outcome = this.#call(hook, next).then(next);
    outcome.catch(() => undefined);
    return outcome;
  }

  async #call(hook: Hook, next: () => Promise<void>): Promise<void> {
    try {
      await hook(this.current, next);
    } catch (error) {
      const isPassedOn = this.ending.done && (await this.ending.promise.catch((seen: unknown) => seen === error));
      if (!isPassedOn) this.link.warnOnce(`a hook threw ${summary(error)}`);
    }
  }
}
